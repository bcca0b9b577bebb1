#!/bin/sh
# Completes the release files in DIRECTORY with install.sh, which downloads from REPOSITORY, and with SHA256SUMS.
# Fails if TAG is not the workspace's version, or if a platform's file is missing.
set -eu
usage='usage: release.sh DIRECTORY REPOSITORY TAG'
here=$(cd "$(dirname "$0")" && pwd)
cd "${1:?$usage}"
repository=${2:?$usage}
tag=${3:?$usage}
version=$("$here/version.sh")

fail() {
    echo "failed to prepare the release: $*" >&2
    exit 1
}

[ "$tag" = "v$version" ] || fail "the tag is $tag, but Cargo.toml has version $version"
case $repository in
*[!A-Za-z0-9:/._~-]*) fail "the repository's URL has an unexpected character: $repository" ;;
esac
for file in rkube_"$version"_amd64.deb rkube_"$version"_arm64.deb \
    "rkube-$version-1.x86_64.rpm" "rkube-$version-1.aarch64.rpm" \
    "rkube-$version-linux-x86_64.tar.gz" "rkube-$version-linux-aarch64.tar.gz" \
    "rkube-$version-image-x86_64.tar" "rkube-$version-image-aarch64.tar" \
    "rkubectl-$version-darwin-x86_64.tar.gz" "rkubectl-$version-darwin-aarch64.tar.gz" \
    "rkubectl-$version-windows-x86_64.tar.gz"; do
    [ -s "$file" ] || fail "$file is missing"
done
for file in install.sh lima.yaml; do
    sed "s|^\( *\)DEFAULT_REPOSITORY=\$|\1DEFAULT_REPOSITORY=$repository|" "$here/$file" >"$file"
done
sha256sum install.sh lima.yaml rkube* >SHA256SUMS
