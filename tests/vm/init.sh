#!/bin/sh
# The init process of the VM: runs /job/command in the caller's working directory and writes its exit code to
# /job/code. If /job/systemd exists, systemd becomes the init process and runs the command as a service.
export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root TMPDIR=/data
mount -t proc proc /proc
mountpoint -q /sys || mount -t sysfs sys /sys
mount -t devtmpfs dev /dev 2>/dev/null
mkdir -p /dev/pts /dev/shm
mount -t devpts pts /dev/pts
mount -t tmpfs shm /dev/shm
mount -t tmpfs run /run
mount -t tmpfs tmp /tmp
mount -t cgroup2 cgroup /sys/fs/cgroup
mount -t 9p -o trans=virtio,version=9p2000.L,msize=1048576 job /job
root=$(cat /job/root)
mkdir -p "$root"
mount -t 9p -o trans=virtio,version=9p2000.L,msize=1048576,cache=loose,ro work "$root"
# A disk with project quotas, for tests and the data of nodes.
mkfs.ext4 -q -O quota -E quotatype=prjquota /dev/vdb
mount -o prjquota /dev/vdb /data
ip link set lo up
cat >/run/job.sh <<'END'
cd "$(cat /job/dir)" && sh /job/command
echo $? >/job/code
sync
umount /job
echo o >/proc/sysrq-trigger
sleep 60
END
[ -e /job/systemd ] || exec sh /run/job.sh
mkdir -p /run/systemd/system
cat >/run/systemd/system/job.service <<END
[Unit]
Wants=dbus.service systemd-logind.service systemd-user-sessions.service
After=dbus.service systemd-logind.service systemd-user-sessions.service
[Service]
Environment=HOME=$HOME TMPDIR=$TMPDIR VM_INIT=systemd
ExecStart=/bin/sh /run/job.sh
StandardOutput=tty
END
exec /lib/systemd/systemd --unit=job.service --show-status=no
