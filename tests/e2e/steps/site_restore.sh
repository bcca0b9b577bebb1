# The steps of site_restore.rs, which use the functions of volume_backups.sh and ssh.sh.

# Stands in for the programs of systemd that `rkube install` and `rkubectl cluster` run.
imitate_systemd() {
    cat >/usr/local/bin/systemctl <<'END'
#!/bin/sh
case "$*" in
'start rkube')
    set -a
    [ ! -e /etc/rkube/environment ] || . /etc/rkube/environment
    setsid -f $(sed -n 's/^ExecStart=//p' /etc/systemd/system/rkube.service) </dev/null >>/run/service.log 2>&1 ;;
'stop rkube')
    while pkill -r DRS -f '^/usr/local/bin/rkube (server|agent) '; do sleep 0.5; done ;;
esac
END
    cat >/usr/local/bin/systemd-run <<'END'
#!/bin/sh
set -a
while [ "$1" != env ]; do
    case $1 in --property=EnvironmentFile=*) . "${1##*=}" ;; esac
    shift
done
exec "$@"
END
    chmod +x /usr/local/bin/systemctl /usr/local/bin/systemd-run
}

# serve_new_machine NAME DISK: a machine without the service. The package links to programs that are already in place.
serve_new_machine() {
    programs=$(dirname "$(command -v rkube)")
    mkdir -p /run/lib/upper /run/lib/work /var/lib/kubelet package/rkube/bin
    mount -t overlay -o lowerdir=/var/lib,upperdir=/run/lib/upper,workdir=/run/lib/work overlay /var/lib
    mount -t tmpfs kubelet /var/lib/kubelet
    mount -t tmpfs programs /usr/local/bin
    for program in rkube rkubectl; do
        touch /usr/local/bin/$program
        mount --bind "$programs/$program" /usr/local/bin/$program
        ln -sf /usr/local/bin/$program package/rkube/bin
    done
    tar -czf "package/rkube-0-linux-$(uname -m).tar.gz" -C package rkube
    imitate_systemd
    touch "$1.log"
    ln -s "$PWD/$1.log" /run/service.log
    start_sshd "$1" "$PWD/$2"
}

in_shop() { k compose -p shop exec -T db sh -c "$1"; }
await_bucket() { retry 'curl "$RKUBE_BACKUP_TO"'; }
# The member's first backup fails until the bucket is up. Its retry must precede the backup that the test restores.
has_scheduled_backup() {
    k -n kube-system get configmap rkube-backup-status.v1 -o jsonpath='{.data.a}' | jq '.failure == null' | grep true
}
serve_hook() {
    setsid -f python3 "$ROOT/tests/common/hook.py" 10.8.0.97 8090 requests >hook.log 2>&1
    retry 'curl -f http://10.8.0.97:8090'
}
in_tasks() { k compose -p tasks exec -T worker sh -c "$1"; }
parts() { ls store/bucket/site/images/*/part-*; }
# The time of a directory also shows a file that was written and deleted again, such as a lock.
files_in_location() { find store -printf '%p %s %T@\n' | sort; }

# The built image has a layer of several parts. The shop's volumes have standby copies, and `cache` has no backups.
start_site() {
    await_bucket
    mkdir site
    head -c 18M /dev/urandom >site/large
    printf '%s\n' 'FROM registry.rkube.local/web:1' 'COPY large /large' >site/Dockerfile
    cat >compose.yaml <<'END'
services:
  db:
    build: site
    restart: always
    stop_grace_period: 1s
    volumes: [data:/data, log:/log]
volumes:
  data: {x-rkube: {class: standby, size: 20Mi}}
  log: {x-rkube: {class: standby, size: 20Mi}}
END
    k cordon b c
    k compose -p shop up -d
    claim cache local 20Mi
    put cached cache
    k annotate pvc cache rkube.dev/backup=none
    k uncordon b
    retry 'volume list -n shop | grep -E "^data .* b, [0-9]+s old"'
    in_shop 'echo orders >/data/text; echo logged >/log/text'
    volume backup -n shop data
    claim notes local 20Mi
    k cordon b
    put noted notes
    volume backup notes
    claim kept local 20Mi
    k cordon a
    k uncordon c
    put saved kept
    volume backup kept
    put 'newer than its backup' kept
    k cordon c
    start_tasks
    k uncordon a
    k run bare --image=registry.rkube.local/web:1 --overrides='{"spec": {"nodeName": "a"}}'
    k label node b disk=ssd
    k label node a zone=home
    k -n kube-system create configmap acme --from-literal=accept-terms=true --from-literal=directory=https://127.0.0.1:1/
    k notify add alive http://10.8.0.97:8090/alive --format heartbeat
    retry has_scheduled_backup
    rkube backup create "$RKUBE_BACKUP_TO"
    claim later local 20Mi
    put 'newer than the objects' later
    volume backup later
}

# Two services without a restart policy, on b. One runs, and the other has exited.
start_tasks() {
    serve_hook
    cat >tasks.yaml <<'END'
services:
  worker: {image: shop-db, stop_grace_period: 1s}
  migrate: {image: shop-db, entrypoint: [wget, -qO-, "http://10.8.0.97:8090/migrate"]}
END
    k uncordon b
    k compose -p tasks -f tasks.yaml up -d
    retry 'k get job -n tasks migrate -o jsonpath={..reason} | grep Completed'
    k cordon b
    k create job mailing --image=registry.rkube.local/web:1 -- sleep 1000
    k create cronjob billing --image=registry.rkube.local/web:1 --schedule='0 0 29 2 *'
}

# The hook is outside the rehearsal. The namespace's own policy allows everything, and its Service points to the hook.
is_isolated() {
    k create -n shop -f - <<'END'
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: all}, spec: {podSelector: {}, egress: [{}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: hook}, spec: {ports: [{port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: hook, labels: {kubernetes.io/service-name: hook}},
  addressType: IPv4, ports: [{name: "", port: 8090}], endpoints: [{addresses: [10.8.0.97]}]}
END
    service=$(k get service -n shop hook -o jsonpath='{.spec.clusterIP}')
    retry "in_shop 'nc -w 1 10.43.0.1 443 </dev/null'"
    is '' "$(in_shop "for to in 10.8.0.97:8090 $service; do timeout 1 wget -qO- http://\$to/escaped && echo \$to; done; true")"
    is '' "$(grep escaped requests)"
    k delete networkpolicy -n kube-system rkube-rehearsal
    retry "in_shop 'timeout 1 wget -qO- http://$service/permitted'"
}

restore() { k cluster restore "$RKUBE_BACKUP_TO" --passphrase-file passphrase --package package "$@"; }

# reports PATTERN...: each matches a line of the last command's output.
reports() { for pattern; do grep -Eqe "$pattern" printed || { echo "not reported: $pattern"; cat printed; exit 1; } >&2; done; }

has_site() {
    retry "in_shop true"
    is 'orders logged' "$(in_shop 'cat /data/text /log/text' | xargs)"
    is noted "$(get notes)"
    is "$(sha256sum <site/large)" "$(in_shop 'sha256sum </large')"
}

prepare_laptop() {
    become_laptop
    k cluster kubeconfig a
    mkdir foreign
    touch foreign/rkube-20200101T000000Z-cluster-0a1b2c3d-manual.backup
}

# The machine x is the spare one.
rehearses() {
    become_laptop
    rejects 'a: rkube is installed here. A rehearsal needs spare machines' restore x a --rehearse
    echo 'another passphrase' >wrong
    rejects 'the passphrase is wrong' k cluster restore "$RKUBE_BACKUP_TO" x --passphrase-file wrong --package package
    rejects 'no such backup' restore x --from typo
    mkdir mixed
    cp foreign/* store/bucket/site/*-manual.backup mixed
    rejects 'from rkube-.* .cluster [0-9a-f]{8}, which had the nodes a, b, c' \
        k cluster restore "$PWD/mixed" x --passphrase-file passphrase --package package
    [ ! -e spare ]

    # The first attempt finds one part of the image damaged.
    part=$(ls -S $(parts) | head -1)
    cp "$part" intact
    printf X | dd of="$part" bs=1 seek=1000 conv=notrunc
    rejects 'the image .*shop-db.*part-[0-9a-f]+ is damaged' restore x=10.8.0.120 --rehearse
    reports '^  deployment/db in shop: 0 of 1 pods are ready'
    cp intact "$part"
    files_in_location >before
    rejects 'the volume default/cache: the claim has no backup' restore x=10.8.0.120 --rehearse
    reports '^  the image docker.io/library/shop-db:latest of namespace shop$' 'the volume shop/data, from backup [0-9a-f]{8} of 20' \
        'the volume shop/log, from backup' 'the volume default/later: its claim was deleted, or is newer' \
        'the targets of notifications' 'the settings of ACME' 'label zone=home of node a' \
        'the pod default/bare: it has no controller' 'the Job default/mailing: it was unfinished' \
        'the CronJob default/billing: a rehearsal' 'to restore cluster [0-9a-f]{8}, which had the nodes a, b, c'
    is 'rehearsal node/x' "$(k config current-context) $(k get nodes -o name)"
    has_site
    is saved "$(get kept)"
    is_isolated

    rejects 'since the cluster was restored' volume backup -n shop data
    rejects 'this cluster is a rehearsal' k cluster backup "$RKUBE_BACKUP_TO" --passphrase-file passphrase
    prints 'No targets' k notify list
    rejects 'not found' k -n kube-system get configmap acme
    files_in_location | diff before -
    rejects 'has the data of the original cluster' k cluster add a
    rejects 'it runs a rehearsal' restore x
    prints 'alive +heartbeat' k --context a notify list
}

# The machine b is blank, and c has its former disk.
recovers() {
    await_bucket
    serve_hook
    become_laptop
    ssh b "/usr/sbin/nft 'table ip closed { chain input { type filter hook input priority 0; tcp dport 6443 drop; }; }'"
    rejects 'c: cannot connect to 10.8.0.98:6443, the port for the API: no response' restore b=10.8.0.98 c=10.8.0.99
    ssh b '/usr/sbin/nft delete table ip closed && [ ! -e /etc/systemd/system/rkube.service ]'
    : >progress
    rkubectl cluster restore "$RKUBE_BACKUP_TO" --passphrase-file passphrase --package package b=10.8.0.98 c=10.8.0.99 >progress 2>&1 &
    until grep -q 'c: starting' progress; do kill -0 $! || { cat progress; exit 1; } >&2; sleep 0.1; done
    kill -KILL $!
    rejects 'the volume default/cache: the claim has no backup' restore b=10.8.0.98 c=10.8.0.99
    reports 'Continuing to restore' 'the volume shop/data, from backup' 'the schedule of backups to' \
        'the volume default/kept, with the data that node c has'
    is 'newer than its backup' "$(get kept)"
    is 'a node/b' "$(k config current-context) $(k get nodes -l disk=ssd -o name)"
    has_site
    prints 'alive +heartbeat' k notify list
    retry "in_tasks true"
    is 1 "$(grep -c /migrate requests)"
    is 'true false' "$(k get job/mailing cronjob/billing -o jsonpath='{.items[*].spec.suspend}')"

    # A repeated command keeps what was written since.
    in_shop 'echo new >/data/text'
    k delete pvc cache
    prints 'the volume shop/data, from backup' restore b=10.8.0.98 c=10.8.0.99
    is new "$(in_shop 'cat /data/text')"
    prints 'The objects and the images are in .*-manual.backup' k cluster backup --now
    is 1 "$(grep -c 'persistentvolumeclaim/data backed up' printed)"
    reports 'persistentvolumeclaim/notes backed up'
    prints "$(grep -o 'rkube-[^/]*-manual.backup' printed)" k cluster backups
    reports '^shop +data '
    is 2 "$(ls store/bucket/site/images | wc -l)"
    rejects 'foreign has the backups of another cluster' k cluster backup "$PWD/foreign" --passphrase-file passphrase
    is 1 "$(ls foreign | wc -l)"
}

# The machine x is blank again.
adds_member() {
    become_laptop
    prints "x: backs up the cluster's objects and volumes" k cluster add x=10.8.0.120 --package package
}
