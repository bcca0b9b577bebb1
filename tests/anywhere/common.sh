# The set-up and the checks that the tests of this directory share. Each test runs as root after prepare.sh, in its own
# namespaces. Their network is a host at 10.9.0.1 without a route out.
set -euo pipefail
if [ -z "${ISOLATED:-}" ]; then
    # systemd cannot manage the processes of another PID namespace.
    [ "${VM_INIT:-}" = systemd ] || pid='--pid --fork --kill-child --mount-proc'
    ISOLATED=1 exec unshare --net --mount ${pid:-} "$0" "$@"
fi
# The limit for each condition in seconds, which suffices in an emulated VM.
TIMEOUT=${TIMEOUT:-300}
repository=$(cd "$(dirname "$0")/../.." && pwd)
work=$(mktemp -d)
chmod 755 "$work"
cd "$work"
# Another user may be unable to enter the checkout.
cp -r "$repository/target/anywhere/bin" "$repository/target/anywhere/web.tar" "$repository/manifests/shop.yaml" .
chmod -R a+rX .
export PATH=$work/bin:$PATH
unset KUBECONFIG
ip link set lo up
ip link add lan type bridge
ip address add 10.9.0.1/24 dev lan
ip link set lan up

# A test may redefine these.
clean_up() { :; }
show_logs() { :; }
finish() {
    local code=$?
    set +e
    [ $code = 0 ] || { echo "FAILED $0"; tail -n 30 "$work"/*.log; show_logs; } >&2
    clean_up
    kill $(jobs -p) 2>/dev/null
    wait
    rm -rf --one-file-system "$work"
    exit $code
}
trap finish EXIT

fail() { echo "FAILED $*" >&2; return 1; }
# expect WHAT FOUND EXPECTED, where EXPECTED is a shell pattern.
expect() { [[ $2 == $3 ]] || fail "$1: found '$2', expected '$3'"; echo "ok: $1"; }
retry() {
    local deadline=$((SECONDS + TIMEOUT))
    while ((SECONDS < deadline)); do "$@" 2>/dev/null && return; sleep 0.2; done
    "$@"
}
# await_ready PID waits until that `rkube up` has written its last line to up.log.
await_ready() {
    has_settled() { grep -qs '^ready:' up.log || ! kill -0 "$1"; }
    retry has_settled "$1"
    grep -q '^ready:' up.log || fail 'rkube up exited'
}

# run COMMAND runs a command where the cluster's user would: by default as nobody, with Debian's PATH for users.
mkdir home
chown nobody home
as_user=(setpriv --reuid=nobody --regid=nogroup --clear-groups
    env -i HOME="$work/home" PATH="$work/bin:/usr/bin:/bin")
run() { "${as_user[@]}" "$@"; }
kubectl() { run rkubectl "$@"; }
admin() { run rkube "$@"; }
show_events() { kubectl get pods,events --request-timeout=10s; }

# serve_outside ADDRESS [WRAPPER...] serves http://outside.test:8000 on the host, and that name on a loopback ADDRESS,
# which resolv.conf then names.
serve_outside() {
    mkdir www
    echo outside >www/index.html
    busybox httpd -f -p 8000 -h www &
    "${@:2}" dnsmasq --keep-in-foreground --conf-file=/dev/null --pid-file= --no-resolv --no-hosts --bind-interfaces \
        --listen-address="$1" --local=/#/ --host-record=outside.test,10.9.0.1 &
    echo "nameserver $1" >resolv.conf
}

# check_cluster URL tests a cluster of two nodes. URL is where the host reaches the load balancer's port 80.
check_cluster() {
    admin image load - <web.tar
    kubectl apply -f - <<END
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, spec: {nodeName: node-1,
  terminationGracePeriodSeconds: 1, containers: [{name: c, image: 'web:1', imagePullPolicy: Never,
  command: [sh, -c, 'echo web >/www/index.html && exec httpd -f -h /www']}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: client}, spec: {nodeSelector: {kubernetes.io/hostname: node-2},
  terminationGracePeriodSeconds: 1, securityContext: {runAsUser: 1234, fsGroup: 1234},
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}],
  containers: [{name: c, image: 'web:1', imagePullPolicy: Never, volumeMounts: [{name: data, mountPath: /data}],
  resources: {limits: {cpu: 500m, memory: 64Mi}},
  command: [sh, -c, 'mkdir -m 700 /data/own; id -u >/data/own/id; echo started; exec sleep 3600']}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: hog}, spec: {restartPolicy: Never,
  containers: [{name: c, image: 'web:1', imagePullPolicy: Never, resources: {limits: {memory: 32Mi}},
  command: [awk, 'BEGIN { s = sprintf("%1000000s", ""); for (i = 0; i < 200; i++) a[i] = s i }']}]}}
END
    kubectl wait --for=condition=Ready pod/web pod/client --timeout=${TIMEOUT}s
    in_pod() { retry kubectl exec client -- "$@"; }
    expect 'a Service on another node' "$(in_pod timeout 5 wget -qO- http://web)" web
    expect 'outbound traffic and DNS' "$(in_pod timeout 5 wget -qO- http://outside.test:8000)" outside
    expect 'a user other than root on a volume' "$(in_pod cat /data/own/id)" 1234
    expect logs "$(kubectl logs client)" started
    expect 'a published port' "$(retry busybox wget -qO- "$1")" web
    kubectl wait '--for=jsonpath={.status.containerStatuses[0].state.terminated}' pod/hog --timeout=${TIMEOUT}s
    expect 'a memory limit' "$(kubectl get pod hog -o 'jsonpath={..state.terminated.exitCode}')" 137
    run sh -ec 'mkdir -p "$HOME/app"; cd "$HOME/app"
        printf "FROM web:1\nRUN rm /etc/group && echo built >/www/index.html\n" >Dockerfile
        echo "services: {site: {build: ., entrypoint: [httpd, -f, -h, /www], stop_grace_period: 1s}}" >compose.yaml
        rkubectl compose up --wait
        rkubectl compose exec -T site sh -c "test ! -e /etc/group && wget -qO- http://site" >output'
    expect 'a Compose service that was built' "$(run sh -c 'cat "$HOME/app/output"')" built
    # Only the node that did not build the image has to unpack it, and the scheduler may choose either.
    local node built=$(kubectl get pods --namespace app -o 'jsonpath={.items[0].spec.containers[0].image}')
    for node in node-1 node-2; do
        kubectl run -n app "on-$node" --image "$built" --restart=Never --overrides "{\"spec\": {\"nodeName\": \"$node\"}}" \
            --command -- test ! -e /etc/group
        kubectl wait -n app '--for=jsonpath={.status.phase}=Succeeded' "pod/on-$node" --timeout=${TIMEOUT}s
    done
    admin node kill node-1
    admin node start node-1
    kubectl wait '--for=jsonpath={.status.containerStatuses[0].restartCount}=1' pod/web --timeout=${TIMEOUT}s
    expect 'the port after a power failure' "$(retry busybox wget -qO- "$1")" web
}
