//! The streams of `exec` and `attach` with every client. The cases of `exec` are in `streams.py`.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::{eventually, finish, run};
use crate::tools::clients::installed;
use rkube_testing::process::{KillOnDrop, with_parent_death_signal};
use std::io::Write;
use std::process::{Command, Stdio};

pub const TESTS: &[Test] =
    &[("exec_delivers_every_byte", every_byte), ("attach_delivers_all_input", attached_input)];
/// These kill an agent.
pub const FAULTS: &[Test] = &[("exec_with_open_input_ends_with_its_agent", restarted_agent)];

const RKUBECTL: &str = env!("CARGO_BIN_EXE_rkubectl");

fn start_pod(cluster: &Cluster, namespace: &str) {
    let image = "--image=registry.rkube.local/web:1";
    let on_node = r#"--overrides={"spec": {"nodeName": "node-1"}}"#;
    cluster.rkubectl(&["-n", namespace, "run", "box", image, on_node]).ok();
    cluster
        .rkubectl(&["-n", namespace, "wait", "--for=condition=Ready", "pod/box", "--timeout=60s"])
        .ok();
}

/// `RKUBE_STREAM_ROUNDS` repeats the cases with further seeds.
fn every_byte(cluster: &Cluster) {
    let namespace = cluster.namespace("streams");
    start_pod(cluster, &namespace.name);
    let mut python = Command::new(installed("python/bin/python"));
    python.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/nodes/streams.py"));
    python.args([&namespace.name, RKUBECTL, &crate::kubectls::newest()]).stdin(Stdio::null());
    let ran = finish(python.env("KUBECONFIG", cluster.kubeconfig()), "streams.py");
    assert!(ran.code == 0 && ran.stdout.ends_with("all done\n"), "{ran:?}");
}

/// The process closes stdout and stderr first, and exits with 0 only if its input is complete.
fn attached_input(cluster: &Cluster) {
    let namespace = cluster.namespace("attached-input");
    let kubectl = crate::kubectls::newest();
    let clients = [(RKUBECTL, "true"), (&kubectl, "true"), (&kubectl, "false")];
    for (index, (client, uses_websocket)) in clients.into_iter().enumerate() {
        let script = format!(
            "head -c 5000000 /dev/urandom | {client} -n {} run reader-{index} -i --quiet --restart=Never \
             --image=registry.rkube.local/web:1 --command -- sh -c 'exec >/tmp/f 2>&1; cat; [ $(wc -c </tmp/f) = 5000000 ]'",
            namespace.name
        );
        let mut command = Command::new("timeout");
        command.args(["120", "sh", "-c", &script]).env("KUBECONFIG", cluster.kubeconfig());
        finish(command.env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", uses_websocket), &script).ok();
    }
}

fn restarted_agent(cluster: &Cluster) {
    let namespace = cluster.namespace("orphaned-execs");
    let ns = namespace.name.as_str();
    start_pod(cluster, ns);
    let start = |flags: &[&str], script: &str| {
        let mut client = with_parent_death_signal("KILL", RKUBECTL);
        client.args(["-n", ns, "exec", "box"]).args(flags).args(["--", "sh", "-c", script]);
        client.env("KUBECONFIG", cluster.kubeconfig()).stdin(Stdio::piped());
        KillOnDrop(client.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    };
    let await_success = |script: &str| {
        let succeeds =
            || cluster.rkubectl(&["-n", ns, "exec", "box", "--", "sh", "-ec", script]).code == 0;
        eventually(script, 60, || succeeds().then_some(()));
    };
    let mut importer =
        start(&["-i"], "read -r line; echo $$ >/tmp/importer; cat; touch /tmp/committed");
    importer.stdin.as_mut().unwrap().write_all(b"a part\n").unwrap();
    let mut job = start(
        &[],
        "touch /tmp/job; until rm /tmp/go; do sleep 0.1; done; seq 100000; touch /tmp/done",
    );
    await_success("test -s /tmp/importer; test -e /tmp/job");

    run("pkill", &["-KILL", "-f", "rkube agent.*--node-name=node-1"]).ok();
    eventually("its death is seen", 10, || {
        cluster.up_log().contains("the agent of node-1 exited").then_some(())
    });
    cluster.node("start", "node-1");
    for client in [&mut importer, &mut job] {
        let status = eventually("the client exits", 30, || client.try_wait().unwrap());
        assert!(!status.success());
    }
    await_success("touch /tmp/go");
    await_success(
        "test -e /tmp/done; test ! -e /proc/$(cat /tmp/importer); test ! -e /tmp/committed",
    );
    let execs = cluster.data_dir().join("nodes/node-1/agent/execs");
    eventually("the FIFOs are removed", 30, || {
        std::fs::read_dir(&execs).unwrap().next().is_none().then_some(())
    });
}
