#!/bin/sh
# Unpacks Docker Engine and its plugins into the given directory, without installing anything.
set -eu
directory=${1:?usage: fetch.sh DIRECTORY}
packages="docker.io docker-cli docker-buildx docker-compose"
# shellcheck disable=SC2086
"$(dirname "$0")/../debian-packages.sh" "$directory/debs" forky $packages
for package in $packages; do dpkg-deb --extract "$directory/debs/$package.deb" "$directory"; done
