# Reboots all machines under requests. Then two are lost, and the site continues on the third. Sourced by run.sh. The
# machines have no rkube yet.

. "$root/tests/vms/laptop.sh"
for machine in a b c; do use_laptop $machine; done
cp ssh ssh_config
skopeo copy -q --dest-tls-verify=false "oci:$root/target/images/database_1" docker://$laptop:5000/library/database
run_on_laptop tutorial '/laptop. rkubectl cluster create/,/accept-terms/'
rkubectl notify add phone http://$laptop:8090/alerts --format ntfy --errors-only

# Under requests, an emulated machine needs ten minutes to pull this image, which is longer than a reboot waits.
log "all machines pull the image of the database"
rkubectl create -f - <<'END'
{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: pull}, spec: {selector: {matchLabels: {app: pull}}, template: {
 metadata: {labels: {app: pull}},
 spec: {terminationGracePeriodSeconds: 1, containers: [{name: pull, image: database, command: [sleep, infinity]}]}}}}
END
rkubectl rollout status daemonset/pull --timeout=10m
rkubectl delete daemonset/pull --cascade=foreground

log "a replicated site, and PostgreSQL on a volume with a standby copy"
cat >compose.yaml <<'END'
name: shop
services:
  web:
    image: busybox
    restart: always
    deploy: {replicas: 2}
    healthcheck: {test: [CMD, wget, -qO-, "http://localhost:8080/"], interval: 10s, timeout: 20s}
    x-rkube: {domains: [shop.example.com], port: 8080}
  db:
    image: database
    restart: always
    hostname: db-0
    entrypoint: [sh, -c, 'chown 999 /data && exec start-stop-daemon -S -c postgres -x /bin/database']
    stop_signal: SIGINT
    environment: {PGUSER: postgres, PGPASSWORD: secret, PGHOST: /tmp}
    ports: ["5432:5432"]
    volumes: [data:/data]
volumes:
  data:
    x-rkube: {class: standby, size: 300Mi}
    labels: {rkube.dev/backup: none}
END
rkubectl compose up --wait

project=shop connect_seconds=5 sql_seconds=30
# Both clients try the next machine if they cannot connect, as those of a name with three addresses do.
addresses=$(address a),$(address b),$(address c)
visit() { command curl -fsS --cacert root.pem --resolve "shop.example.com:443:$addresses" --connect-timeout 20 -m 60 https://shop.example.com/; }
boot_ids() { for machine in a b c; do on $machine cat /proc/sys/kernel/random/boot_id; done | sort; }
alerts() { jq -r 'select(.path == "/alerts") | .body' requests; }
has_all_commits() {
    sql 'select id from acks order by id' >present
    ! comm -23 acknowledged present | grep .
}

within 600 visit
within 600 sql 'create table acks(id bigint primary key)'
within 600 has_copy_after 0
within 600 eval 'rkubectl notify list | grep -E "^phone .* 0 +Ok"'

log "all machines reboot"
touch acknowledged
commit_times 1 &
clients=$!
while sleep 1; do visit >>visited 2>>failed || date >>failed; done &
clients+=" $!"
boot_ids >boot_ids
alerts >alerts
rkubectl cluster reboot --yes --run 'touch /updated'
within 120 has_committed_after "$(now_ms)"
kill $clients
echo "$(wc -l <visited) requests, $(wc -l <acknowledged) commits"
echo "the longest pauses of the commits, in s: $(awk 'NR > 1 { print ($1 - last) / 1000 } { last = $1 }' acknowledged | sort -rn | head -4 | xargs)"
diff /dev/null failed
has_all_commits
[ -z "$(boot_ids | comm -12 - boot_ids)" ]
for machine in a b c; do on $machine test -e /updated; done
alerts | diff alerts -

within 300 has_copy_after "$(now_ms)"
survivor=$(standby_status .node)
log "only $survivor remains, which has the standby copy"
for machine in $(echo a b c | tr -d "$survivor"); do power_off "$machine"; done
addresses=$(address "$survivor")
within 300 eval 'rkubectl why -A | grep "rkubectl cluster recover"'
rkubectl cluster recover "$survivor" --yes
[ "$(rkubectl get nodes -o name)" = "node/$survivor" ]
within 120 visit
within 120 has_all_commits
