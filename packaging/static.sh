#!/bin/sh
# Builds statically linked rkube and rkubectl for a Linux target, such as aarch64-unknown-linux-gnu, and writes them
# to the given directory without symbols. PROFILE selects another Cargo profile than `release`.
set -eu
usage='usage: static.sh DIRECTORY TARGET'
mkdir -p "${1:?$usage}"
out=$(realpath "$1")
target=${2:?$usage}
profile=${PROFILE:-release}
cd "$(dirname "$0")/.."

# A native build has no --target, so that it reuses the libraries that `make build` compiled.
tools= cross= built=${CARGO_TARGET_DIR:-target}
if [ "$target" != "$(rustc --print host-tuple)" ]; then
    tools=${target%%-*}-linux-gnu-
    cross="--target $target --config target.$target.linker='${tools}gcc'"
    built=$built/$target
    [ -d "$(rustc --print target-libdir --target "$target")" ] || rustup target add "$target"
fi
mkdir -p "$built"
"${tools}gcc" -O2 -fPIE -c packaging/nss.c -o "$built/nss.o"
[ "$profile" = dev ] && directory=debug || directory=$profile
for program in rkube rkubectl; do
    # Only the final link is static.
    cargo rustc --locked --profile "$profile" $cross --bin $program -- \
        -C target-feature=+crt-static -C "link-arg=$built/nss.o"
    install --strip --strip-program "${tools}strip" "$built/$directory/$program" "$out"
done
