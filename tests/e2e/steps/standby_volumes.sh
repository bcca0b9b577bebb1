# The steps of standby_volumes.rs, which use the functions of volume_backups.sh.

class() {
    echo "{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: fast}, provisioner: local.rkube.io,
        parameters: {standby: 'true', $1}, volumeBindingMode: WaitForFirstConsumer, allowVolumeExpansion: true}" | k replace --force -f -
}

create_classes() {
    prints WaitForFirstConsumer k get storageclass standby
    rejects 'unknown parameter' class 'intervall: 5s'
    class 'interval: 5s'
    mkdir -pm 777 shared
}

# status CLAIM FILTER
status() { k get pvc "$1" -o jsonpath='{.metadata.annotations.rkube\.dev/standby-status\.v1}' | jq -er "$2"; }
ms() { date -d "$1" +%s%3N; }

# Waits for a copy from after this moment.
protected() {
    since=$(ms now)
    for one; do retry "[ \$(status $one .state) = protected ] && [ \$(ms \$(status $one .copiedAt)) -gt $since ]"; done
}

# The clients write the time of each acknowledged commit into the database, and then into a shared file.
write_ledger() {
    until sqlite3 /left/db 'pragma journal_mode=wal; create table if not exists acks(id)'; do sleep 1; done
    while sleep 0.1; do
        id=$(/usr/bin/date +%s%3N)
        sqlite3 /left/db "insert into acks values($id)" && echo "$id" >>/right/log && /usr/bin/sync /right/log && echo "$id" >>/shared/left
    done
}

start_ledger() {
    claim left fast
    claim right fast
    app ledger write_ledger left right
}

in_postgres() { k exec pg-0 -c db -- "$@"; }
in_ledger() { k exec deploy/ledger -- "$@"; }

ids() {
    case $1 in
        pg) in_postgres psql -Atc 'select id from acks order by id' ;;
        left) in_ledger /usr/bin/sqlite3 -cmd '.timeout 20000' /left/db 'select id from acks order by id' ;;
    esac
}

is_writing() { for one; do retry "[ \$(tail -n 1 shared/$one) -gt $(ms now) ]"; done; }

# Leaves the acknowledged commits that a database lacks in NAME.lost, except for those of earlier checks.
find_lost() {
    is_writing "$1"
    touch "$1.checked"
    sort "shared/$1" >"$1.all"
    retry "ids $1 >$1.present"
    comm -23 "$1.all" "$1.checked" >"$1.acknowledged"
    comm -23 "$1.acknowledged" "$1.present" >"$1.lost"
    mv "$1.all" "$1.checked"
}

longest_gap() { awk 'NR > 1 && $1 - last > gap { gap = $1 - last } { last = $1 } END { print gap / 1000 }' "$1.acknowledged"; }

# start_postgres CLASS: with a client, and with pgbench while the file shared/load has its options.
start_postgres() {
    claim pg "$1"
    container="image: registry.rkube.local/database:1, volumeMounts: [{name: data, mountPath: /data}, {name: shared, mountPath: /shared}],
        env: [{name: PGUSER, value: postgres}, {name: PGPASSWORD, value: secret}, {name: PGHOST, value: localhost}]"
    client='trap exit TERM; until psql -c "create table if not exists acks(id bigint default extract(epoch from clock_timestamp()) * 1000)"; do sleep 0.2; done
        while sleep 1; do test -e /shared/load && pgbench -n -T 10 $(cat /shared/load); done &
        while sleep 0.2; do psql -Atqc "insert into acks default values returning id" >>/shared/pg; done'
    k create -f - <<END
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: pg}, spec: {selector: {matchLabels: {app: pg}}, template: {
  metadata: {labels: {app: pg}}, spec: {securityContext: {runAsUser: 999}, containers: [{name: db, $container},
    {name: client, command: [sh, -c, $(echo "$client" | jq -Rs .)], $container}],
  volumes: [{name: data, persistentVolumeClaim: {claimName: pg}}, {name: shared, hostPath: {path: $PWD/shared}}]}}}}
END
    retry "in_postgres pgbench -iq -s ${2:-1}"
}

site() { k compose -p site "$@"; }

# All volumes get the primary a and the standby b.
start_databases() {
    load_database_image a b c
    k cordon b c
    start_postgres fast
    echo '-c 2 -R 20' >shared/load
    start_ledger
    echo 'services: {web: {image: "registry.rkube.local/web:1", restart: always, stop_grace_period: 1s, volumes: [data:/data]}}
volumes: {data: {x-rkube: {class: fast, size: 100Mi}}}' >compose.yaml
    site up -d
    site exec -T web sh -c 'echo first >/data/page'
    retry 'k why pvc/pg | grep "unprotected: no other node can take a copy; node b is cordoned"'
    prints 'pg .* unprotected' volume list
    k uncordon b
    protected pg left right
    retry 'volume list -n site | grep -E "data .* b, [0-9]+s old"'
    k uncordon c
}

protected_claims() {
    sed 's/class: fast/class: local/' compose.yaml >other.yaml
    rejects 'has the class fast instead of local' site -f other.yaml up -d
    rejects 'cannot become a plain one while node b has a copy' volume set-class site_data local --yes

    volume backup pg 2>&1 | tee printed
    is '' "$(grep paused printed)"
    rejects 'volume move pg. switches without loss' volume promote pg --yes
}

switch_over() {
    k drain a --delete-emptydir-data >drained 2>&1 || { cat drained; exit 1; } >&2
    is 4 "$(grep -c 'moved to node b$' drained)"
    k uncordon a
    for one in pg left; do find_lost $one; is '' "$(cat $one.lost)"; done
    echo "note: downtime in the drain: $(longest_gap pg) s" >&2
    protected pg left right
    is 'b a 0' "$(status pg '"\(.primary) \(.node) \(.diverged | length)"')"
    retry 'volume list -n site | grep -E "data .* a, [0-9]+s old"'
}

are_intact() {
    in_postgres pg_amcheck --install-missing --heapallindexed postgres
    is t "$(in_postgres psql -Atc 'select (select sum(abalance) from pgbench_accounts) = sum(delta) from pgbench_history')"
    is ok "$(in_ledger /usr/bin/sqlite3 -cmd '.timeout 20000' /left/db 'pragma integrity_check')"
}

# fails_over NODE: the survivors are a prefix within the reported loss, and the old pods ended before the promotion.
fails_over() {
    for one in pg left; do
        retry "[ \$(status $one .failover.from) = $1 ]"
        find_lost $one
        copied=$(ms "$(status $one .failover.copiedAt)") promoted=$(ms "$(status $one .failover.time)")
        # The first lost commit may have begun before the copy.
        is '' "$(awk "NR > 1 && \$1 < $copied || \$1 > $promoted" $one.lost)"
        first=$(head -n 1 $one.lost)
        is '' "$(awk "\$1 > ${first:-$promoted} && \$1 < $promoted" $one.present)"
        echo "note: $one lost $(wc -l <$one.lost) commits, and was down for $(longest_gap $one) s" >&2
    done
    # The two volumes of the ledger are from one moment.
    in_ledger cat /right/log >right.present
    [ "$(comm -3 left.present right.present | awk "\$1 > $copied - 5000 && \$1 < $promoted" | wc -l)" -le 1 ]
    are_intact
    retry 'k get events --field-selector reason=FailedOver | grep "pg .*writes after .* are lost"'
    retry 'site exec -T web grep first /data/page'
    retry 'k why -A | grep -E "^warning: .*left in default: (it left the failed node|a former primary keeps writes)"'
}

# Before version 6.10.1, btrfs cannot receive this clone on the node that took the base snapshot.
rotate_file() { in_ledger sh -ec '/usr/bin/cp --reflink=always /left/current /left/rotated; : >/left/current'; }

keeps_lost_writes() {
    retry '[ $(status left ".diverged | length") = 1 ]'
    prints 'volume export left --diverged=' k why pvc/left
    rm -rf copy && mkdir copy && volume export left --diverged | tar -xC copy
    is '' "$(sqlite3 copy/db 'select id from acks order by id' | comm -13 - left.lost)"
    rejects 'confirm with --yes' volume discard-diverged left
    prints deleted volume discard-diverged left --yes
    protected pg left right
    is '0 false' "$(status left '"\(.diverged | length) \(.failover.unsettled)"')"
    retry 'volume list -n site | grep -E "data .*  [abc], [0-9]+s old"'
}

has_images() {
    find ?/agent/volumes -maxdepth 2 -name image | tee images
    [ "$(wc -l <images) $(losetup --list | grep -cF "${PWD##*/}")" = "$1 $1" ]
}

delete_databases() {
    site down -v
    k delete sts/pg deploy/ledger pvc/pg pvc/left pvc/right
    retry '[ -z "$(k get pv -o name)" ]'
    volume purge -A --yes
    retry 'has_images 0'
    is '' "$(grep -h pvc- ?/agent/standby-1.json)"
}

# kill_during send|receive
kill_during() {
    in_ledger dd if=/dev/urandom of=/left/large bs=1M count=50
    end=$(($(date +%s) + 60))
    until pkill -STOP -f "^btrfs --quiet $1"; do [ "$(date +%s)" -lt $end ]; done
    pkill -KILL -x rkube
}

kill_during_move() {
    interrupt "10.8.0.$(status left '[97, 98, 99] - (.primary + .node | explode) | .[0]')" 'move left' 'shows "stopping.*"' '-KILL -x rkube'
}

has_lost_nothing() {
    retry 'k get pv -o yaml >volumes && ! grep -E "rkube.dev/(operation|switching):" volumes'
    protected left right
    find_lost left
    is '' "$(cat left.lost)"
}

# On the primary: a full volume, its expansion, a nested subvolume, a restore, and a drain that only evicts.
maintenance() {
    data=$(dir right)
    rejects 'No space left' fallocate -l 2G "$data/full"
    rm "$data/full"
    expand right 700Mi
    retry '[ $(stat -c %s ?/agent/volumes/$(pv right)/image | grep -c ^$((1656 << 20))$) = 2 ]'

    btrfs subvolume create "$data/inner"
    retry 'k why pvc/right | grep "unprotected.*inner.* is a btrfs subvolume"'
    retry "for host in 97 98 99; do k get --raw /metrics --server https://10.8.0.\$host:6443; done | grep 'standby_protected.*right.* 0'"
    rejects subvolume volume move right
    rmdir "$data/inner"

    echo before >"$data/marker"
    volume backup right
    echo after >"$data/marker"
    volume restore right --only --yes
    protected left right
    from=$(node left)
    k cordon "$from"
    k delete pod -l app=ledger
    retry "[ \$(node left) != $from ]"
    retry 'in_ledger grep before /right/marker'
    k uncordon "$from"
    k cordon "$(node left)"
    volume move left
    k uncordon a b c
    has_lost_nothing
}

# The agent resolves the link, so its mount points have a space.
use_path_with_space() {
    agent=$RKUBE_DATA_DIR/agent
    [ ! -L "$agent" ] || return 0
    mv "$agent" "$agent data"
    ln -s 'agent data' "$agent"
}

# Gives the agent a file system that a test can fill.
use_own_disk() {
    agent=$RKUBE_DATA_DIR/agent
    ! mountpoint -q "$agent" || return 0
    mkfs.ext4 -q -m 0 -d "$agent" "$agent.disk" 8G >/dev/null
    mount -o loop "$agent.disk" "$agent"
}

# with_full_disk NODE COMMAND
with_full_disk() {
    fallocate -l 8G "$agent/filler" 2>/dev/null || cat /dev/zero >"$agent/rest" || true
    retry "k why node/$1 | grep 'low on disk space'"
    $2
    rm "$agent/filler" "$agent/rest"
    has_lost_nothing
    is ok "$(in_ledger /usr/bin/sqlite3 -cmd '.timeout 20000' /left/db 'pragma integrity_check')"
}

is_not_evicted() {
    retry 'k get events --field-selector reason=NothingToEvict | grep node/'
    is_writing left
    is '' "$(k get events --field-selector reason=Evicted -o name)"
}

# As after an error of the disk, ext4 then rejects all writes, although its mount is not read-only.
fail_disk() { mount -o remount,abort "$agent"; }

# leaves_failed_disk NODE
leaves_failed_disk() {
    retry "k why node/$1 | grep 'reports DiskFailed'"
    retry "[ \$(status left .failover.from) = $1 ]"
    is_writing left
    is ok "$(in_ledger /usr/bin/sqlite3 -cmd '.timeout 20000' /left/db 'pragma integrity_check')"
}

# drains_with KUBECTL FROM TO
drains_with() {
    "$1" drain "$2"
    retry "[ \$(node left) = $3 ]"
    k uncordon "$2"
    has_lost_nothing
}

pod_state() { k get pods -l app=ledger -o jsonpath='{..metadata.uid} {..restartCount}'; }

is_undisturbed() { is "$(cat undisturbed)" "$(pod_state)"; }

# block MATCH
block() { nft "add table ip cut; add chain ip cut input { type filter hook input priority -10; }; add rule ip cut input $1 drop"; }

# is_not_accepted ADDRESS: on the node that has no role.
is_not_accepted() {
    prints 'does not accept volume' python3 - "$1" "$(pv left)" "$RKUBE_DATA_DIR/agent/pki" <<'END'
import json, socket, ssl, sys
address, volume, pki = sys.argv[1:]
context = ssl._create_unverified_context(certfile=f"{pki}/node.crt", keyfile=f"{pki}/node.key")
peer = context.wrap_socket(socket.create_connection((address, 10250), 30))
peer.sendall(b"GET /standby HTTP/1.1\r\nHost: peer\r\nConnection: Upgrade\r\nUpgrade: rkube-volumes.v1\r\n\r\n")
assert b" 101 " in peer.recv(4096)
frame = b"m" + json.dumps({"begin": [volume]}).encode()
peer.sendall(len(frame).to_bytes(4, "big") + frame)
print(peer.makefile("rb").read())
END
}

# reject_primary ADDRESS: on the standby.
reject_primary() {
    pod_state >undisturbed
    block "ip saddr $1 tcp dport 10250"
    retry '[ $(status left .state) = unprotected ]'
    nft delete table ip cut
    protected left right
    is_undisturbed
}

# copies_continue STANDBY: for longer than a primary's timeout.
copies_continue() {
    retry "[ \$(ms \$(jq -r 'first(.[]).copy.time' $1/agent/standby-1.json)) -gt $(ms '35 seconds') ]"
}

replaces_standby() {
    retry "status left .node | grep -vx $1"
    protected left right
    is_undisturbed
}

make_manual() {
    volume backup left
    class 'interval: 1h, failover: manual'
    retry "k get pv -o yaml | grep -c '\"armed\":false' | grep 2"
    is_writing left
}

reports_running_machine() { retry 'k why pvc/left | grep "its machine is up, so its pods may still be running"'; }

# stays_on PRIMARY: whose agent is down.
stays_on() {
    reports_running_machine
    retry "[ \$(tail -n 1 shared/left) -gt $(ms '70 seconds') ]"
    is "$1" "$(node left)"
}

# After a shutdown, whose last copy has everything.
promote_by_hand() {
    retry 'k why deploy/ledger | grep "volume promote left"'
    rejects 'continues left and right on node .* are lost' volume promote left
    rejects 'not ready.*volume promote' volume restore left --yes
    prints 'right continues on node' volume promote left --yes
    find_lost left
    is '' "$(cat left.lost)"
    prints 'it left the failed node' k why -A
    prints 'accepted the loss' volume discard-diverged left --yes
    is false "$(status left .failover.unsettled)"
}

# Changes of every kind, and after their copy one that may be lost.
change_tree() {
    retry "mountpoint $(dirname "$(dir tree)")"
    (cd "$(dir tree)"; id=$(ms now); rm -f late; ls | sort -R | tail -n +12 | xargs -r rm -r
        mkdir -p "d$id/sub"; head -c 3M /dev/urandom >"d$id/sub/file"; ln "d$id/sub/file" "hard$id"; ln -s /etc "link$id"
        truncate -s 9M "sparse$id"; chown 7:8 "sparse$id"; chmod 4750 "sparse$id"
        for file in $(find . -type f | sort -R | head -n 3); do dd if=/dev/urandom of="$file" bs=5k count=2 seek=7 conv=notrunc; done
        for name in $(ls | sort -R | head -n 2); do mv "$name" "$name.r"; done)
    tree_digest >expected
    protected tree
    echo late >"$(dir tree)/late"
}

tree_digest() { (cd "$(dir tree)" && ls | grep -vx late | tar -c --sort=name -T - | sha256sum); }

has_tree() {
    retry "[ \$(node tree) = $1 ] && k exec deploy/tree -- true"
    is "$(cat expected)" "$(tree_digest)"
}

has_two_copies() {
    protected tree
    retry 'volume discard-diverged tree --yes && has_images 2'
    protected tree
    retry '[ $(btrfs subvolume list "$(dir tree)" | wc -l) = 2 ]'
}
