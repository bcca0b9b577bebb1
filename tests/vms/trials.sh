# The tests that `run.sh test` runs once the cluster is up.

log "a container that exceeds its memory limit is OOMKilled under cgroup v2"
on a rkubectl apply -f - <<'END'
apiVersion: v1
kind: Pod
metadata: {name: greedy}
spec:
  restartPolicy: Never
  containers:
    - {name: c, image: "web:1", command: [sh, -c, "sleep 5; exec tail /dev/zero"], resources: {limits: {memory: 32Mi}}}
END
within 180 on a 'rkubectl get pod greedy | grep OOMKilled'

log "a setting that prevents the service from starting is reported immediately"
on c '! rkube install server --bind-address 192.168.77.99 2>said && grep 192.168.77.99:6443 said'
on c 'rkube install server --bind-address 0.0.0.0'

before=$(containers)
run_page upgrade
within 180 is_healthy
[ -n "$before" ]
[ "$(containers)" = "$before" ]

log "the leader loses power under requests"
on a "rkubectl create ingress web --default-backend=web:8000 && rkubectl scale deploy/web --replicas=3"
leader=$(on a rkube member list | awk '$3 == "leader" { print $2 }')
survivor=$(tr abc bca <<<"$leader")
# An emulated machine needs seconds of CPU for ssh and rkubectl, which the requests would lack. So rkubectl runs here.
on a cat admin.yaml >"$work/admin.yaml"
pods_on() {
    no_proxy='*' "$static/rkubectl" --kubeconfig "$work/admin.yaml" --server "https://$(address "$survivor"):6443" \
        get pods -l app=web --field-selector "spec.nodeName$1" --request-timeout=10s
}
has_replica() { pods_on "=$leader" | grep ' 1/1 *Running'; }
is_replaced() { [ "$(pods_on "!=$leader" | grep -c ' 1/1 *Running')" = 3 ]; }
within 120 has_replica
within 60 curl -sf --noproxy '*' "http://$(address "$survivor")/"
# requests PORT TIMEOUT: prints the start time of each request that fails.
requests() {
    while sleep 0.5; do
        { start=$EPOCHREALTIME; curl -sf --noproxy '*' -m "$2" -o /dev/null "http://$(address "$survivor"):$1/" || echo "$start"; } &
    done
}
requests 8000 1 >"$work/service" &
clients=$!
requests 80 10 >"$work/ingress" &
clients+=" $!"
failure=$EPOCHREALTIME
power_off "$leader"
within 300 is_replaced
replaced=$EPOCHREALTIME
kill $clients
awk -v failure="$failure" -v replaced="$replaced" '
    FILENAME ~ /service$/ && $1 - failure > last { last = $1 - failure }
    FILENAME ~ /ingress$/ && $1 > failure { failed++ }
    END {
        printf "Service failed for %.1f s; %d requests through the Ingress failed; replicas ready after %.0f s\n", last, failed, replaced - failure
        exit failed > 0
    }' "$work/service" "$work/ingress"
power_on "$leader"
within 600 is_healthy
on a "rkubectl delete ingress web && rkubectl scale deploy/web --replicas=4"

log "a is partitioned, then b loses power: the others accept writes, and no write is lost"
cable a down
within 120 on b 'rkubectl annotate --overwrite namespace default without-a=written'
cable a up
within 180 is_healthy
power_off b
within 120 on a 'rkubectl annotate --overwrite namespace default without-b=written'
power_on b
within 600 on b '[ $(rkubectl --server https://b:6443 get namespace default -o yaml | grep -c written) = 2 ]'
within 300 is_healthy

. "$root/tests/vms/standby.sh"

run_sections backup 'Enable backups by hand' 'Back up the objects now' 'Restore the objects'
within 300 is_healthy

. "$root/tests/vms/disaster.sh"

run_sections machines 'Remove a machine by hand'
run_page uninstall
for machine in a b c; do
    log "$machine is back in its original state"
    inventory $machine | diff "$work/$machine.before" -
done

log "install from the tarball, and join a node with the command that the server prints"
for machine in a b; do on $machine 'tar -xz --strip-components=1' <"$(ls "$root"/target/package/*.tar.gz)"; done
join_command=$(on a bin/rkube install server | grep -o 'rkube install agent.*')
on b "bin/$join_command"
within 120 on a rkube image load --nodes b web.tar
on a rkubectl apply -f - <<'END'
apiVersion: v1
kind: Pod
metadata: {name: polite}
spec:
  nodeName: b
  containers:
    - {name: c, image: "web:1", command: [sh, -c, "trap 'sleep 3; exit 42' TERM; while sleep 1; do :; done"]}
END
on a rkubectl wait --for=condition=Ready pod/polite --timeout=3m

log "a host shutdown terminates pods gracefully"
on b systemd-run --on-active=1 --timer-property=AccuracySec=1 systemctl poweroff
within 240 on a "rkubectl get pod polite -o jsonpath='{.status.reason} {..terminated.exitCode}' | grep 'Terminated 42'"
