//! A node whose IP address or pod CIDR changes heals without help.

use crate::StandaloneTest;
use crate::run::eventually;
use crate::support::machine::Machine;

pub const TESTS: &[StandaloneTest] = &[("node_follows_its_address_and_its_pod_cidr", follow)];

fn follow() {
    let machine = Machine::start();
    let start = |flags: &str| {
        machine.shell(&format!("setsid -f rkube server --node-name=m {flags} >>log 2>&1")).ok();
    };
    let stop = || {
        machine.run(&["pkill", "-x", "rkube"]).ok();
        eventually("the server has stopped", 60, || {
            machine.run(&["pgrep", "-r", "DRS", "-x", "rkube"]).stdout.is_empty().then_some(())
        });
    };
    let move_to = |ip: &str| {
        let add = format!("ip -4 addr flush dev eth9; ip addr add {ip}/24 dev eth9");
        machine.shell(&format!("{add}; ip route replace default via 10.9.0.254")).ok();
    };
    // Waits for the pod's addresses, and until the API server reaches the node.
    let await_pod = |host_ips: &str, network: &str| {
        eventually(&format!("the pod is at {host_ips} in {network}"), 60, || {
            let path = "jsonpath={.status.hostIPs[*].ip},{.status.podIP}";
            let shown = machine.rkubectl(&["get", "pod", "p", "-o", path]).stdout;
            let is_reached = machine.rkubectl(&["logs", "p"]).code == 0;
            (is_reached && shown.starts_with(&format!("{host_ips},{network}"))).then_some(())
        });
    };

    // The Node is created with a pod CIDR that differs from the first one that the controller allocates.
    move_to("10.9.0.1");
    start("--no-agent");
    machine.apply_pod();
    let node = r#"{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "m"}, "spec": {"podCIDR": "10.42.7.0/24"}}"#;
    machine.shell(&format!("echo '{node}' | rkubectl create -f -")).ok();
    stop();
    start("");
    await_pod("10.9.0.1", "10.42.7.");
    let container = machine.container_after("");

    move_to("10.9.0.2");
    await_pod("10.9.0.2", "10.42.7.");
    stop();
    move_to("10.9.0.3");
    start("");
    await_pod("10.9.0.3", "10.42.7.");
    assert_eq!(machine.container_after(""), container);

    machine.rkubectl(&["delete", "node", "m"]).ok();
    await_pod("10.9.0.3", "10.42.0.");
    machine.cleanup();
}
