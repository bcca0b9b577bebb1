#!/bin/bash
# Prints the licences of all third-party code in the binaries for the given target.
set -euo pipefail
target=${1:?usage: licenses.sh TARGET}
used=$(cargo tree --locked --package rkube --target "$target" --edges normal,no-proc-macro --prefix none |
    cut -d' ' -f1,2)
cargo metadata --locked --format-version 1 --filter-platform "$target" |
    jq -r --arg used "$used" '.packages[] | select(.source) | "\(.name) v\(.version)" as $name
        | select($used | split("\n") | index($name)) | "\($name): \(.license // "see below")|\(.manifest_path)"' |
    while IFS='|' read -r title manifest; do
        printf '\n==== %s\n\n' "$title"
        find "$(dirname "$manifest")" -type f \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'notice*' \) \
            -exec cat {} +
    done
printf '\n==== the Rust standard library: MIT OR Apache-2.0\n'
case $target in *-linux-gnu) ;; *) exit ;; esac
printf '\n==== %s\n\n' "$(dpkg-query --show --showformat 'glibc ${Version} of Debian' libc6-dev)"
cat /usr/share/common-licenses/LGPL-2.1
