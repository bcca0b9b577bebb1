#!/bin/sh
# Builds the disk, kernel and initramfs of a VM in DIR: the host's Debian release with a node's prerequisites and
# with what many hosts lack: project quotas, an NFS server, cgroup v2, firewalld, WireGuard and systemd. Packages
# come from the host's apt sources.
set -eu
out=${1:?usage: build.sh DIR}
here=$(cd "$(dirname "$0")" && pwd)
packages="linux-image-$(dpkg --print-architecture) containerd runc crun containernetworking-plugins nftables
    iptables iproute2 procps quota xfsprogs e2fsprogs nfs-kernel-server nfs-common udev dbus firewalld wireguard-tools
    systemd libpam-systemd dbus-user-session uidmap slirp4netns dnsmasq-base"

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
