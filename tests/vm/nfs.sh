#!/bin/sh
# Exports a directory of the VM over NFSv4 as 127.0.0.1:/ until `rpc.nfsd 0`.
set -eu
dir=${1:?usage: nfs.sh DIR}
modprobe nfsd
mountpoint -q /proc/fs/nfsd || mount -t nfsd nfsd /proc/fs/nfsd
mkdir -p /var/lib/nfs/v4recovery
touch /var/lib/nfs/etab /var/lib/nfs/rmtab
exportfs -o rw,no_root_squash,fsid=0 "127.0.0.1:$dir"
rpc.mountd --no-nfs-version 3
rpc.nfsd --no-nfs-version 3 1
# No earlier client has locks to reclaim.
echo Y >/proc/fs/nfsd/v4_end_grace
