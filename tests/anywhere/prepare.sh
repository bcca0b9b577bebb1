#!/bin/sh
# Writes what the tests of this directory need to target/anywhere, so that they also run in a VM: the binaries in BINDIR
# without symbols, rkube's image, the demo's web image, and busybox.
set -eu
cd "$(dirname "$0")/../.."
out=target/anywhere
rm -rf "$out"
install -D -s -t "$out/bin" "${1:?usage: prepare.sh BINDIR}/rkube" "$1/rkubectl"
packaging/image.sh "$out/rkube.tar" "$out/bin"
skopeo copy --quiet oci:target/images/web_1 "oci-archive:$out/web.tar:web:1"
umoci raw unpack --image target/images/web_1:1 "$out/web"
mv "$out/web/bin/busybox" "$out/bin"
rm -r "$out/web"
