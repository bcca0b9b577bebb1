# Cuts the power of the machines that have the copies of a PostgreSQL database. Sourced by run.sh and trials.sh.

log "PostgreSQL runs on a volume with a standby copy"
skopeo copy -q "oci:$root/target/images/database_1" "docker-archive:$work/database.tar:database:1"
scp -F "$work/ssh" -q "$work/database.tar" a:
on a 'rkube image load database.tar && rm database.tar && rkubectl create -f -' <<'END'
{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: fast}, provisioner: local.rkube.io,
 parameters: {standby: "true", interval: 15s, maxDataLoss: 30m}, volumeBindingMode: WaitForFirstConsumer}
END
on a 'cat >bank.yaml; rkubectl compose -f bank.yaml up -d' <<'END'
name: bank
services:
  db:
    image: database:1
    restart: always
    hostname: db-0
    entrypoint: [sh, -c, 'chown 999 /data && exec start-stop-daemon -S -c postgres -x /bin/database']
    environment: {PGUSER: postgres, PGPASSWORD: secret, PGHOST: /tmp}
    ports: ["5432:5432"]
    volumes: [data:/data]
volumes:
  data:
    x-rkube: {class: fast, size: 300Mi}
END

# The clients use a machine that has no copy.
connect_via() { via=$1 addresses=$(address "$1"); }
project=bank connect_seconds=10 sql_seconds=20
connect_via a

# Records acknowledged commits, until some of them are in the standby copy.
start_client() {
    within 400 has_copy_after 0
    primary=$(standby_status .primary) standby=$(standby_status .node)
    connect_via "$(tr -d "$primary$standby" <<<abc)"
    echo 0 >"$work/acknowledged"
    commit_times 0.5 &
    client=$!
    within 120 has_committed_after 0
    within 200 has_copy_after $(($(now_ms) + 5000))
}

# check_survivors FAILURE_TIME: the guests' clocks follow the host's to a second or two.
check_survivors() {
    within 900 has_committed_after $(($1 + 20000))
    echo "queries succeed $((($(awk "\$1 > $1 { print; exit }" "$work/acknowledged") - $1) / 1000)) s after the failure"
    kill $client
    copied=$(copied_ms .failover.copiedAt)
    sql 'select id from acks order by id' >"$work/present"
    tail -n +2 "$work/acknowledged" | comm -23 - "$work/present" >"$work/lost"
    echo "$(wc -l <"$work/lost") of $(wc -l <"$work/acknowledged") commits are lost"
    [ -z "$(awk "NR > 1 && \$1 < $copied - 2000" "$work/lost")" ]
    [ -z "$(awk "\$1 > $(head -n 1 "$work/lost" | grep . || echo "$1") && \$1 < $1" "$work/present")" ]
    on $via 'rkubectl compose -p bank exec -T db pg_amcheck --install-missing --heapallindexed postgres'
}

within 600 sql 'create table acks(id bigint primary key)'
start_client
log "the primary, $primary, loses power"
failure=$(now_ms)
power_off "$primary"
check_survivors "$failure"
power_on "$primary"
within 600 is_healthy
within 120 standby_status '.diverged[0]'

start_client
log "the primary and the standby lose power together, and only the standby, $standby, returns"
acknowledged_copy=$(copied_ms .copiedAt) failure=$(now_ms)
power_off "$primary"
power_off "$standby"
within 60 eval "! ip link show cable-$standby | grep LOWER_UP"
power_on "$standby"
check_survivors "$failure"
[ "$copied" -ge "$acknowledged_copy" ]
power_on "$primary"
within 600 is_healthy
on a 'rkubectl compose -p bank down --volumes && rkubectl delete storageclass fast'
for machine in a b c; do within 200 on $machine '! losetup --list | grep image'; done
# Later backups would contain it.
within 120 on a rkube image remove database:1
