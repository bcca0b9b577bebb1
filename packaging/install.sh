#!/bin/sh
# Installs a release: rkube and rkubectl on Linux, rkubectl on macOS. It starts nothing, and it installs nothing unless
# the archive matches the release's SHA256SUMS.
#
#   RKUBE_VERSION      the version, such as 0.2.0; by default the latest release
#   RKUBE_PREFIX       the directory for bin/ and share/; by default /usr/local for root, otherwise ~/.local
#   RKUBE_REPOSITORY   the URL of the repository, or of a mirror with the same paths below /releases
set -eu
# `make release` sets this in the published copy.
DEFAULT_REPOSITORY=

fail() {
    echo "failed to install rkube: $*" >&2
    exit 1
}

download() {
    curl --fail --silent --show-error --location --proto-redir =https --output "$work/$1" "$release/$1" ||
        fail "cannot download $release/$1"
}

sha256() {
    if command -v sha256sum >/dev/null; then sha256sum; else shasum -a 256; fi | cut -d' ' -f1
}

main() {
    repository=${RKUBE_REPOSITORY:-$DEFAULT_REPOSITORY}
    [ -n "$repository" ] || fail "set RKUBE_REPOSITORY to the URL of the repository"
    version=${RKUBE_VERSION:-}
    version=${version#v}
    release=${repository%/}/releases/latest/download
    [ -z "$version" ] || release=${repository%/}/releases/download/v$version

    case $(uname -s) in
    Linux) product=rkube system=linux programs='rkube rkubectl' ;;
    Darwin) product=rkubectl system=darwin programs=rkubectl ;;
    *) fail "unsupported operating system $(uname -s)" ;;
    esac
    # A 32-bit system may have a 64-bit kernel.
    [ "$(getconf LONG_BIT)" != 32 ] || fail "this is a 32-bit system; install its 64-bit edition"
    case $(uname -m) in
    x86_64) machine=x86_64 ;;
    aarch64 | arm64) machine=aarch64 ;;
    *) fail "unsupported architecture $(uname -m); releases exist for x86-64 and arm64" ;;
    esac
    if [ "$(id -u)" = 0 ]; then prefix=${RKUBE_PREFIX:-/usr/local}; else prefix=${RKUBE_PREFIX:-$HOME/.local}; fi

    umask 022
    work=$(mktemp -d)
    staged=
    trap 'rm -rf "$work" ${staged:+"$staged"}' EXIT
    trap 'exit 1' HUP INT TERM

    download SHA256SUMS
    pattern="$product-${version:-[0-9][0-9A-Za-z.+-]*}-$system-$machine\\.tar\\.gz"
    line=$(grep -Ex "[0-9a-f]{64}  $pattern" "$work/SHA256SUMS") ||
        fail "$release/SHA256SUMS has no checksum for $product on $system-$machine"
    [ "$(echo "$line" | wc -l)" -eq 1 ] || fail "$release/SHA256SUMS lists several archives for $system-$machine"
    archive=${line##* }
    download "$archive"
    [ "$(sha256 <"$work/$archive")" = "${line%% *}" ] || fail "$archive does not match its checksum in SHA256SUMS"

    mkdir "$work/files"
    tar -xzof "$work/$archive" -C "$work/files" --strip-components 1 || fail "cannot unpack $archive"
    mkdir -p "$prefix/bin" "$prefix/share" && staged=$(mktemp -d "$prefix/bin/.rkube.XXXXXX") ||
        fail "cannot write to $prefix; run as root, or set RKUBE_PREFIX"
    # A rename replaces a running binary, and never leaves a partial one.
    for program in $programs; do cp "$work/files/bin/$program" "$staged"; done
    (cd "$work/files" && find share -type f) | while read -r file; do
        mkdir -p "$prefix/${file%/*}"
        cp "$work/files/$file" "$prefix/$file"
    done
    mv -f "$staged"/* "$prefix/bin"

    echo "Installed ${archive%.tar.gz} in $prefix/bin"
    case :$PATH: in
    *:"$prefix/bin":*) ;;
    *) echo "Add $prefix/bin to PATH." ;;
    esac
}

# The call is the last line, so that a partial download of this script does nothing.
main
