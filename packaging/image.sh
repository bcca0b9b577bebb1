#!/bin/sh
# Writes the OCI archive of the image rkube:VERSION: a minimal Debian with a node's prerequisites, and rkube and
# rkubectl from BINDIR. Needs root. The Debian layer is cached in target/image; delete that directory to update it.
set -eu
umask 022
usage='usage: image.sh OUTPUT.tar BINDIR'
mkdir -p "$(dirname "${1:?$usage}")"
out=$(realpath "$1")
binaries=$(realpath "${2:?$usage}")
cache=$(realpath "$(dirname "$0")/..")/target/image
packages="containerd runc crun containernetworking-plugins nftables iptables iproute2 netbase mount kmod procps
    e2fsprogs btrfs-progs restic ca-certificates tini"
# On Debian the image has the host's release, so that dynamically linked binaries also run in it.
release=$(. /etc/os-release && [ "$ID" = debian ] && echo "$VERSION_CODENAME" || echo bookworm)
version=$("$binaries/rkube" --version)
version=$(echo "$version" | cut -d' ' -f2)

mkdir -p "$cache"
exec 9>"$cache/lock"
flock 9
work=$cache/work
rm -rf --one-file-system "$work"
mkdir "$work"
trap 'rm -rf --one-file-system "$work"' EXIT

stamp=$({ cat "$0"; echo "$release"; } | sha256sum)
if [ "$(cat "$cache/.made-by" 2>/dev/null)" != "$stamp" ]; then
    rm -rf "$cache/.made-by" "$cache/base"
    mmdebstrap --quiet --variant=essential --include="$(echo $packages | tr ' ' ',')" \
        --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-include=/usr/share/doc/*/copyright' \
        --dpkgopt='path-exclude=/usr/share/locale/*' --dpkgopt='path-exclude=/usr/share/man/*' \
        --dpkgopt='path-exclude=/usr/share/info/*' "$release" "$work/root"
    # These describe the build host. The image has no apt, and the container runtime provides the other files.
    (cd "$work/root" && rm -rf --one-file-system etc/apt etc/hostname etc/resolv.conf var/lib/apt var/cache/apt dev/*)
    umoci init --layout "$cache/base"
    umoci new --image "$cache/base:rkube"
    tar --create --file "$work/root.tar" --numeric-owner -C "$work/root" .
    umoci raw add-layer --image "$cache/base:rkube" "$work/root.tar"
    echo "$stamp" >"$cache/.made-by"
fi

cp -r "$cache/base" "$work/layout"
image=$work/layout:rkube
install -D -s -t "$work/bin" "$binaries/rkube" "$binaries/rkubectl"
tar --create --file "$work/bin.tar" --owner=0 --group=0 -C "$work" --transform 's,^,usr/,' bin
umoci raw add-layer --image "$image" "$work/bin.tar"
# tini reaps the processes of killed nodes. Published ports do not reach a container's localhost.
umoci config --no-history --image "$image" --config.entrypoint tini --config.entrypoint -- --config.entrypoint rkube \
    --config.cmd up --config.env RKUBE_EXPOSE=true \
    --config.env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin --config.volume /var/lib/rkube \
    --config.exposedports 6443/tcp --config.exposedports 80/tcp --config.exposedports 443/tcp \
    --config.label org.opencontainers.image.title=rkube --config.label "org.opencontainers.image.version=$version"
umoci gc --layout "$work/layout"

cd "$work/layout"
# containerd and Podman read the name from index.json. Docker's classic image store reads only manifest.json.
jq --arg version "$version" '.manifests[0].annotations = {"org.opencontainers.image.ref.name": $version,
    "io.containerd.image.name": "docker.io/library/rkube:\($version)"}' index.json >"$work/index.json"
mv "$work/index.json" .
jq --arg name "rkube:$version" 'def blob: "blobs/" + (.digest | sub(":"; "/"));
    [{Config: .config | blob, RepoTags: [$name], Layers: .layers | map(blob)}]' \
    "blobs/$(jq -r '.manifests[0].digest | sub(":"; "/")' index.json)" >manifest.json
tar --create --file "$work/image.tar" --owner=0 --group=0 --mode=a+rX oci-layout index.json manifest.json blobs
mv "$work/image.tar" "$out"
echo "$out: rkube:$version"
