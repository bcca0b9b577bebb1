#!/bin/bash
# Runs upstream's e2e suite against `rkube up` and prints the results by area. `make conformance` calls it;
# CONTRIBUTING.md describes the variables.
#
# Usage: e2e.sh RKUBE RESULTS_DIR
set -euo pipefail

fail() {
    echo "error: $*" >&2
    exit 1
}

[ -f "${E2E:-}" ] && [ -x "$E2E" ] || fail "set E2E to the path of upstream's e2e.test"
test_path=$(dirname "$(realpath "$E2E")"):$PATH
for tool in ginkgo kubectl; do
    PATH=$test_path command -v $tool >/dev/null || fail "$tool is neither in the directory of $E2E nor in PATH"
done
[ -z "${IMAGES:-}" ] || [ -d "$IMAGES/docker/registry/v2" ] ||
    fail "IMAGES=$IMAGES is not the storage directory of a registry: docker/registry/v2 is missing"

# With local images nothing needs the network, so the cluster gets none. The namespaces also remove
# whatever a failed run leaves behind.
if [ -n "${IMAGES:-}" ] && [ $$ != 1 ]; then
    exec unshare --net --pid --mount --ipc --fork --kill-child --mount-proc "$0" "$@"
fi

rkube=$1
nodes=${NODES:-3}
results=$(realpath -m "$2")
mkdir -p "$results"
rm -rf "$results/report.json" "$results/logs" "$results/cluster.log"
data=$(mktemp -d)
cluster=
stop() {
    if [ -n "$cluster" ] && kill "$cluster" 2>/dev/null; then wait "$cluster" || true; fi
    cp -r "$data/logs" "$results" || true
    rm -rf --one-file-system "$data"
}
trap stop EXIT

mirrors=()
if [ -n "${IMAGES:-}" ]; then
    ip link set lo up
    printf '%s\n' 'version: 0.1' 'http: {addr: ":5001"}' \
        "storage: {filesystem: {rootdirectory: '$(realpath "$IMAGES")'}}" >"$results/registry.yaml"
    docker-registry serve "$results/registry.yaml" >"$results/registry.log" 2>&1 &
    # Nodes reach this machine at the first address of --node-subnet.
    for registry in registry.k8s.io docker.io; do mirrors+=(--registry-mirror "$registry=http://10.99.0.1:5001"); done
fi

# The tests expect upstream's toleration of an unreachable node.
"$rkube" up --nodes "$nodes" --data-dir "$data" --default-toleration-seconds 300 "${mirrors[@]}" \
    >"$results/cluster.log" 2>&1 &
cluster=$!
until grep -qs '^ready:' "$results/cluster.log"; do
    kill -0 "$cluster" 2>/dev/null || fail "rkube up exited; see $results/cluster.log"
    sleep 0.1
done

# Ginkgo runs the serial tests after the parallel ones. No test is retried.
status=0
PATH=$test_path KUBECONFIG=$data/admin.kubeconfig \
    ginkgo run --procs "${PROCS:-12}" --timeout 24h --no-color --silence-skips \
    --label-filter "${LABELS:-Conformance}" --focus "${FOCUS:-.}" ${SKIP:+--skip "$SKIP"} --fail-on-empty \
    --output-dir "$results" --json-report report.json "$E2E" \
    -- --provider skeleton --num-nodes "$nodes" --disable-log-dump 2>&1 |
    tee "$results/e2e.log" || status=$?

# A test that skips itself has a failure message; one that the filters excluded has none.
jq --raw-output '
    [.[].SpecReports[] | select(.LeafNodeType == "It" and (.State != "skipped" or .Failure))
        | {area: (first(.ContainerHierarchyLabels[]?[]? | select(startswith("sig-"))[4:]) // "other"), State}]
    | def row(name): [name, (map(.State) | (["passed"], ["skipped"]) as [$state] | map(select(. == $state)) | length)]
        + [map(select(.State != "passed" and .State != "skipped")) | length];
    ["AREA", "PASSED", "SKIPPED", "FAILED"], (group_by(.area)[] | row(.[0].area)), row("total") | @tsv
' "$results/report.json" | expand --tabs=18,26,35
exit $status
