# Runs the tutorial's site on the one machine a, which has 512 MB, with HTTPS, a build, a backup and stalled clients.
# Sourced by run.sh.

. "$root/tests/vms/laptop.sh"
use_laptop a
cp ssh ssh_config
oom_kills() { on a "awk '/^oom_kill / {print \$2}' /proc/vmstat"; }
site() { rkubectl get pods -n counter -o jsonpath='{..containerStatuses[*].containerID}'; }
has_small_proxy() { on a "awk '/^RssAnon/ {print; exit \$2 > 25000}' /proc/\$(pgrep -xo rkube-proxy)/status"; }
assert_undisturbed() {
    [ "$(site)" = "$before" ]
    curl -fsS "https://$DOMAIN/"
    rkubectl get events -A >said
    ! grep -E 'Evicted|EvictionThresholdMet' said || return 1
    on a 'free -m'
}

# assert_build_fails MESSAGE INSTRUCTION...
assert_build_fails() {
    printf '%s\n' "${@:2}" >Dockerfile
    ! rkubectl build . >said 2>&1 && grep "$1" said || { cat said; return 1; }
}

log "the site runs with HTTPS"
rkubectl cluster create a
cd checkout
# A standby copy needs a second machine.
sed -i 's/class: standby/class: local/' manifests/counter/compose.yaml
run_on_laptop tutorial '/^## Publish a site/,/^## Enable backups/'
grep 'Hello, visitor 1' "$work/printed"

log "the site is replaced by a build of its own"
printf '%s\n' 'FROM busybox' 'USER root' 'RUN dd if=/dev/urandom of=/www/built bs=32M count=1' >Dockerfile
sed -i 's/image: busybox/build: ./' compose.yaml
rkubectl compose up --wait --build
before=$(site)

log "the cluster and the volume are backed up"
run_on_laptop tutorial '/^## Enable backups/,/^2\. /'
within 120 rkubectl volume backup -n counter data
assert_undisturbed
[ "$(oom_kills)" = 0 ]

log "500 downloads stall"
exec {downloads}< <(exec python3 "$root/tests/vms/stalled.py" "$(address a)" "$DOMAIN" /built 500)
clients=$!
read -r <&$downloads
on a "ss -Htn state established 'sport = :443' | wc -l; grep ^TCP /proc/net/sockstat"
assert_undisturbed
[ "$(oom_kills)" = 0 ]
kill $clients
within 120 has_small_proxy

log "a build that needs more than the machine can spare fails alone"
assert_build_fails 'ran out of memory' 'FROM busybox' 'RUN dd if=/dev/zero of=/dev/null bs=400M count=1'
assert_undisturbed

log "two stages that fit only one at a time fail"
hold='RUN dd if=/dev/zero bs=150M count=1 | sleep'
assert_build_fails 'ran out of memory' 'FROM busybox AS first' "$hold 300" 'FROM busybox' "$hold 301" 'COPY --from=first /bin /first'
assert_undisturbed
