#!/bin/bash
# Tests rkube's image in a container that is set up as Docker would, with the data directory on overlayfs.
. "$(dirname "$0")/common.sh"
ctr() { command ctr --address "$work/containerd.sock" "$@"; }
run() { nsenter --target "$(cat pid)" --all "$@"; }
show_logs() { show_events; run sh -c 'grep -E "WARN|ERROR" /var/lib/rkube/logs/*'; }
cgroup=rkube-${work##*/}
clean_up() {
    ctr task delete --force rkube
    find /sys/fs/cgroup -depth -type d -path "*/$cgroup*" -delete
} 2>/dev/null

for dir in /run/containerd /run/netns; do mount --mkdir -t tmpfs own $dir; done
printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]\n' >config.toml
containerd --config config.toml --root "$work/root" --address "$work/containerd.sock" >containerd.out 2>&1 &
retry test -S containerd.sock
ctr images import "$repository/target/anywhere/rkube.tar"
image=$(ctr images list --quiet)

ip netns add container
ip link add outer master lan up type veth peer name eth0 netns container
ip -netns container -batch - <<END
link set lo up
link set eth0 up
address add 10.9.0.2/24 dev eth0
route add default via 10.9.0.1
END
serve_outside 127.0.0.11 ip netns exec container
flags=(--rm --cgroup "/$cgroup" --with-ns network:/run/netns/container
    --mount "type=bind,src=$work/resolv.conf,dst=/etc/resolv.conf,options=bind")
[ ! -e /sys/fs/cgroup/cgroup.controllers ] || flags+=(--with-ns cgroup:)
cgroups=type=cgroup,src=cgroup,dst=/sys/fs/cgroup,options

output=$(ctr run "${flags[@]}" --mount $cgroups=ro "$image" unprivileged 2>&1 </dev/null) && fail 'it ran unprivileged'
expect 'the error in a default container' "$output" '*lacks CAP_NET_ADMIN*--privileged*rkube up --simulate*'
simulate=(rkube up --simulate -- rkubectl get nodes -o name)
output=$(ctr run "${flags[@]}" --mount $cgroups=ro "$image" simulated "${simulate[@]}" </dev/null)
expect 'a simulated cluster in a default container' "$output" node/node-1

ctr run "${flags[@]}" --mount $cgroups=rw --privileged --env RKUBE_NODES=2 --pid-file pid "$image" rkube \
    >up.log 2>&1 </dev/null &
up=$!
await_ready $up
expect 'the warning about overlayfs' "$(cat up.log)" '*data directory is on overlayfs*'
check_cluster http://10.9.0.2
expect 'zombies' "$(run ps -o pid= --ppid 1 | wc -l)" 1
ctr task kill rkube
wait $up
echo 'ok: SIGTERM stops the cluster'
