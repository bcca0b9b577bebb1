#!/bin/sh
# Downloads the packages that node.sh installs into the given directory.
set -eu
mkdir -p "${1:?usage: extras.sh DIRECTORY}"
cd "$1"
state=$(mktemp -d)
trap 'rm -rf "$state"' EXIT

# Uses temporary state, so that the host's package lists are not modified.
apt() {
    apt-get -qq -o Dir::Etc::SourceList="$state/sources.list" -o Dir::Etc::SourceParts=- -o Dir::State="$state" \
        -o Dir::State::status=/dev/null -o Dir::Cache="$state" -o Acquire::Languages=none -o APT::Sandbox::User=root "$@"
}

# fetch PACKAGE RELEASE
fetch() {
    [ ! -e "$1.deb" ] || return 0
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
    : "${mirror:?apt has no Debian mirror; run apt-get update}"
    mkdir -p "$state/lists/partial"
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $2 main" >"$state/sources.list"
    apt update
    apt download "$1"
    mv "$1"_*.deb "$1.deb"
}

fetch apparmor "${RELEASE:-trixie}"
fetch containerd forky
