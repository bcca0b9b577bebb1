#!/bin/sh
# Builds the boot disk for the VMs of `make vms` in the given directory: a minimal Debian with systemd, AppArmor and
# the dependencies of the rkube package. It deliberately uses a different release from most build hosts, and NSS
# modules that a static binary cannot load.
set -eu
out=${1:?usage: build.sh DIRECTORY}
release=${RELEASE:-trixie}
packages="linux-image-cloud-$(dpkg --print-architecture) systemd-sysv udev dbus openssh-server libnss-myhostname
    containerd runc crun containernetworking-plugins nftables iptables iproute2 e2fsprogs procps curl restic
    btrfs-progs sudo apparmor"

stamp=$({ cat "$0"; echo "$release"; } | sha256sum)
[ "$(cat "$out/.made-by" 2>/dev/null)" = "$stamp" ] && exit
root=$out/root
rm -rf "$out"
mkdir -p "$root"
mmdebstrap --quiet --variant=minbase --include="$(echo $packages | tr ' ' ',')" \
    --dpkgopt='path-exclude=/usr/share/locale/*' "$release" "$root"
ssh-keygen -q -t ed25519 -N '' -C rkube -f "$out/key"
install -D -m 600 "$out/key.pub" "$root/root/.ssh/authorized_keys"
# The host name and IP address come from the kernel command line.
rm -f "$root/etc/hostname"
: >"$root/etc/resolv.conf"
printf '%s\n' '127.0.0.1 localhost' '192.168.77.11 a' '192.168.77.12 b' '192.168.77.13 c' >"$root/etc/hosts"
sed -i 's/^hosts:.*/hosts: myhostname files dns/' "$root/etc/nsswitch.conf"
cp "$root"/boot/vmlinuz-* "$out/kernel"
cp "$root"/boot/initrd.img-* "$out/initrd"
truncate -s 8G "$out/disk"
mkfs.ext4 -q -F -d "$root" "$out/disk"
rm -rf "$root"
echo "$stamp" >"$out/.made-by"
