#!/bin/sh
# Archives the volumes of a release, for later releases to open: the data directory of an `rkube up` cluster with two
# nodes, a snapshot of it, and its restic repositories. Each claim has the file `text`.
# usage: unshare --net --pid --mount --ipc --fork --kill-child --mount-proc --propagation private \
#            tests/releases/write-volumes.sh RELEASE_BIN_DIR FILE.tar.gz
set -eu
PATH=$(realpath "$1"):$PATH file=$(realpath "$2") images=$PWD/target/images
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
ip link set lo up

echo 'correct horse battery' >passphrase
: >log
RKUBE_BACKUP_TO=$dir/backups RKUBE_BACKUP_PASSPHRASE_FILE=$dir/passphrase RKUBE_BACKUP_VOLUMES=true \
    rkube up --nodes 2 --data-dir "$dir/data" --registry-images "$images" >log 2>&1 &
until grep -q '^ready:' log; do kill -0 $!; sleep 0.1; done
export KUBECONFIG="$dir/data/admin.kubeconfig"

# put TEXT CLAIM
put() {
    echo "$1" >text
    tar -c text | rkubectl volume import "$2" --yes
}

for class in local standby; do
    echo "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $class, annotations: {rkube.dev/backup: none}},
        spec: {storageClassName: $class, accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}}" |
        rkubectl create -f -
    put saved $class
    rkubectl volume backup $class
    put current $class
done
# Waits for a standby copy from after the last import.
imported=$(date +%s)
is_copied() {
    rkubectl volume list -o json | jq -e --argjson imported "$imported" \
        'any(.[].standby.copiedAt // empty; (.[:19] + "Z" | fromdate) > $imported)' >/dev/null
}
until is_copied; do
    [ "$(date +%s)" -lt $((imported + 180)) ] || { echo 'the standby has received no copy' >&2; exit 1; }
    sleep 1
done
rkubectl volume list | grep -E '^standby .* node-., [0-9]+s old'
rkube snapshot save state.snapshot --data-dir "$dir/data"
kill -INT $!
wait $!
rm -rf data/logs data/registry* data/nodes/*/agent/containerd data/nodes/*/agent/volumes/*.previous-*
tar --sparse -czf "$file" data state.snapshot backups passphrase
