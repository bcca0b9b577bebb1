#!/bin/sh
# Builds the example images as OCI layouts in the given directory: web_1 and web_2, a small web server
# based on Debian's busybox-static, and database_1, Debian's PostgreSQL plus the same busybox.
# Requires umoci. Packages are only unpacked, never installed: busybox-static would replace the busybox
# that many machines boot with, and installing PostgreSQL would start it.
set -eu
out=${1:?usage: build.sh DIRECTORY}
mkdir -p "$out"
here=$(cd "$(dirname "$0")" && pwd)
[ "$(id -u)" = 0 ] || rootless=--rootless
packages=$(mktemp -d)
trap 'rm -rf "$packages"' EXIT

# unpack DIR PACKAGE...: downloads the packages and unpacks them into DIR.
unpack() {
    dir=$1
    shift
    [ $# -gt 0 ] || {
        echo "failed to download packages: apt found no matching package" >&2
        return 1
    }
    debs=$(mktemp -d -p "$packages")
    (cd "$debs" && apt-get download -qq -o APT::Sandbox::User=root "$@" >&2)
    for deb in "$debs"/*.deb; do dpkg-deb -x "$deb" "$dir"; done
    rm -rf "$debs"
}

# Prints the path of a statically linked busybox.
static_busybox() {
    if [ -x /bin/busybox ] && ! ldd /bin/busybox 2>/dev/null | grep -q '=>'; then
        echo /bin/busybox
        return
    fi
    [ -d "$packages/busybox" ] || unpack "$packages/busybox" busybox-static
    find "$packages/busybox" -path '*/bin/busybox'
}

# Adds the files common to all images: busybox and its applets, users and directories.
add_base_files() {
    root=$1
    busybox=$(static_busybox)
    mkdir -p "$root/bin" "$root/etc" "$root/tmp" "$root/www" "$root/root"
    chmod 1777 "$root/tmp"
    cp "$busybox" "$root/bin/busybox"
    for applet in $("$busybox" --list); do
        [ -e "$root/bin/$applet" ] || ln -s busybox "$root/bin/$applet"
    done
    printf 'root:x:0:0:root:/root:/bin/sh\npostgres:x:999:999::/data:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n' >"$root/etc/passwd"
    printf 'root:x:0:\npostgres:x:999:\nnogroup:x:65534:\n' >"$root/etc/group"
}

web() {
    add_base_files "$1"
    cp "$here/web.sh" "$1/bin/web"
}

# PostgreSQL and its shared libraries, without the JIT compiler, translations and documentation.
database() {
    apt-cache show postgresql >/dev/null 2>&1 || apt-get update -qq >&2
    no=--no-
    needed=$(apt-cache depends --recurse ${no}recommends ${no}suggests ${no}conflicts ${no}breaks \
        ${no}replaces ${no}enhances postgresql | grep -E '^(postgresql(-client)?-[0-9]+|tzdata|zlib1g|lib.*)$' |
        grep -vE 'llvm|libz3|perl|debian-installer|slang|newt|textwrap' | sort -u)
    unpack "$1" $needed
    (cd "$1" && rm -rf usr/share/doc usr/share/locale usr/share/man usr/share/lintian var \
        usr/lib/postgresql/*/lib/bitcode usr/lib/postgresql/*/lib/llvmjit*)
    # Packages of newer releases install all their libraries under usr.
    for dir in lib lib64; do [ -e "$1/$dir" ] || ln -s "usr/$dir" "$1/$dir"; done
    mkdir -p "$1/bin"
    for program in "$1"/usr/lib/postgresql/*/bin/*; do ln -s "${program#"$1"}" "$1/bin/"; done
    cp "$here/database.sh" "$1/bin/database"
    add_base_files "$1"
}

# image NAME VERSION [FLAGS]: builds an image with the function NAME. Its entrypoint is /bin/NAME.
image() {
    name=$1 version=$2 layout=$out/$1_$2
    shift 2
    # Skip the build if the scripts have not changed since the last one.
    stamp=$(cat "$here/build.sh" "$here/$name.sh" | sha256sum)
    [ "$(cat "$layout/.made-by" 2>/dev/null)" = "$stamp" ] && return
    work=$(mktemp -d -p "$packages")
    rm -rf "$layout"
    umoci --log warn init --layout "$layout"
    umoci --log warn new --image "$layout:$version"
    umoci --log warn unpack ${rootless:-} --image "$layout:$version" "$work/bundle"
    "$name" "$work/bundle/rootfs" >&2
    chmod 755 "$work/bundle/rootfs/bin/$name"
    umoci --log warn repack --image "$layout:$version" "$work/bundle"
    umoci --log warn config --image "$layout:$version" --config.entrypoint "/bin/$name" \
        --config.env "VERSION=$version" --config.env PATH=/bin "$@"
    umoci --log warn gc --layout "$layout"
    rm -rf "$work"
    echo "$stamp" >"$layout/.made-by"
}

image web 1 --config.exposedports 8080
image web 2 --config.exposedports 8080
# On SIGTERM, PostgreSQL would wait for all clients to disconnect.
image database 1 --config.exposedports 5432 --config.stopsignal SIGINT
