#!/bin/sh
# Downloads the packages that node.sh installs into the given directory.
set -eu
download=$(dirname "$0")/../debian-packages.sh
"$download" "${1:?usage: extras.sh DIRECTORY}" "${RELEASE:-trixie}" apparmor
"$download" "$1" forky containerd
