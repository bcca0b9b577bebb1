# The tests that `run.sh node` runs in its VM. It runs the same pods in each setup: own-1, stock-1, own-2 and stock-2.
# "own" is a containerd that rkube manages, "stock" is the system's, and the number is the major version.
# The version 1 setups must come first, because version 2 replaces the installed package.

# is FOUND EXPECTED
is() { [ "$1" = "$2" ] || { echo "found '$1', expected '$2'" >&2; return 1; }; }
field() { rkubectl get pod "$1" -o "jsonpath={$2}"; }
# field_matches POD FIELD PATTERN
field_matches() { field "$1" "$2" | grep -- "$3"; }
# file_equals FILE TEXT
file_equals() { is "$(<"$1")" "$2"; }
cgroup_of() { find /sys/fs/cgroup -type d -name "*pod$(field "$1" .metadata.uid | tr - '?')*" | grep .; }

# container NAME FIELDS [SCRIPT]: prints a container that runs the script and exits on SIGTERM.
container() {
    echo "{name: $1, image: 'web:1', $2, command: [sh, -ec, \"trap 'exit 42' TERM; ${3:-:}; sleep 9999 & wait\"]}"
}

# pod NAME CONTAINER...
pod() {
    rkubectl apply -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  restartPolicy: Never
  securityContext: {runAsUser: 0}
  volumes: [{name: files, image: {reference: 'web:1'}}]
  containers: [$(printf %s, "${@:2}")]
END
}

ready() { rkubectl wait --for=condition=Ready "pod/$1" --timeout=3m; }

set_up() {
    local flags=
    if [[ $1 = *-2 && $(containerd --version) != *' 2.'* ]]; then dpkg --force-confold -i containerd.deb; fi
    # No registry is reachable, and any long-running image works as the sandbox image.
    cat >/etc/containerd/config.toml <<'END'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "docker.io/library/web:1"
  cni.bin_dir = "/usr/lib/cni"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
  runtime_type = "io.containerd.runc.v2"
  options.SystemdCgroup = true
[plugins."io.containerd.nri.v1.nri"]
  disable = false
END
    systemctl restart containerd
    [[ $1 = own-* ]] || flags=--container-runtime-endpoint=unix:///run/containerd/containerd.sock
    rkube install server $flags
    within 120 rkube image load web.tar
    rkubectl get node a -o 'jsonpath={..containerRuntimeVersion}' | grep "//${1#*-}\."
    pod limited "$(container c 'volumeMounts: [{name: files, mountPath: /files}], resources: {limits: {cpu: 900m, memory: 128Mi}}')"
    ready limited
    log "a pod runs on the pod network with an image volume"
    field_matches limited .status.podIP '^10\.42\.'
    rkubectl exec limited -- test -x /files/bin/web
}

nri() {
    log "the host's containerd keeps the host's NRI socket"
    is "$(ss -Hxlp src /var/run/nri/nri.sock | grep -o 'pid=[0-9]*')" "pid=$(systemctl show -P MainPID containerd)"
    [ "$1" != own-2 ] || test -S /var/lib/rkube/agent/containerd/nri/nri.sock
}

limits() {
    log "a pod's cgroup keeps its limits after systemctl daemon-reload"
    local cgroup
    cgroup=$(cgroup_of limited)
    systemctl daemon-reload
    grep 'populated 1' "$cgroup/cgroup.events"
    file_equals "$cgroup/memory.max" $((128 << 20))
    file_equals "$cgroup/cpu.max" '90000 100000'
    file_equals "$cgroup/cpu.weight" 36
    grep '^[0-9]' "$cgroup/pids.max"
}

usage() {
    log "usage and pressure are reported for node, pod and container"
    rkubectl get --raw /api/v1/nodes/a/proxy/metrics/cadvisor >cadvisor
    is "$(grep -c "^container_spec_memory_limit_bytes.*limited.* $((128 << 20))" cadvisor)" 2
    rkubectl get --raw /api/v1/nodes/a/proxy/stats/summary >summary
    is "$(grep -o '"workingSetBytes":[1-9]' summary | wc -l)" 3
    grep -q '"rxBytes"' summary
    # CPU, memory and I/O pressure for each of node, pod and container. With one CPU, all three have waited for it.
    is "$(grep -o '"psi"' summary | wc -l)" 9
    (($(grep -o '"some":{[^}]*"total":[1-9]' summary | wc -l) >= 3))
}

resize() {
    log "a memory limit is lowered only when usage is below the new limit"
    local cgroup less='{"memory": "32Mi"}'
    cgroup=$(cgroup_of limited)
    rkubectl exec limited -- dd if=/dev/zero of=/dev/shm/held bs=1M count=48
    rkubectl patch pod limited --subresource resize \
        -p '{"spec": {"containers": [{"name": "c", "resources": {"limits": '"$less"', "requests": '"$less"'}}]}}'
    within 60 field_matches limited .status.conditions 'cannot decrease memory limit'
    file_equals "$cgroup/memory.max" $((128 << 20))
    rkubectl exec limited -- rm /dev/shm/held
    within 120 file_equals "$cgroup/memory.max" $((32 << 20))
    is "$(rkubectl exec limited -- cat /sys/fs/cgroup/memory.max)" $((32 << 20))
}

nested() {
    log "a privileged container that moves to a child cgroup, as systemd and Docker do, supports exec, stop and removal"
    local cgroup
    pod nested "$(container c 'securityContext: {privileged: true}' \
        'cd /sys/fs/cgroup`cut -d: -f3 /proc/1/cgroup`; mkdir child; echo 1 >child/cgroup.procs; echo +memory >cgroup.subtree_control; echo moved')"
    ready nested
    within 60 eval 'rkubectl logs nested | grep moved'
    cgroup=$(cgroup_of nested)
    rkubectl exec nested -- cat /proc/self/cgroup | grep '/child$'
    # The deletion meets the timeout only if SIGTERM reaches the container.
    rkubectl delete pod nested --grace-period=600 --timeout=2m
    within 60 test ! -e "$cgroup"
    is "$(systemctl list-units --plain --no-legend --state=active "${cgroup##*/}" 2>&1)" ''
}

confined() { container "$1" "securityContext: {appArmorProfile: {$2}}" "cat /proc/self/attr/current; ${3:-:}"; }
has_logged() { is "$(rkubectl logs confined -c "$1" | xargs)" "$2"; }

apparmor() {
    log "AppArmor applies each container's profile, and a container whose profile is not loaded does not run"
    pod confined "$(confined default 'type: RuntimeDefault')" "$(confined none 'type: Unconfined')" \
        "$(confined local 'type: Localhost, localhostProfile: trial' 'touch /denied 2>&1 || :')" \
        "$(confined missing 'type: Localhost, localhostProfile: missing')"
    within 180 has_logged default 'cri-containerd.apparmor.d (enforce)'
    # The container inherits Debian's profile for runc, which restricts nothing.
    within 90 has_logged none 'runc (unconfined)'
    within 90 has_logged local 'trial (enforce) touch: /denied: Permission denied'
    within 90 field_matches confined '..waiting.message' 'profile not found missing'
}

signals() {
    log "the processes of a container without new privileges can signal each other"
    pod hardened "$(container c 'securityContext: {allowPrivilegeEscalation: false}' 'sleep 99 & kill $!; echo signalled')"
    within 180 eval 'rkubectl logs hardened | grep -x signalled'
    rkubectl exec hardened -- sh -c 'sleep 99 & kill $!'
}

uninstall() {
    log "uninstall removes all pod processes, cgroups and containers"
    rkube uninstall --delete-data
    is "$(pgrep -l 'shim|sleep|pause' 2>&1)" ''
    is "$(find /sys/fs/cgroup /etc/cni /run/systemd -name '*rkube*' 2>&1)" ''
    is "$(ctr --namespace k8s.io containers list --quiet 2>&1)" ''
}

prepare() {
    dpkg -i rkube_*.deb
    grep '^crun ' /sys/kernel/security/apparmor/profiles
    apparmor_parser --replace <<<'profile trial flags=(attach_disconnected) { file, signal, unix, deny /denied w, }'
}

set -euo pipefail
trap '[ $? = 0 ] || { rkubectl get events; journalctl -u rkube -n 30 --no-pager; }' EXIT
log "booted"
prepare
for setup in ${*:-own-1 stock-1 own-2 stock-2}; do
    log "$setup"
    for step in set_up nri limits usage resize nested apparmor signals uninstall; do $step "$setup"; done
done
