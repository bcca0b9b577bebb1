# The steps of reboots.rs, which use the functions of volume_backups.sh and ssh.sh.

serve_rebootable() {
    mount -t tmpfs programs /usr/local/bin
    printf '#!/bin/sh\n[ "$1" != reboot ] || { sleep 1; sync; touch %s; } >/dev/null 2>&1 &\n' "$PWD/reboot-$1" >/usr/local/bin/systemctl
    chmod +x /usr/local/bin/systemctl
    serve_running_machine "$1"
}

renew_boot_id() {
    cat /proc/sys/kernel/random/uuid >/run/boot_id
    mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
}

# deploy NAME VOLUME: one replica, which has the volume at /data.
deploy() {
    echo "{apiVersion: apps/v1, kind: Deployment, metadata: {name: $1}, spec: {selector: {matchLabels: {app: $1}},
      template: {metadata: {labels: {app: $1}}, spec: {terminationGracePeriodSeconds: 1, volumes: [{name: data, $2}],
        containers: [{name: c, image: 'registry.rkube.local/web:1', volumeMounts: [{name: data, mountPath: /data}]}]}}}}" | k create -f -
    retry "k rollout status deploy/$1 --timeout=10s"
    k exec "deploy/$1" -- sh -c "echo $1 >/data/text; sync"
}

# The client, on a, logs the time of each acknowledged commit.
start_database() {
    load_database_image a b c
    claim pg standby 300Mi
    container='name: c, image: "registry.rkube.local/database:1",
        env: [{name: PGUSER, value: postgres}, {name: PGPASSWORD, value: secret}, {name: PGCONNECT_TIMEOUT, value: "2"}]'
    client='until psql -h pg -qc "create table acks(id bigint default extract(epoch from clock_timestamp()) * 1000)"; do sleep 1; done
        while sleep 0.1; do psql -h pg -Atqc "insert into acks default values returning id"; done'
    k create service clusterip pg --tcp=5432
    k create -f - <<END
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: pg}, spec: {selector: {matchLabels: {app: pg}}, template: {
  metadata: {labels: {app: pg}}, spec: {securityContext: {runAsUser: 999}, volumes: [{name: data, persistentVolumeClaim: {claimName: pg}}],
    containers: [{$container, volumeMounts: [{name: data, mountPath: /data}]}]}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: client}, spec: {nodeName: a,
  containers: [{$container, command: [sh, -c, $(echo "exec 2>/dev/null; $client" | jq -Rs .)]}]}}
END
    retry 'k logs client | grep .'
}

has_all_commits() {
    retry "[ \$(k logs client --tail=1) -gt $(date +%s%3N) ]"
    k logs client >acknowledged
    k exec client -- psql -h pg -Atc 'select id from acks order by id' >present
    is '' "$(comm -23 acknowledged present)"
    pauses=$(awk 'NR > 1 { print ($1 - last) / 1000 } { last = $1 }' acknowledged | sort -rn | head -3 | xargs)
    echo "note: the longest pauses of PostgreSQL, in s: $pauses" >&2
}

# All services start on b.
start_site() {
    k cordon a c
    start_database
    claim orders standby 20Mi
    claim notes local 20Mi
    deploy shop 'persistentVolumeClaim: {claimName: orders}'
    deploy wiki 'persistentVolumeClaim: {claimName: notes}'
    deploy cache 'emptyDir: {}'
    k uncordon a c
    for one in orders pg; do retry "volume list | grep -E '^$one .* [ac], [0-9]+s old'"; done
}

stops_at_a_failure() {
    become_laptop
    k cluster kubeconfig a
    rejects 'no machine d, but a, b, c' k cluster reboot d
    rejects 'confirm with --yes' k cluster reboot b c
    grep 'default/shop-.* pauses' printed
    grep 'default/wiki-.* is down, because its volume notes has no current standby copy' printed
    grep 'default/cache-.* is down, because it has one replica' printed
    rejects 'The reboot has stopped at' k cluster reboot b c --yes --run 'false'
    prints 'Nothing is silenced' k notify silence
}

continue_in_background() {
    { k cluster reboot --yes --run "echo updated >>$PWD/updates" && echo 0 >status || echo 1 >status; } >reboot.log 2>&1 &
}

is_whole() {
    cat reboot.log
    is '0 2' "$(cat status) $(wc -l <updates)"
    for service in shop wiki cache; do
        is $service "$(k exec deploy/$service -- cat /data/text)"
    done
    is '' "$(k get nodes -o jsonpath='{..unschedulable}')"
    prints 'Nothing is silenced' k notify silence
}
