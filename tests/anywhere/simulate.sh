#!/bin/bash
# Tests `rkube up --simulate` as a user other than root, who has neither cgroups nor a container runtime.
. "$(dirname "$0")/common.sh"
data=$work/home/.local/share/rkube
show_logs() { show_events; grep -E "WARN|ERROR" "$data"/logs/*; }
mount --mkdir -t tmpfs own /var/lib/rkube -o mode=0700

"${as_user[@]}" rkube up --simulate --nodes 2 --node-monitor-grace-period 15 --default-toleration-seconds 300 >up.log 2>&1 &
up=$!
await_ready $up
kubectl apply -f shop.yaml
kubectl wait --for=condition=Complete job/orders --timeout=1m
kubectl rollout status statefulset/db --timeout=1m
kubectl rollout status deploy/shop --timeout=1m
expect 'logs' "$(kubectl logs db-0 2>&1)" '*the node is simulated*'
kubectl run host --image=any --port=80 --expose --overrides='{"spec": {"hostNetwork": true}}'
kubectl wait --for=jsonpath={.subsets[0].addresses[0].ip} endpoints/host --timeout=1m
expect 'the listeners' "$(ss -Hltn | grep -v -e 127.0.0.1: -e %lo: || :)" ''

# A second cluster runs beside the first. The flags after -- belong to the command.
second=(up --simulate --data-dir "$work/home/second" --secure-port 0 --)
expect 'the output of a command' "$(admin "${second[@]}" rkubectl get nodes,deploy -o name)" node/node-1
code=0
admin "${second[@]}" sh -c 'exit 7' --config none || code=$?
expect 'the exit code of a command' $code 7
output=$(admin up --simulate --data-dir "$work/home/second" 2>&1) && fail 'two clusters use one port'
expect 'the error for a busy port' "$output" '*TCP 6443 is in use by rkube*--secure-port'
output=$(rkube up --data-dir "$work/home/second" --secure-port 0 2>&1) && fail 'real nodes joined a simulated cluster'
expect 'the error for a change of mode' "$output" '*holds a cluster with simulated nodes*'
expect "root's cleanup beside a user's cluster" "$(rkube cleanup --cgroup-root "/${work##*/}")" 'nothing to clean up*'

node=$(kubectl get pod db-0 -o 'jsonpath={.spec.nodeName}')
before=$(kubectl get pod db-0 -o 'jsonpath={.status.podIP}')
admin node kill "$node"
kubectl wait --for=condition=Ready=false pod/db-0 --timeout=2m
admin node start "$node"
kubectl wait --for=condition=Ready "node/$node" pod/db-0 --timeout=1m
expect "a pod's address after its node's failure" "$(kubectl get pod db-0 -o 'jsonpath={.status.podIP}')" "$before"
kubectl create deployment more --image=any --replicas=10
kubectl rollout status deploy/more --timeout=1m
addresses=$(kubectl get pods -o 'jsonpath={range .items[*]}{.status.podIP}{"\n"}{end}')
expect 'duplicate pod addresses' "$(sort <<<"$addresses" | uniq -d)" ''

admin cleanup --delete-data
wait $up
expect 'the data directory after the cleanup' "$(ls -A "${data%/*}")" ''
