# The steps of random_volumes.rs, which use the functions of volume_backups.sh. Each application has a namespace with
# the claims `data` and `log`.

use_namespace() {
    namespace=$1
    k() { rkubectl --namespace "$namespace" "$@"; }
    volume() { k volume "$@"; }
}

create_classes() {
    for failover in automatic manual; do
        echo "{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: $failover}, provisioner: local.rkube.io,
            parameters: {standby: 'true', interval: 5s, failover: $failover}, volumeBindingMode: WaitForFirstConsumer,
            allowVolumeExpansion: true}" | k create -f -
    done
}

# Runs in the pod: prints the text of both claims.
contents() { echo "$(cat /data/text 2>/dev/null),$(cat /log/text 2>/dev/null)"; }

report_start() {
    contents >>"/shared/$1.started"
    exec sleep 1000000
}

# create_application NODE CLASS CLASS
create_application() {
    others=$(echo a b c | tr -d "$1")
    k create namespace "$namespace"
    k cordon $others
    claim data "$2" 20Mi "$namespace"
    claim log "$3" 20Mi "$namespace"
    app writer "report_start $namespace" data log
    k uncordon $others
}

# in_pod POD SCRIPT
in_pod() { timeout 20 rkubectl exec --namespace "$namespace" "$1" -- sh -ec "PATH=/bin:/usr/bin; . /shared/steps.sh; $2"; }

write_version() { in_pod "$1" "echo $2 >/data/text; echo $2 >/log/text; /usr/bin/sync -f /data /log"; }

expand_by_a_step() { expand "$1" "$(($(k get pvc "$1" -o jsonpath='{.spec.resources.requests.storage}' | tr -d Mi) + 1))Mi"; }

repository() { echo backups/volumes/*/"$namespace/$1"/*; }

damage_pack() {
    newest=$(ls -t "$(repository "$1")"/data/*/* | head -n 1)
    rm -f "$newest"
}

# The names of a repository's files are hashes of their contents.
repository_digest() { find "$(repository data)" "$(repository log)" -type f | sort | sha256sum; }

# The ID of the backup that `volume restore` selects.
newest_backup() { backups "$1" | awk '$4 != "incomplete" && $5 == "current" { id = $1 } END { print id }'; }

read_backup() {
    RESTIC_PASSWORD=$(rkube backup volume-password --passphrase-file passphrase "$(repository "$1")") \
        restic --no-cache --no-lock -r "$(repository "$1")" dump "$(newest_backup "$1")" /data/text
}

discard_diverged() {
    [ "$(k get pvc log -o jsonpath='{.spec.storageClassName}')" = local ] || volume discard-diverged log
    volume discard-diverged data
}

drain_and_uncordon() {
    code=0
    k drain "$1" --move-volumes --ignore-daemonsets --delete-emptydir-data --timeout=2m || code=$?
    k uncordon "$1"
    return $code
}

# erase_volumes MACHINE [FILE...]
erase_volumes() (
    mkdir -p "$1/agent"
    cd "$1/agent"
    shift
    rm -rf volumes "$@"
)

# Gives a machine an empty data directory, with the image of the applications.
erase_machine() {
    rm -rf "$1"
    mkdir -pm 700 "$1" "$1/agent" "$1/agent/images"
    ln web.tar "$1/agent/images"
}

# An operation has a Lease even while it waits for its volumes.
has_no_pending_backup() {
    leases=$(k get leases -n kube-system -o name) || return
    ! echo "$leases" | grep -q /volume-backup-
}

has_agent() { k get --raw "/api/v1/nodes/$1/proxy/images" --request-timeout=3s >/dev/null; }

# delete_nodes_except NAME
delete_nodes_except() { k get nodes -o name | grep -vx "node/$1" | xargs -r rkubectl delete; }

# A restored cluster has the keys and the addresses of production's nodes.
isolate_from() { for address; do ip route add unreachable "$address"; done; }
