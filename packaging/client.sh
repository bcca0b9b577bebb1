#!/bin/sh
# Builds rkubectl for a macOS or Windows target and writes its .tar.gz to the given directory. Also runs on macOS.
set -eu
umask 022
usage='usage: client.sh DIRECTORY TARGET'
mkdir -p "${1:?$usage}"
out=$(cd "$1" && pwd)
target=${2:?$usage}
case $target in
*-apple-darwin) system=darwin program=rkubectl ;;
*-windows-*) system=windows program=rkubectl.exe ;;
*) echo "failed to package rkubectl: $target is neither a macOS nor a Windows target" >&2 && exit 1 ;;
esac
cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

[ -d "$(rustc --print target-libdir --target "$target")" ] || rustup target add "$target"
cargo build --locked --release --target "$target" --bin rkubectl
name=rkubectl-$(packaging/version.sh)-$system-${target%%-*}
mkdir -p "$work/$name/bin" "$work/$name/share/doc/rkube"
cp "${CARGO_TARGET_DIR:-target}/$target/release/$program" "$work/$name/bin"
cp LICENSE "$work/$name/share/doc/rkube"
packaging/licenses.sh "$target" >"$work/$name/share/doc/rkube/LICENSES-OF-OTHERS"
tar -czf "$out/$name.tar.gz" -C "$work" "$name"
echo "$out/$name.tar.gz"
