#!/bin/bash
# run.sh NAME: runs a long test for `make soak`, which passes its variables on. CONTRIBUTING.md describes each test.
set -euo pipefail
random_seed=${SEED:-$(date +%s)}
profile=${RELEASE:+--release}

# The suites that need root, containerd and the other tools of the end-to-end tests.
on_nodes() {
    make e2e-tools
    cargo test $profile --test "$1" -- --nocapture "${@:2}"
}

# Data directories are in memory, because the disk is not under test.
simulate() {
    cargo test --release -p "$1" --no-run
    TMPDIR=/dev/shm tests/private-tmp.sh cargo test --release -p "$@"
}

case $1 in
    store) cargo run --release -p rkube-store --features sim --example soak -- "${MINUTES:-10}" "${SEED:-1000}" ;;
    control) SIM_SEEDS=${SEEDS:-10000} SIM_AT_ONCE=32 simulate rkube-sim -- --nocapture --skip plan:: ;;
    plan) PLAN_SEEDS=${SEEDS:-1000} SIM_AT_ONCE=16 simulate rkube-sim -- --nocapture plan_agrees ;;
    operator) RKUBE_VOLUME_SEEDS=${SEEDS:-2000} simulate rkube-storage --test operations -- --nocapture random:: ;;
    members) RKUBE_FAULTS=${FAULTS:-100} cargo test $profile --test members -- --nocapture 'nothing is lost' ;;
    nodes)
        [ -z "${MINUTES:-}" ] || export RKUBE_SOAK_MINUTES=$MINUTES
        RKUBE_SOAK_ROUNDS=${ROUNDS:-1000} RKUBE_SOAK_SEED=$random_seed on_nodes soak
        ;;
    shop) RKUBE_SHOP_KILLS=${KILLS:-20} RKUBE_SHOP_SEED=$random_seed on_nodes e2e no_order_is_lost ;;
    volumes) RKUBE_VOLUME_ROUNDS=${ROUNDS:-20} on_nodes e2e --include-ignored volume_backups:: ;;
    standby) RKUBE_VOLUME_ROUNDS=${ROUNDS:-100} on_nodes e2e --include-ignored standby_volumes:: ;;
    operator-machines) RKUBE_SOAK_MINUTES=${MINUTES:-120} RKUBE_SOAK_SEED=$random_seed on_nodes e2e --ignored random_volumes:: ;;
    compose)
        RKUBE_SOAK_STEPS=${STEPS:-5000} RKUBE_SOAK_SEED=$random_seed RKUBE_SHRINK_MINUTES=30 on_nodes e2e random_compose::
        ;;
    ordinary) RKUBE_ORDINARY_ROUNDS=${ROUNDS:-12} on_nodes e2e --ignored ordinary_events_cause_no_false_alarm ;;
    waits) on_nodes e2e --ignored 'NAME=waits' ;;
    kubectls)
        export RKUBE_EVERY_KUBECTL=1
        on_nodes scenario
        on_nodes e2e kubectl:: containers:: usage::
        ;;
    tenant) RKUBE_MISBEHAVIOR=${WAY:-} on_nodes e2e --ignored a_tenant_harms_no_bystander ;;
    *)
        echo "set NAME to one of: $(sed -n 's/^    \([a-z-]*\)).*/\1/p' "$0" | xargs)" >&2
        exit 2
        ;;
esac
