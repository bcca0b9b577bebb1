#!/bin/bash
# build.sh CARGO_ARGUMENT...: builds the selected tests, and fails if the compiler or Clippy reports a warning.
# Cargo repeats the warnings of a target that is already built, so this also covers what `make up` has compiled.
set -euo pipefail
MAKEFLAGS= cargo test --locked --no-run --message-format=json "$@" | jq --null-input --join-output '
    [inputs | select(.reason == "compiler-message") | .message.rendered] | unique
    | if length > 0 then add | halt_error(1) else empty end'
