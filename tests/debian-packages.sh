#!/bin/sh
# Downloads packages of a Debian release as DIRECTORY/PACKAGE.deb, unless they are there.
set -eu
mkdir -p "${1:?usage: debian-packages.sh DIRECTORY RELEASE PACKAGE...}"
cd "$1"
release=$2
shift 2
state=$(mktemp -d)
trap 'rm -rf "$state"' EXIT

# Uses temporary state, so that the host's package lists are not modified.
apt() {
    apt-get -qq -o Dir::Etc::SourceList="$state/sources.list" -o Dir::Etc::SourceParts=- -o Dir::State="$state" \
        -o Dir::State::status=/dev/null -o Dir::Cache="$state" -o Acquire::Languages=none -o APT::Sandbox::User=root "$@"
}

for package; do
    [ ! -e "$package.deb" ] || continue
    if [ ! -e "$state/sources.list" ]; then
        mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
        : "${mirror:?apt has no Debian mirror; run apt-get update}"
        mkdir -p "$state/lists/partial"
        echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $release main" >"$state/sources.list"
        apt update
    fi
    apt download "$package"
    mv "$package"_*.deb "$package.deb"
done
