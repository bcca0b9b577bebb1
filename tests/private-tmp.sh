#!/bin/bash
# private-tmp.sh COMMAND...: runs a command with an empty TMPDIR, and removes that directory afterwards.
# A test that drops an in-process API server removes its directory while the store's threads still write there, so the
# removal can be incomplete.
set -euo pipefail
TMPDIR=$(mktemp --directory --tmpdir rkube.XXXX)
export TMPDIR
chmod 1777 "$TMPDIR"
remove() {
    # rm would descend into a bind mount and delete the files of its source.
    if grep --fixed-strings " $(realpath "$TMPDIR")/" /proc/self/mounts >&2; then
        echo "$TMPDIR was not removed, because a test left these mounts in it" >&2
        exit 1
    fi
    rm -rf "$TMPDIR"
}
trap remove EXIT
"$@"
