#!/bin/bash
# Runs in the virtual machine: checks the OOM scores of a node, then lets a BestEffort pod exhaust the machine's
# memory. The kernel must kill that pod, and neither rkube, containerd nor a Guaranteed pod.
set -euo pipefail
# For minutes before it kills, the kernel drops the programs' pages and reads them again.
install -D -t /data/bin target/anywhere/bin/rkube*
export PATH=/data/bin:$PATH RKUBE_DATA_DIR=/data/rkube KUBECONFIG=/data/rkube/admin.kubeconfig
trap '[ $? = 0 ] || { tail -n 30 /data/log; rkubectl get events; }' EXIT

expect() { [ "$2" = "$3" ] || { echo "FAILED $1: found '$2', expected '$3'" >&2; return 1; }; }
retry() { for _ in $(seq 120); do "$@" >/dev/null 2>&1 && return; sleep 2; done; "$@"; }
score() { cat "/proc/$(pgrep -o "$@")/oom_score_adj"; }
# pod NAME RESOURCES COMMAND
pod() {
    rkubectl apply -f - <<END
{apiVersion: v1, kind: Pod, metadata: {name: $1}, spec: {restartPolicy: Never,
  containers: [{name: c, image: 'web:1', imagePullPolicy: Never, resources: $2, command: $3}]}}
END
}

modprobe dummy numdummies=1
ip address add 10.9.0.1/24 dev dummy0
ip link set dummy0 up
# Without a memory threshold, the kernel acts and not the kubelet.
rkube server --node-name=vm --node-ip=10.9.0.1 --advertise-address=10.9.0.1 \
    '--eviction-hard=nodefs.available<1Mi' >/data/log 2>&1 &
retry rkubectl wait --for=condition=Ready node/vm
retry rkube image load target/anywhere/web.tar
pod guaranteed '{limits: {cpu: 500m, memory: 64Mi}}' '[sleep, "1001"]'
pod best-effort '{}' '[sleep, "1002"]'
rkubectl wait --for=condition=Ready pod --all --timeout=5m

expect rkube "$(score -x rkube)" -999
expect containerd "$(score -x containerd)" -999
expect 'the Guaranteed pod' "$(score -f '^sleep 1001')" -997
expect 'the BestEffort pod' "$(score -f '^sleep 1002')" 1000

processes() { pgrep -ox rkube && pgrep -ox containerd && pgrep -f '^sleep 1001'; }
before=$(processes)
pod hog '{}' "[awk, 'BEGIN { s = sprintf(\"%1000000s\", \"\"); for (i = 0; ; i++) a[i] = s i }']"
retry rkubectl wait --for=jsonpath={.status.phase}=Failed pod/hog
retry rkubectl wait '--for=jsonpath={.status.containerStatuses[0].state.terminated.reason}=OOMKilled' pod/hog
expect 'the protected processes' "$(processes)" "$before"
echo 'ok: the OOM killer spared rkube, containerd and the Guaranteed pod'
