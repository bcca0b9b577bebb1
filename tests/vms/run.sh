#!/bin/bash
# run.sh play         a cluster on three emulated machines, set up as the manual says, until Ctrl-C
# run.sh ssh MACHINE  a shell on one of them
# run.sh test         the rest of the manual on them, and failures
# run.sh node [SETUP...]  node.sh on one machine, with these of its runtimes or with all
# VM_ACCEL=kvm is faster where the machine can do it.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
image=$root/target/vms/image
work=$root/target/vms/run
if [ "${1:?play, ssh, test or node}" = ssh ]; then
    exec nsenter --net --target "$(pgrep -of "pidfile $work/")" ssh -F "$work/ssh" "${@:2}"
fi
# The machines reach nothing but each other, and end with this process.
[ $$ = 1 ] || exec flock "$image" unshare --net --pid --fork --kill-child "$0" "$@"
. "$root/tests/vms/machines.sh"
rm -rf "$work"
mkdir -p "$work"
trap 'rm -f "$work"/*.disk' EXIT
trap 'exit 130' INT TERM

say() { printf '\n[%4d s] %s\n' $SECONDS "$*"; }

# Runs the lines of a page that begin with a machine's prompt, indented or not. TOKEN is the last token printed.
follow() {
    local line token
    while read -r line <&3; do
        say "$line"
        token=$(grep -os '[a-z0-9.]*:sha256:[0-9a-f]*' "$work/printed" | tail -1) || true
        line=${line//TOKEN/$token}
        on "${line%%\$*}" "set -o pipefail; export DEBIAN_FRONTEND=noninteractive; ${line#*\$ }" </dev/null | tee -a "$work/printed"
    done 3< <(grep '^ *[abc]\$ ' "$root/docs/$1.md")
}

# What rkube may change on a machine.
inventory() {
    on "$1" 'find /etc /opt /usr/local /var/lib -path /var/lib/systemd -prune -o -path /var/lib/dpkg -prune \
            -o -path /var/lib/apt -prune -o -print
        find /sys/fs/cgroup -type d -name "*rkube*"; ip -brief address; ip -4 route show table all; ip rule
        nft list ruleset; findmnt -rno TARGET | grep -v "^/run/credentials\|^/proc"; pgrep -l "rkube|shim|pause"; pgrep -xc containerd' |
        sort
}

containers() { on a "rkubectl get pods -l app=web -o jsonpath='{..containerStatuses[*].containerID}'"; }
all_ready() { on a 'rkubectl wait --for=condition=Ready node/a node/b node/c && rkubectl rollout status deploy/web --timeout=30s'; }
has_no_trouble() { on a '! rkube member list | grep Unreachable' && all_ready; }

say "booting"
skopeo copy -q "oci:$root/target/images/web_1" "docker-archive:$work/web.tar:web:1"
if [ "$1" = node ]; then
    wire a
    power_on a
    within 600 on a systemctl is-system-running --wait
    scp -F "$work/ssh" -q "$root"/target/{package,vms/extras}/*.deb "$work/web.tar" "$root"/tests/vms/node.sh a:
    on a "$(declare -f say within); SECONDS=$SECONDS work=/tmp; . ./node.sh ${*:2}"
    say "passed"
    exit
fi
wire a b c
for machine in a b c; do power_on $machine; done
for machine in a b c; do
    within 600 on $machine systemctl is-system-running --wait
    scp -F "$work/ssh" -q "$root"/target/package/*.deb "$work/web.tar" $machine:
    inventory $machine >"$work/$machine.before"
done
follow install
follow tutorial
follow high-availability
if [ "$1" = play ]; then
    say "ready: tests/vms/run.sh ssh a (or b, c); Ctrl-C ends the machines and forgets them"
    sleep infinity
fi
. "$root/tests/vms/trials.sh"
say "passed"
