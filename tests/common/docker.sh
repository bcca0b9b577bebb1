#!/bin/sh
# The first process of Docker Engine's namespaces. Its arguments are the engine's directory, and the name of its cgroup.
set -eu
cd "$1"
mount --make-rshared /
mount -t tmpfs tmpfs /run
ip link set lo up
# Unless /sys has the devices of this network namespace, each start of a container waits for a timeout.
mkdir /run/sysfs
mount -t sysfs sysfs /run/sysfs
mount --bind /run/sysfs/class/net /sys/class/net
mount --bind /run/sysfs/devices/virtual/net /sys/devices/virtual/net

cat >containerd.toml <<END
version = 2
root = "$PWD/containerd"
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]
END
cat >daemon.json <<END
{
  "hosts": ["unix://$PWD/docker.sock"],
  "group": "root",
  "data-root": "$PWD/data",
  "containerd": "/run/containerd/containerd.sock",
  "cgroup-parent": "/$2",
  "dns": ["192.0.2.53"]
}
END
containerd --config containerd.toml &
dockerd --config-file daemon.json &
wait $!
