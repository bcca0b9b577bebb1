#!/bin/sh
# Archives the on-disk state of a release, for later releases to open: a snapshot, and the data directory of
# an `rkube up` cluster that was restored from that snapshot and then received more writes.
# usage: unshare --net --pid --mount --ipc --fork --kill-child --mount-proc --propagation private \
#            tests/releases/write.sh RELEASE_BIN_DIR FILE.tar.gz
set -eu
rkube=$1/rkube rkubectl=$1/rkubectl file=$(realpath "$2") images=$PWD/target/images
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
ip link set lo up

up() {
    : >"$dir/log"
    "$rkube" up --data-dir "$dir/$1" --registry-images "$images" >"$dir/log" 2>&1 &
    until grep -q '^ready:' "$dir/log"; do sleep 0.1; done
    export KUBECONFIG="$dir/$1/admin.kubeconfig"
}

down() {
    kill -INT $!
    wait $!
}

wait_for_workloads() {
    until "$rkubectl" get pods -l app=kept | grep -q 1/1; do sleep 0.1; done
    until "$rkubectl" get pvc data-waiting-0 >/dev/null 2>&1; do sleep 0.1; done
}

up first
"$rkubectl" apply -f tests/releases/objects.yaml
"$rkubectl" wait --for=condition=Established crd/boats.example.org
printf 'apiVersion: example.org/v1\nkind: Boat\nmetadata: {name: ada}\nspec: {length: 7}\n' |
    "$rkubectl" apply -f -
wait_for_workloads
"$rkubectl" delete configmap deleted
"$rkube" snapshot save "$dir/state.snapshot" --data-dir "$dir/first"
down

# Some releases consider a node alive, and its name in use, until this time has passed.
sleep 60
"$rkube" snapshot restore "$dir/state.snapshot" --data-dir "$dir/data"
up data
wait_for_workloads
"$rkubectl" create configmap after --from-literal=written=later
"$rkubectl" patch configmap kept --type=merge -p '{"data":{"second":"two"}}'
down
rm -rf "$dir"/data/logs "$dir"/data/registry* "$dir"/data/nodes/*/agent/containerd
find "$dir/data" "$dir/state.snapshot" -type f -size -1M -printf '%s %P\n'
tar --sparse -C "$dir" -czf "$file" data state.snapshot
