#!/bin/bash
# run.sh play             runs a cluster on three VMs, set up by the manual's commands, until Ctrl-C
# run.sh ssh MACHINE      opens a shell on one of the VMs
# run.sh test             also runs the rest of the manual's commands, and failure tests
# run.sh standby          runs only the tests of standby volumes
# run.sh disaster         runs only the backup of a site, and its recovery on new machines
# run.sh tutorial         runs the tutorial and the other `rkubectl cluster` commands
# run.sh maintenance      reboots the machines under requests, and recovers from the loss of two
# run.sh small            runs the tutorial's site with a build and a backup on one VM with 512 MB
# run.sh node [SETUP...]  runs node.sh on one VM with the given runtime setups (default: all)
# Set VM_ACCEL=kvm for faster runs on a host that supports KVM.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
image=$root/target/vms/image
work=$root/target/vms/run
static=$root/target/static/$(dpkg --print-architecture)
laptop=192.168.77.1
if [ "${1:?play, ssh, test, standby, disaster, tutorial, maintenance, small or node}" = ssh ]; then
    exec nsenter --net --target "$(pgrep -of "pidfile $work/")" ssh -F "$work/ssh" "${@:2}"
fi
# The VMs can reach only each other, and terminate with this process.
[ $$ = 1 ] || exec flock "$image" unshare --net --pid --fork --kill-child "$0" "$@"
. "$root/tests/vms/machines.sh"
. "$root/tests/vms/data.sh"
rm -rf "$work"
mkdir -p "$work"
trap 'rm -f "$work"/*.disk' EXIT
trap 'exit 130' INT TERM

log() { printf '\n[%4d s] %s\n' $SECONDS "$*"; }

# Runs the lines of a manual page that begin with a VM's prompt, indented or not. TOKEN stands for the last token printed.
# A second argument selects a part of the page, as an address of sed.
run_page() {
    local line token
    while read -r line <&3; do
        log "$line"
        token=$(grep -os '[a-z0-9.]*:sha256:[0-9a-f]*' "$work/printed" | tail -1) || true
        line=${line//TOKEN/$token}
        line=${line//https:\/\/HOST\/BUCKET\/PREFIX/http://192.168.77.1:9000/bucket/site}
        on "${line%%\$*}" "set -o pipefail; export DEBIAN_FRONTEND=noninteractive ${credentials:-}; ${line#*\$ }" </dev/null | tee -a "$work/printed"
    done 3< <(sed -n "${2:-}p" "$root/docs/$1.md" | grep '^ *[abc]\$ ')
}

# run_sections PAGE HEADING...: runs the text below each heading, without its subsections.
run_sections() {
    local heading
    for heading in "${@:2}"; do
        grep -q "^#* $heading\$" "$root/docs/$1.md"
        run_page "$1" "/^#* $heading\$/,/^#/"
    done
}

# run_on_laptop PAGE ADDRESS: runs the lines of a part of a page that begin with the laptop's prompt, in this namespace.
run_on_laptop() {
    local line
    while read -r line <&3; do
        log "$line"
        line=${line//https:\/\/HOST\/BUCKET\/PREFIX/http://$laptop:9000/bucket/site}
        line=${line//https:\/\/ntfy.sh\/TOPIC/http://$laptop:8090/alerts}
        line=${line//accept-terms=true/accept-terms=true --from-literal=directory=https://$laptop:14000/dir --from-file=ca=$work/ca.pem}
        eval "${line#*\$ }" </dev/null >"$work/printed" || { cat "$work/printed"; return 1; }
        cat "$work/printed"
    done 3< <(sed -n "$2p" "$root/docs/$1.md" | grep '^ *laptop\$ ')
}

# become_laptop SSH_CONFIG: gives this shell the packaged rkubectl, a kubeconfig of its own, and that file for `ssh`.
become_laptop() {
    mkdir -p "$work/bin" "$work/home"
    printf '#!/bin/sh\nexec %s -F %s "$@"\n' "$(command -v ssh)" "$1" >"$work/bin/ssh"
    chmod +x "$work/bin/ssh"
    export no_proxy='*' NO_PROXY='*' HOME=$work/home KUBECONFIG= PATH=$work/bin:$static:$PATH
}

# Lists the host state that rkube may change.
inventory() {
    on "$1" 'find /etc /opt /usr/local /var/lib -path /var/lib/systemd -prune -o -path /var/lib/dpkg -prune \
            -o -path /var/lib/apt -prune -o -print
        find /sys/fs/cgroup -type d -name "*rkube*"; ip -brief address; ip -4 route show table all; ip rule
        nft list ruleset; findmnt -rno TARGET | grep -v "^/run/credentials\|^/proc"; pgrep -l "rkube|shim|pause"; pgrep -xc containerd' |
        sort
}

containers() { on a "rkubectl get pods -l app=web -o jsonpath='{..containerStatuses[*].containerID}'"; }
all_ready() { on a 'rkubectl wait --for=condition=Ready node/a node/b node/c && rkubectl rollout status deploy/web --timeout=30s'; }
is_healthy() { on a '! rkube member list | grep Unreachable' && all_ready; }

log "booting"
skopeo copy -q "oci:$root/target/images/web_1" "docker-archive:$work/web.tar:web:1"
if [ "$1" = node ]; then
    wire a
    power_on a
    within 600 on a systemctl is-system-running --wait
    scp -F "$work/ssh" -q "$root"/target/{package,vms/extras}/*.deb "$work/web.tar" "$root"/tests/vms/node.sh a:
    on a "$(declare -f log within); SECONDS=$SECONDS work=/tmp; . ./node.sh ${*:2}"
    log "passed"
    exit
fi
if [ "$1" = small ]; then
    wire a
    memory_mib=512 power_on a
    within 600 on a systemctl is-system-running --wait
    . "$root/tests/vms/small.sh"
    log "passed"
    exit
fi
boot_all() {
    for machine in a b c; do power_on $machine; done
    for machine in a b c; do
        within 600 on $machine systemctl is-system-running --wait
        scp -F "$work/ssh" -q "$root"/target/package/*.deb "$work/web.tar" $machine:
        inventory $machine >"$work/$machine.before"
    done
}
wire a b c
boot_all
if [[ $1 = tutorial || $1 = maintenance ]]; then
    . "$root/tests/vms/$1.sh"
    log "passed"
    exit
fi
run_page install
run_sections machines 'Add a member by hand'
run_page high-availability
if [ "$1" = play ]; then
    log "ready: tests/vms/run.sh ssh a (or b, c); Ctrl-C stops and deletes the VMs"
    sleep infinity
fi
case $1 in
standby) . "$root/tests/vms/standby.sh" ;;
disaster)
    run_sections backup 'Enable backups by hand'
    . "$root/tests/vms/disaster.sh"
    ;;
*) . "$root/tests/vms/trials.sh" ;;
esac
log "passed"
