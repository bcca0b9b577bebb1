#!/bin/sh
# Builds an image as an OCI layout: one binary and its shared libraries.
# The image sets RKUBE_TEST_SERVER in its environment. Requires umoci and binutils.
set -eu
program=${1:?usage: image.sh PROGRAM LAYOUT TAG}
layout=$2
tag=$3
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
umoci --log warn init --layout "$layout"
umoci --log warn new --image "$layout:$tag"
umoci --log warn unpack --image "$layout:$tag" "$work/bundle"
root=$work/bundle/rootfs
mkdir -p "$root/tmp"
chmod 1777 "$root/tmp"
strip -o "$root/server" "$program"
ldd "$program" | grep -o '/[^ ]*' | while read -r library; do
    mkdir -p "$root$(dirname "$library")"
    cp -L "$library" "$root$library"
done
umoci --log warn repack --image "$layout:$tag" "$work/bundle"
umoci --log warn config --image "$layout:$tag" --config.entrypoint /server \
    --config.env RKUBE_TEST_SERVER=yes
