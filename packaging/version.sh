#!/bin/sh
# Prints the version of the workspace.
sed -n '/^\[workspace.package]/,/^$/s/^version = "\(.*\)"/\1/p' "$(dirname "$0")/../Cargo.toml"
