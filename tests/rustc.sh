#!/bin/sh
# rustc.sh RUSTC ARGUMENT...: Cargo's wrapper for the workspace's crates, which lints each line once while it compiles it.
# A library is compiled a second time with its tests, and only that run uses Clippy. So the servers under test get
# rustc's MIR optimizations, which Clippy disables.
case " $* " in
    *' --crate-type lib '*) grep -qx 'test = false' "${CARGO_MANIFEST_DIR:-.}/Cargo.toml" || exec "$@" ;;
esac
exec clippy-driver "$@"
