//! Three machines with default settings: a failure is handled within seconds, and nothing else is taken for one. The
//! benchmark group `failover` has the exact times.

use crate::StandaloneTest;
use crate::docker::compose_project::{RKUBECTL, assert_has};
use rkube_testing::machines::Machines;
use rkube_testing::traffic::Traffic;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

pub const TESTS: &[StandaloneTest] = &[
    ("the leader loses power, and only replicas without data are replaced", power_failure),
    (
        "stopped agents, a lost quorum and a bad network evict nothing (make soak NAME=waits)",
        false_alarms,
    ),
    ("a graceful shutdown fails no request", shutdown),
];

/// Less than the grace period of a lease, after which upstream's timings would have any effect.
const BEFORE_GRACE_PERIOD: Duration = Duration::from_secs(45);
/// Longer than it takes to replace the pods of a failed machine.
const FAULT_DURATION: Duration = Duration::from_secs(20);

fn start(flags: &'static str) -> Machines {
    let machines = Machines::start(Path::new(RKUBECTL).parent().unwrap().into(), 3, flags);
    machines.deploy();
    machines
}

fn power_failure() {
    let mut machines = start("");
    let leader = machines.leader();
    let survivor = if leader == 'a' { 'b' } else { 'a' };
    let workloads = format!(
        r#"for kind in StatefulSet:single:[] 'Deployment:patient:[{{operator: Exists, effect: NoExecute, tolerationSeconds: 300}}]'; do
            name=$(echo $kind | cut -d: -f2)
            echo "{{apiVersion: apps/v1, kind: ${{kind%%:*}}, metadata: {{name: $name}}, spec: {{selector: {{matchLabels: {{stays: $name}}}},
              template: {{metadata: {{labels: {{stays: $name}}}}, spec: {{tolerations: ${{kind#*:*:}},
                nodeSelector: {{kubernetes.io/hostname: {leader}}}, containers: [{{name: c, image: registry.rkube.local/web:1}}]}}}}}}}}" |
            rkubectl apply -f -
        done"#
    );
    machines.shell(leader, &workloads).ok();
    machines.until(leader, "test $(rkubectl get pods -l stays | grep -c Running) = 2");
    let staying =
        "rkubectl get pods -l stays -o jsonpath='{..metadata.name} {..deletionTimestamp}'";
    let before = machines.until(survivor, staying);

    let outage = machines.fail(leader);
    // The control plane cannot remove an endpoint before the lease is late.
    assert!(outage.service < Duration::from_secs(10) && !outage.service.is_zero(), "{outage:?}");
    assert!(outage.ingress_failures == 0 && outage.replicas < BEFORE_GRACE_PERIOD, "{outage:?}");
    assert_eq!(machines.until(survivor, staying), before);
    let evidence = "the machine does not respond to the probes of";
    assert_has(
        &machines.shell(survivor, &format!("rkubectl why node/{leader}")).stdout,
        &[evidence],
    );
    for object in ["node", "pod"] {
        machines.until(
            survivor,
            &format!("rkubectl get events | grep 'NodeUnreachable *{object}/.*{evidence}'"),
        );
    }

    machines.power_on(leader);
    machines.await_health();
    machines.until(survivor, "test $(rkubectl get pods | grep -c ' 1/1 *Running') = 5");
    machines.until(survivor, "rkubectl get nodes -o yaml >nodes; ! grep unreachable nodes");
}

fn false_alarms() {
    let machines = start("");
    let pods = "rkubectl get pods -o jsonpath='{..metadata.name} {..deletionTimestamp} {..lastTransitionTime}'";
    let before = machines.until('a', pods);
    let drop_packets = |name, rule: &str| {
        let chain = "chain input { type filter hook input priority -10; }";
        machines
            .shell(
                name,
                &format!(
                    "nft 'table ip fault {{ {chain}; }}; add rule ip fault input {rule} drop'"
                ),
            )
            .ok()
    };
    let signal =
        |name, signal: &str| machines.shell(name, &format!("pkill -{signal} -x rkube")).ok();
    for name in Machines::ALL {
        drop_packets(name, "iifname eth0 numgen random mod 100 lt 5");
    }

    machines.set_cable('c', "down");
    sleep(Duration::from_secs(3));
    machines.set_cable('c', "up");

    // The lease of c is late, and one of its two witnesses cannot reach it.
    drop_packets(
        'c',
        &format!(
            "ip saddr {}",
            machines.until('a', "rkubectl get node b -o jsonpath={.spec.podCIDR}")
        ),
    );
    machines.until(
        'a',
        "rkubectl get node b -o yaml --request-timeout=5s | grep 'unreachable-nodes: c'",
    );
    signal('c', "TERM");
    sleep(FAULT_DURATION);
    machines.until('c', "! pgrep -r DRS -x rkube");
    let lease = "rkubectl get lease -n kube-node-lease c -o jsonpath={.spec.renewTime}";
    let renewed = machines.until('a', lease);
    machines.start_rkube('c');
    machines.until('a', &format!("test $({lease}) != {renewed}"));
    machines.await_health();

    // No lease is renewed without a quorum, and a new leader follows.
    let stopped = [machines.leader(), 'a', 'b'];
    stopped.iter().for_each(|name| drop(signal(*name, "STOP")));
    sleep(FAULT_DURATION);
    stopped.iter().for_each(|name| drop(signal(*name, "CONT")));
    machines.await_health();

    // A report that is stored late, after its node has withdrawn it, does not remain.
    machines.until('a', "rkubectl annotate --overwrite node a rkube.dev/unreachable-nodes=b");
    machines.shell('c', "nft delete table ip fault").ok();
    machines.until('a', "rkubectl get nodes -o yaml >nodes; ! grep unreachable nodes");
    assert_eq!(machines.until('a', pods), before);
}

fn shutdown() {
    let machines = start("--shutdown-check=true");
    let follower = if machines.leader() == 'c' { 'b' } else { 'c' };
    let traffic = Traffic::start(&format!("{}:8000", Machines::address('a')), BEFORE_GRACE_PERIOD);
    machines.shell(follower, "pkill -x rkube").ok();
    machines.until(follower, "! pgrep -r DRS -x rkube && ! pgrep -r DRS -x httpd");
    machines.until('a', "test $(rkubectl get pods | grep -c ' 1/1 *Running') = 3");
    traffic.assert_no_failure();
}
