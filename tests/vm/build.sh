#!/bin/sh
# Makes a virtual machine's disk, kernel and first file system in the folder that is named: this machine's
# Debian release with what a node needs, and with what many machines lack: quotas for projects, an NFS
# server, cgroup v2, firewalld, WireGuard. Packages come from where apt gets this machine's.
set -eu
out=${1:?usage: build.sh FOLDER}
here=$(cd "$(dirname "$0")" && pwd)
packages="linux-image-$(dpkg --print-architecture) containerd runc containernetworking-plugins nftables iptables
    iproute2 procps quota xfsprogs e2fsprogs nfs-kernel-server nfs-common udev dbus firewalld wireguard-tools"

stamp=$(cat "$0" | sha256sum)
[ "$(cat "$out/.made-by" 2>/dev/null)" = "$stamp" ] && exit
rm -rf "$out"
mkdir -p "$out/root"
. /etc/os-release
mmdebstrap --quiet --variant=minbase --include="$(echo $packages | tr ' ' ',')" \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --customize-hook='mkdir -p "$1/work" "$1/job" "$1/data"' \
    "$VERSION_CODENAME" "$out/root"
cp "$out"/root/boot/vmlinuz-* "$out/kernel"
cp "$out"/root/boot/initrd.img-* "$out/initrd"
install -m 755 "$here/init.sh" "$out/root/init.sh"
truncate -s 4G "$out/disk"
mkfs.ext4 -q -F -d "$out/root" "$out/disk"
rm -rf "$out/root"
echo "$stamp" >"$out/.made-by"
