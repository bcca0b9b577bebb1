#!/bin/sh
# Sets up a router that runs a server and a registry, with two subnets behind it: nodes 1 and 3 are on the first,
# node 2 is on the second. The bridges drop packets with a pod source address, as cloud networks do. VXLAN between
# the subnets is blocked until the file DIR/open exists.
# Run this script as PID 1 of new namespaces, so that killing it stops everything that it started.
# usage: subnets.sh DIR RKUBE IMAGE   (IMAGE is an OCI layout with its tag: oci:PATH:TAG)
set -eu
dir=$1 rkube=$2 image=$3
ip link set lo up
echo 1 >/proc/sys/net/ipv4/ip_forward
"$rkube" server --no-agent --data-dir "$dir/server" --advertise-address 10.1.0.1 --tls-san 10.2.0.1 \
    >"$dir/server.log" 2>&1 &
printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: %s}}\nhttp: {addr: "0.0.0.0:5000"}\n' \
    "$dir/images" >"$dir/registry.yml"
docker-registry serve "$dir/registry.yml" >"$dir/registry.log" 2>&1 &
for net in 1 2; do
    ip link add "net$net" type bridge
    ip addr add "10.$net.0.1/24" dev "net$net"
    ip link set "net$net" up
done
nft -f - <<END
table bridge cloud {
    chain forward {
        type filter hook forward priority 0
        ip saddr 10.42.0.0/16 drop
    }
}
table ip closed {
    chain forward {
        type filter hook forward priority 0
        udp dport 8472 drop
    }
}
END
for n in 1 2 3; do
    net=$((2 - n % 2))
    mkfifo "$dir/ready$n"
    unshare --mount --uts --ipc --net --pid --fork --kill-child --mount-proc --propagation private \
        "$rkube" node-init --hostname "n$n" >"$dir/ready$n" &
    unshare=$!
    read -r _ <"$dir/ready$n"
    init=$(pgrep -P $unshare)
    ip link add "r$n" type veth peer name eth0 netns "$init"
    ip link set "r$n" master "net$net" up
    nsenter -t "$init" -n sh -c "ip link set lo up; ip addr add 10.$net.0.1$n/24 dev eth0
        ip link set eth0 up; ip route add default via 10.$net.0.1"
    eval "init$n=$init"
done
until token=$("$rkube" token create --data-dir "$dir/server" 2>/dev/null); do sleep 0.05; done
for n in 1 2 3; do
    net=$((2 - n % 2))
    eval "init=\$init$n"
    RKUBE_TOKEN=$token nsenter -t "$init" -m -u -i -n -p "$rkube" agent --node-name "n$n" \
        --server "https://10.$net.0.1:6443" --data-dir "$dir/n$n" --cgroup-root "/$(basename "$dir")/n$n" \
        --registry-mirror "registry.rkube.local=http://10.$net.0.1:5000" >"$dir/n$n.log" 2>&1 &
done
until skopeo --insecure-policy copy --quiet --dest-tls-verify=false "$image" \
    docker://127.0.0.1:5000/web:1 2>/dev/null; do sleep 0.05; done
touch "$dir/up"
until [ -e "$dir/open" ]; do sleep 0.05; done
nft delete table ip closed
wait
