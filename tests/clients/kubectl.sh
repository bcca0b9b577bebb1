#!/bin/sh
# Installs kubectl in the directory $1, unless PATH has version 1.27 or newer. The binary is unpacked from
# Debian 13's package, downloaded from this machine's mirror, because Debian 12 has version 1.20.
set -eu
out=${1:?usage: kubectl.sh DIRECTORY}
minor() { "$1" version --client -o json 2>/dev/null | sed -n 's/.*"minor": "\([0-9]*\).*/\1/p'; }
for kubectl in kubectl "$out/kubectl"; do
    [ "0$(minor "$kubectl")" -lt 27 ] || exit 0
done

mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep -m1 '/debian/$') || {
    echo "The tests need kubectl 1.27 or newer in PATH, and apt has no Debian mirror to get it from." >&2
    exit 1
}
echo "downloading kubectl into $out"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/lists/partial" "$out"
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >"$work/sources.list"
apt() {
    (cd "$work" && apt-get -qq -o APT::Sandbox::User=root -o Dir::Cache="$work" -o Dir::State::Lists="$work/lists" \
        -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts=- "$@")
}
apt update
apt download kubectl/trixie
dpkg-deb -x "$work"/kubectl_*.deb "$work/files"
install "$work/files/usr/bin/kubectl" "$out"
