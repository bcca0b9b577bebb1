# The steps of volume_backups.rs. Each runs on one of its machines, in a directory that all of them share.

k() { rkubectl "$@"; }
volume() { rkubectl volume "$@"; }

# The interval grows with the time waited, because most attempts start several programs.
retry() {
    end=$(($(date +%s) + 120)) attempts=0
    until eval "$1" >tried.$$ 2>&1; do
        [ "$(date +%s)" -lt $end ] || { cat tried.$$; k get pods -A -o wide; k why -A; echo "timed out: $1"; exit 1; } >&2
        attempts=$((attempts + 1))
        if [ $attempts -lt 10 ]; then sleep 0.3; else sleep 1; fi
    done
}

# once STEP: runs a step that several tests need, unless one of them has already run it on these machines.
once() {
    [ ! -e "done.$1" ] || return 0
    $1
    touch "done.$1"
}

# is EXPECTED ACTUAL
is() { [ "$1" = "$2" ] || { echo "expected: $1"; echo "got: $2"; exit 1; } >&2; }

# prints PATTERN COMMAND...: the command succeeds. With `rejects`, it fails.
prints() { expect 0 "$@"; }
rejects() { expect 1 "$@"; }
expect() {
    code=$1 pattern=$2 actual=0
    shift 2
    "$@" >printed 2>&1 || actual=1
    [ $actual = "$code" ] && grep -Eqe "$pattern" printed || { echo "$*: expected status $code and $pattern:"; cat printed; exit 1; } >&2
}

pv() { k get pvc "$1" -o jsonpath='{.spec.volumeName}'; }
dir() { k get pv "$(pv "$1")" -o jsonpath='{.spec.local.path}'; }
node() { k get pvc "$1" -o jsonpath='{.metadata.annotations.volume\.kubernetes\.io/selected-node}'; }

# claim NAME CLASS [SIZE [NAMESPACE]]
claim() {
    echo "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1, namespace: ${4:-default}},
        spec: {storageClassName: $2, accessModes: [ReadWriteOnce], resources: {requests: {storage: ${3:-600Mi}}}}}" | k create -f -
}

expand() { k patch pvc "$1" -p "{\"spec\": {\"resources\": {\"requests\": {\"storage\": \"$2\"}}}}"; }

# put TEXT CLAIM [FLAG...]: replaces the claim's data with one file.
put() {
    echo "$1" >text
    shift
    tar -c text | volume import "$@" --yes
}

# get CLAIM [FLAG...]: the content of that file.
get() { volume export "$@" | tar -xO ./text; }

# backups CLAIM [FLAG...]: the lines of its backups, without the header and the previous data.
backups() { volume backups "$@" | awk 'NR > 1 && $4 != "previous"'; }

# app NAME FUNCTION CLAIM...: runs a function of this file in a pod, which has the machine's programs and /shared.
app() {
    name=$1 function=$2 volumes= mounts=
    shift 2
    mkdir -p shared && cat $STEPS >shared/steps.sh
    for one; do volumes="$volumes {name: $one, persistentVolumeClaim: {claimName: $one}}," mounts="$mounts {name: $one, mountPath: /$one},"; done
    for one in /usr $(ls -d /lib /lib64 2>/dev/null) "$PWD/shared"; do
        volumes="$volumes {name: ${one##*/}, hostPath: {path: $one}},"
        mounts="$mounts {name: ${one##*/}, mountPath: /${one##*/}, readOnly: $([ "$one" = "$PWD/shared" ] && echo false || echo true)},"
    done
    echo "{apiVersion: apps/v1, kind: Deployment, metadata: {name: $name}, spec: {selector: {matchLabels: {app: $name}},
      template: {metadata: {labels: {app: $name}}, spec: {terminationGracePeriodSeconds: 1, volumes: [$volumes], containers: [
        {name: c, image: registry.rkube.local/web:1, command: [sh, -c, 'httpd -h /shared; PATH=/bin:/usr/bin; . /shared/steps.sh; $function'],
         volumeMounts: [$mounts], livenessProbe: {httpGet: {port: 80, path: /steps.sh}, periodSeconds: 2, timeoutSeconds: 2}}]}}}}" | k create -f -
    retry "k rollout status deploy/$name --timeout=10s"
}

# Acknowledges each number after writing it to two volumes. A number repeats if a write was lost.
count() {
    n=$(tail -n 1 /left/log)
    while n=$((n + 1)); do echo $n >>/left/log; echo $n >>/right/log; echo $n >>/shared/acknowledged; echo >>/left/hot; sleep 0.05; done
}

is_counting() {
    lines=$(wc -l <shared/acknowledged)
    retry '[ $(wc -l <shared/acknowledged) -gt $lines ]'
    sort -cnu shared/acknowledged
}

start_counter() {
    echo '{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: plain}, provisioner: local.rkube.io,
        parameters: {unlimited: "true"}, volumeBindingMode: WaitForFirstConsumer}' | k create -f -
    claim left plain
    claim right local
    app counter count left right
    # Copying this file again makes the pause long enough to be observed.
    head -c 200M /dev/zero >>"$(dir left)/hot"
    head -c 20M /dev/urandom >"$(dir left)/cold"
}

# Owners, modes, times, links and contents.
digest() { tar -cC "$1" --sort=name . | sha256sum; }
attribute() { python3 -c 'import os, sys; print(os.getxattr(sys.argv[1], "user.note").decode())' "$1"; }

is_original() {
    rm -rf copy && mkdir copy && volume export "$1" >copy.tar && tar -xf copy.tar -C copy --xattrs
    is "$(digest original) kept" "$(digest copy) $(attribute copy/sub/file)"
}

# alone CLAIM ARGUMENT...: restic without rkube.
alone() {
    repository=$(echo backups/volumes/*/*/"$1"/*)
    shift
    RESTIC_PASSWORD=$(rkube backup volume-password --passphrase-file passphrase "$repository") restic --no-cache -r "$repository" "$@"
}

# The manual's procedure, then a move with a finished pod, a running container and a stopped one.
from_docker() {
    echo 'services:
      web: &web {image: "registry.rkube.local/web:1", stop_grace_period: 1s, volumes: [data:/data, ./uploads:/uploads]}
      idle: *web
volumes: {data: {}}' >compose.yaml
    export COMPOSE_PROJECT_NAME=old
    k compose up --no-start
    tar -c passphrase | volume import -n old data --yes
    prints 'backups do not include .*/uploads' k compose up -d
    k compose stop idle
    k run -n old once --restart=Never --image=registry.rkube.local/web:1 --overrides='{"spec": {"containers": [{"name": "c",
        "image": "registry.rkube.local/web:1", "command": ["sh", "-c", "until rm /data/end; do sleep 0.2; done"],
        "volumeMounts": [{"name": "d", "mountPath": "/data"}]}], "volumes": [{"name": "d", "persistentVolumeClaim": {"claimName": "data"}}]}}'
    k wait -n old pod/once --for=condition=Ready --timeout=2m
    rejects 'pod once .*no controller' volume move -n old data
    k compose exec -T web touch /data/end
    k wait -n old pod/once --for=jsonpath='{.status.phase}'=Succeeded --timeout=2m
    volume move -n old data
    retry 'k compose exec -T web grep horse /data/passphrase'
    is web "$(k compose ps --services)"
    k delete -n old pod/once
    k compose down -v
}

bind_claim() { k get pvc -n blog -o name | sed -n "s,.*/\(bind-$1-\),\1,p"; }
blog() { k compose --project-directory /run/blog "$@"; }

# Only the machine a has the project's directory.
bind_mounts() {
    mkdir -p /run/blog
    echo 'services:
      db: {image: "registry.rkube.local/web:1", restart: always, stop_grace_period: 1s, volumes: [./data:/data]}
      web: {image: "registry.rkube.local/web:1", restart: always, stop_grace_period: 1s,
        volumes: [cache:/cache, ./posts.db:/posts.db, ./compose.yaml:/compose.yaml:ro]}
volumes: {cache: {}}' >/run/blog/compose.yaml
    echo first >/run/blog/posts.db
    blog up -d --wait
    blog exec -T db sh -c 'echo first >/data/text'
    data=$(bind_claim data) posts=$(bind_claim posts-db)
    volume backup -n blog "$data"
    volume backup -n blog cache
    retry '[ "$(volume list -n blog | grep -c " covered$")" = 3 ]'
    is 4 "$(volume list -n blog | wc -l)"
    k why -n blog --exit-code

    echo second | tee /run/blog/data/text /run/blog/posts.db
    rejects "add .--with $posts" volume restore -n blog cache --yes
    volume restore -n blog cache --with "$posts" --yes
    is 'first second' "$(blog exec -T web cat /posts.db) $(cat /run/blog/data/text)"
    prints 'has its data' volume restore -n blog "$data" --lost
    volume restore -n blog "$data" --yes
    is first "$(blog exec -T db cat /data/text)"
    volume restore -n blog "$data" --previous --yes
    is second "$(cat /run/blog/data/text)"

    rm -r /run/blog/data
    prints "^$data .* lost" volume list -n blog
    volume restore -n blog --lost
    is first "$(blog exec -T db cat /data/text)"

    k annotate pvc -n blog "$data" rkube.dev/backup=none
    blog up -d --wait
    prints "^$data .*rkube.dev/backup is none" volume list -n blog
    blog down -v
    k delete namespace blog
    is first "$(cat /run/blog/data/text)"
}

import_files() {
    mkdir -p original/sub original/empty
    (cd original; echo text >sub/file; ln sub/file hard; ln -s /etc link; mkfifo fifo; truncate -s 50M sparse; echo end >>sparse
        python3 -c 'import os; os.setxattr("sub/file", "user.note", b"kept")'; chown 7:8 . sub/file; chmod 4750 sub/file; chmod 710 .)
    claim files local
    tar -czSC original --xattrs . | prints 'imported$' volume import files
}

back_up_files() { retry 'volume backup files 2>&1 | grep "nothing has changed"'; }

files() {
    once import_files
    prints 'moved to node' volume move files
    is_original files
    [ "$(du -sm copy | cut -f1)" -lt 5 ]

    rejects 'add --yes' volume import files <copy.tar
    tar -c passphrase | head -c 1024 | rejects 'not a complete tar archive' volume import files --yes
    tar -cP --transform 's,^,../../,' passphrase | rejects "contains '..'" volume import files --yes
    tar -cC /dev null | rejects mknod volume import files --yes
    once back_up_files
    alone files restore latest --target alone
    is "$(digest original)" "$(digest alone/data)"

    tar -c passphrase | volume import files --yes
    rejects 'confirm with --yes' volume restore files
    prints 'restored from backup .* stays on node' volume restore files --yes
    is_original files
    volume restore files --previous --yes
    is './ ./passphrase' "$(volume export files | tar -t | xargs)"
    prints 'files +[abc] +600Mi +[0-9].* ago +covered' volume list
    rejects 'immutable' k patch pv "$(pv files)" -p '{"spec": {"local": {"path": "/etc"}}}'
}

tenants() {
    once import_files
    once back_up_files
    k create rolebinding ann --clusterrole=edit --user=ann
    k create rolebinding bob --clusterrole=view --user=bob
    k create role claims --verb=get,patch --resource=pvc
    k create rolebinding claims --role=claims --user=bob
    id=$(volume backups files --as ann | tail -1 | cut -c-8)
    volume restore files --into second --as ann
    is_original second
    rejects forbidden volume export files --as bob
    rejects forbidden volume move files --as ann
    rejects forbidden volume list -A --as ann
    rejects forbidden k get secret -n kube-system rkube-volume-backup --as system:node:b --as-group system:nodes
    rejects pods/exec k annotate pvc files rkube.dev/backup-command=id --as bob
    rejects 'paused, live or none' k annotate pvc files rkube.dev/backup=yes
    k get pvc files -o yaml | sed 's/^  name: files/  name: thief/; /^  uid:/d' | k create -f -
    rejects 'not bound' volume export thief --as ann

    k plan delete pvc files | grep 'its data is lost, and its last backup is from'
    k delete pvc files second thief
    prints 'default/files on node . is erased' volume purge files --yes --as ann
    prints 'Its last backup is from' k undo pvc/files --yes
    prints 'No backups' volume backups files --as ann
    rejects 'no such backup' volume restore files --from "$id" --yes --as ann
    prints "$id .* deleted" volume backups files
    volume restore files --from "$id" --yes
    is_original files
    k delete pvc files
}

commands_and_failures() {
    once start_counter
    k annotate pvc left 'rkube.dev/backup-command=echo no database >&2; false'
    rejects 'no database' volume backup left
    retry 'k why pvc/left | grep "its backup failed.*no database"'
    k annotate pvc left --overwrite 'rkube.dev/backup-command=hostname >/left/dump'
    prints 'paused the pods' volume backup left
    prints counter- alone left dump latest /data/dump
    prints '^[01]$' echo $(($(alone left dump latest /data/log | tail -1) - $(alone right dump latest /data/log | tail -1)))
    prints 'its last backup is' k why pvc/left
    prints 'shared .*not covered: a hostPath' volume list

    mv backups unmounted
    rejects 'mount the same backup directory' volume backup left
    mv unmounted backups
    k annotate pvc right rkube.dev/backup=live
}

drain() {
    once start_counter
    from=$(node left)
    prints 'use --move-volumes.*default/left, default/right' k drain "$from" --dry-run
    k create pdb counter --selector=app=counter --min-available=1
    rejects 'disruption budget' volume move left
    k delete pdb counter
    prints 'right moved to node' k drain "$from" --move-volumes
    is_counting
    k uncordon "$from"
    [ "$(node left)" != "$from" ]
    retry "[ ! -e $from/agent/volumes/$(pv left) ] && [ -s $from/agent/volumes/$(pv left).previous-*/mount/data/log ]"
}

back_up_ledger() {
    claim damaged standby 100Mi
    yes the-only-copy-of-a-line | head -c 3000000 >ledger
    tar -c ledger passphrase | volume import damaged
    prints '^damaged .* no backup yet' volume list
    volume backup damaged
}

# btrfs detects the changed byte, and fails the read.
unreadable_file() {
    complete=$(volume backups damaged | tail -1 | cut -c-8)
    image=$(node damaged)/agent/volumes/$(pv damaged)/image
    offset=$(grep -abom 50000 the-only-copy-of-a-line "$image" | tail -1 | cut -d: -f1)
    printf X | dd of="$image" bs=1 seek="$offset" conv=notrunc,fsync

    for mode in paused live paused; do
        k annotate pvc damaged --overwrite rkube.dev/backup=$mode
        rejects 'failed to read "ledger" in claim damaged' volume backup damaged
    done
    is 'manual incomplete incomplete' "$(backups damaged | awk '{ print $4 }' | xargs)"
    prints 'damaged .*backup failed' volume list
    retry 'k why pvc/damaged | grep "its backup failed.*ledger"'

    prints 'skipped the newest backup.*is incomplete' volume restore damaged --yes
    grep "restored from backup $complete" printed
    volume export damaged | tar -xO ./ledger | cmp - ledger
    k delete pvc damaged
}

is_frozen() { grep -qsx 'FROZEN\|1' /sys/fs/cgroup/freezer/"${PWD##*/}"-?/pod*/freezer.state /sys/fs/cgroup/"${PWD##*/}"-?/pod*/cgroup.freeze; }
is_locked() { [ -n "$(find backups/volumes/*/default/left/*/locks -type f ! -name '*tmp*')" ]; }
shows() { grep -qx "$1" progress; }

# A lease on a file blocks the agent's copy for as long as the pod is frozen.
long_pause() {
    once start_counter
    setsid -f python3 - "$(dir left)/slow" >lease.log 2>&1 <<END
import contextlib, fcntl, os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
file = os.open(sys.argv[1], os.O_CREAT)
while os.path.exists(sys.argv[1]):
    with contextlib.suppress(BlockingIOError):
        os.utime(file)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        if signal.sigtimedwait([signal.SIGIO], 0.5):
            os.system(". $STEPS; while is_frozen; do sleep 0.1; done")
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_UNLCK)
END
    retry 'volume backup left 2>&1 | grep "within a pause of 10s.*rkube.dev/backup=live"'
    rm "$(dir left)/slow"
    is_counting
    is '' "$(k get events --field-selector reason=Killing | grep 'counter.*liveness')"
}

# What a member leaves that dies after its decision, and between the updates of two volumes.
committed_operation() {
    name=$(pv right) path=$(dir right)/.
    decision="{\"node\": \"$(node right)\", \"paths\": {\"$name\": \"$path\"}, \"retiresFormer\": true,
        \"affinity\": $(k get pv "$name" -o jsonpath='{.spec.nodeAffinity}')}"
    echo "{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: dead, annotations: {rkube.dev/decision.v1: '$decision'}}}" |
        k create -n kube-system -f -
    retry "k annotate pv $name rkube.dev/operation=dead rkube.dev/switching=true"
    k wait -n kube-system lease/dead --for=delete --timeout=2m
    is "$path" "$(dir right)"
}

# interrupt MEMBER ARGUMENTS CONDITION PKILL_ARGUMENTS: signals processes of this machine at a step of an operation.
interrupt() {
    rm -f ended && : >progress
    setsid -f sh -c "rkubectl volume $2 --server https://$1:6443; touch ended" >>progress 2>&1
    until eval "$3"; do [ ! -e ended ] || { echo "never true: $3"; cat progress; exit 1; } >&2; done
    pkill $4
}

has_recovered() {
    retry 'test -e ended && k get pv -o yaml >volumes && ! grep -E "rkube.dev/(operation|switching|stale-copies):" volumes'
    retry '! ls -a ?/agent/volumes | grep -E "incoming|scratch"'
    k rollout status deploy/counter --timeout=2m
    is_counting
    is "$(node left)" "$(node right)"
}

repositories_are_intact() {
    volume backup left --warnings-as-errors
    is 2 "$(volume backups left | grep -c manual)"
    alone left check --read-data
}

# transfer MODE: moves money between the accounts of a SQLite database.
transfer() {
    sqlite3 /bank/$1 "pragma journal_mode=$1; create table if not exists a(id integer primary key, balance, filler);
        insert or ignore into a select value, 0, zeroblob(400) from generate_series(0, 49999)"
    touch /shared/$1
    awk 'BEGIN { print "pragma synchronous=off;"; for (;;) printf "begin; update a set balance = balance + %d where id = %d; \
        update a set balance = balance - %d where id = %d; commit;\n", ++n, rand() * 50000, n, rand() * 50000 }' | sqlite3 /bank/$1
}

is_balanced() {
    for mode in wal delete; do
        [ "$(sqlite3 "$1/$mode" 'pragma integrity_check; select sum(balance), max(balance) > 0 from a' | xargs)" = 'ok 0|1' ] || return
    done
}

sqlite() {
    claim bank local
    app bank 'transfer wal & transfer delete' bank
    retry 'ls shared/wal shared/delete'
    copy='volume backup bank && rm -rf copy && alone bank restore latest --target copy'
    for _ in $(seq "$ROUNDS"); do eval "$copy"; is_balanced copy/data; done
    k annotate pvc bank rkube.dev/backup=live
    retry "$copy && ! is_balanced copy/data"
    k delete deploy/bank pvc/bank
}

compose() { RKUBE_COMPOSE_BINDS=upload rkubectl compose -p shop "$@"; }
in_database() { compose exec -T db "$@"; }

load_database_image() {
    [ -e database.tar ] || skopeo copy -q "oci:$IMAGES/database_1" docker-archive:database.tar:registry.rkube.local/database:1
    for one; do rkube image load --nodes "$one" database.tar; done
}

start_shop() {
    mkdir site && echo first >site/page
    cat >compose.yaml <<'END'
services:
  db:
    image: registry.rkube.local/database:1
    hostname: db-0
    entrypoint: [sh, -c, 'chown 999 /data && exec start-stop-daemon -S -c postgres -x /bin/database']
    environment: {PGUSER: postgres, PGPASSWORD: secret, PGHOST: /tmp}
    volumes: [data:/data, ./site:/site, cache:/cache]
volumes:
  data:
  cache:
END
    load_database_image a b c
    k cordon a c
    compose up -d
    echo '    labels: {rkube.dev/backup: none}' >>compose.yaml
    prints 'rkube.dev/backup is now "none"' compose up -d
    k uncordon a c
    retry 'in_database pgbench -iq -s 2'
    back_up_under_load
}

back_up_under_load() {
    compose exec -d db pgbench -n -c 2 -T 600
    retry "in_database psql -Atc \"select count(*) from pgbench_history where mtime > now() - interval '1 s'\" | grep -v '^0'"
    prints 'paused the pods' volume backup -n shop data
    in_database killall pgbench
}

database_is_intact() {
    retry 'in_database psql -c select'
    in_database pg_amcheck --install-missing --heapallindexed postgres
    is t "$(in_database psql -Atc 'select (select sum(abalance) from pgbench_accounts) = sum(delta)
        and (select sum(bbalance) from pgbench_branches) = sum(delta) from pgbench_history')"
}

postgres() {
    for round in $(seq "$ROUNDS"); do
        [ "$round" = 1 ] || back_up_under_load
        retry "in_database psql -c 'drop table if exists pgbench_accounts'"
        volume restore -n shop data --yes
        database_is_intact
    done
    prints 'cache .*not covered' volume list -A
}

unmount_cache() {
    sed -i 's/, cache:.cache//' compose.yaml
    compose up -d
}

restore_shop() {
    load_database_image a
    retry 'k delete node b c --ignore-not-found'
    rejects 'shop/cache: the claim has no backup' volume restore --lost
    is '' "$(grep 'failed to look\|but no claim' printed)"
    database_is_intact
    echo second >site/page
    compose up -d
    is second "$(in_database cat /site/page)"
    retry 'volume backups -n shop data | grep scheduled'
    retry "k get --raw /metrics | grep '^rkube_volume_backup_timestamp_seconds.*data.* [1-9]'"
    compose down -v
    prints 'manual +deleted' volume backups -n shop data
}
