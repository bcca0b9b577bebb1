#!/bin/sh
# Builds statically linked rkube and rkubectl for a Linux target, such as aarch64-unknown-linux-gnu, and writes them
# to the given directory without symbols. BUILD_PROFILE selects another Cargo profile than `release`.
set -eu
usage='usage: static.sh DIRECTORY TARGET'
mkdir -p "${1:?$usage}"
out=$(realpath "$1")
target=${2:?$usage}
profile=${BUILD_PROFILE:-release}
cd "$(dirname "$0")/.."

tools= flags= built=${CARGO_TARGET_DIR:-target}
if [ "$target" != "$(rustc --print host-tuple)" ]; then
    tools=${target%%-*}-linux-gnu-
    flags="--config target.$target.linker='${tools}gcc'"
    [ -d "$(rustc --print target-libdir --target "$target")" ] || rustup target add "$target"
fi
if [ "$target" = aarch64-unknown-linux-gnu ]; then
    # Debian's static glibc for arm64 can address only 4,096 entries of the global offset table, and position-independent
    # Rust code can need more. A static arm64 binary is not position-independent in either case.
    export RUSTFLAGS="${RUSTFLAGS:-} -C relocation-model=static"
fi
# A native x86-64 build has no --target, so that it reuses the libraries that `make build` compiled.
if [ -n "$tools" ] || [ "$target" = aarch64-unknown-linux-gnu ]; then
    flags="$flags --target $target"
    built=$built/$target
fi
mkdir -p "$built"
"${tools}gcc" -O2 -fPIE -c packaging/static.c -o "$built/static.o"
[ "$profile" = dev ] && directory=debug || directory=$profile
for program in rkube rkubectl; do
    # Only the final link is static.
    cargo rustc --locked --profile "$profile" $flags --bin $program -- \
        -C target-feature=+crt-static -C "link-arg=$built/static.o"
    install --strip --strip-program "${tools}strip" "$built/$directory/$program" "$out"
done
