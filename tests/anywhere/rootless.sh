#!/bin/bash
# Tests `rkube doctor` and `rkube up` with real containers as a user other than root. With VM_INIT=systemd, the user's
# systemd instance delegates the cgroup; otherwise this script does.
# The user's runtime directory has to be mounted before this script leaves the host's mount namespace.
[ "${VM_INIT:-}" != systemd ] || systemctl start "user@$(id -u nobody).service"
. "$(dirname "$0")/common.sh"
data=$work/home/.local/share/rkube
show_logs() { show_events; grep -E "WARN|ERROR" "$data"/logs/*; }

touch subids
for file in /etc/subuid /etc/subgid; do mount --bind subids $file; done
mount --mkdir -t tmpfs own /dev/net
mount --mkdir -t tmpfs own /var/lib/rkube -o mode=0700
output=$(admin up 2>&1) && fail 'rkube up started without its prerequisites'
for cause in /dev/net/tun /etc/subuid 'error    cgroups' 'rkube up --simulate'; do
    expect "the error names $cause" "$output" "*$cause*"
done
admin doctor >/dev/null 2>&1 && fail 'rkube doctor found no error'

echo nobody:1000000:65536 >subids
mknod -m 666 /dev/net/tun c 10 200
serve_outside 127.0.0.53
mount --bind resolv.conf /etc/resolv.conf
if [ "${VM_INIT:-}" = systemd ]; then
    delegated=("${as_user[@]}" XDG_RUNTIME_DIR="/run/user/$(id -u nobody)")
else
    cgroups=()
    for hierarchy in $(findmnt --noheadings --list --types cgroup,cgroup2 --output TARGET); do
        cgroups+=("$hierarchy/rkube-${work##*/}")
        mkdir "${cgroups[-1]}"
        for file in "$hierarchy"/cpuset.{cpus,mems}; do [ ! -e "$file" ] || cp "$file" "${cgroups[-1]}"; done
        chown -R nobody "${cgroups[-1]}"
    done
    [ ! -e /sys/fs/cgroup/cgroup.controllers ] || echo +cpu +memory +pids >/sys/fs/cgroup/cgroup.subtree_control
    clean_up() { admin cleanup &>/dev/null; retry find "${cgroups[@]}" -type d -delete; }
    delegated=(sh -ec 'for dir in $0; do echo $$ >$dir/cgroup.procs; done; exec "$@"' "${cgroups[*]}" "${as_user[@]}")
fi
expect 'rkube doctor' "$("${delegated[@]}" rkube doctor)" '*ok       cgroups *delegated*Errors: 0*'

"${delegated[@]}" rkube up --nodes 2 >up.log 2>&1 &
up=$!
await_ready $up
check_cluster http://localhost:8080
expect 'the note on port 80' "$(cat up.log)" '*http://localhost:8080/ forwards to*only root may listen on port 80*'
expect "the owner of a pod's process" "$(ps -o uid= -p "$(pgrep -f '^sleep 3600')" | xargs)" 1001233
expect "the host's network" "$(ip -brief link | cut -d' ' -f1 | xargs) $(nft list ruleset)" 'lo lan '
expect "the host's listeners" "$(ss -Hltn '( not src 127.0.0.0/8 and not src [::1] )' | awk '{print $4}')" '[*]:8000'
kubectl exec client -- timeout 5 wget -qO- http://10.0.2.2:8000 2>/dev/null && fail "a pod reached the host's loopback address"

processes() { ps -e -o stat=,comm= | grep -E '^[^Z].* (rkube|containerd|slirp4netns|sleep)'; }
expect 'the processes' "$(processes)" '*rkube*slirp4netns*containerd*sleep*'
admin cleanup --delete-data
wait $up
expect 'the data directory after the cleanup' "$(ls -A "${data%/*}")" ''
expect 'the processes after the cleanup' "$(processes || :)" ''
