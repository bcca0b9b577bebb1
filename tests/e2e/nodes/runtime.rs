//! The agent's behaviour while its container runtime or the API server is unavailable, and when its OCI runtime changes.

use crate::cluster::{Cluster, demo_images};
use crate::run::{eventually, run};
use crate::support::machine::Machine;
use crate::{StandaloneTest, Test};
use rkube_cri::Runtime;

pub const TESTS: &[Test] = &[
    ("brief_runtime_outage_does_not_affect_readiness", blinks),
    ("a_pod_that_was_marked_unready_becomes_ready_again", marked),
    ("container_exit_during_agent_startup_is_detected", end_during_start),
    ("pod_is_deleted_despite_a_truncated_cni_result", torn_result),
    ("pod_is_deleted_despite_a_task_of_an_exited_container", stray_task),
];

pub const STANDALONE_TESTS: &[StandaloneTest] =
    &[("pods_keep_their_oci_runtime_when_the_default_changes", changed_oci_runtime)];

const READY: &str = "{.status.conditions[?(@.type=='Ready')].status}";

/// Starts the pod `p` on node-2.
fn start(cluster: &Cluster, ns: &str, command: &[&str]) {
    let place = r#"--overrides={"apiVersion":"v1","spec":{"nodeName":"node-2"}}"#;
    let image = "--image=registry.rkube.local/web:1";
    let mut args = vec!["-n", ns, "run", "p", image, place, "--port=8080"];
    if !command.is_empty() {
        args.extend(["--command", "--"]);
        args.extend(command);
    }
    cluster.rkubectl(&args).ok();
    cluster.rkubectl(&["-n", ns, "wait", "--for=condition=Ready", "pod/p", "--timeout=60s"]).ok();
}

fn blinks(cluster: &Cluster) {
    let namespace = cluster.namespace("blinks");
    let ns = namespace.name.as_str();
    start(cluster, ns, &[]);
    cluster.rkubectl(&["-n", ns, "expose", "pod", "p", "--port=80", "--target-port=8080"]).ok();
    let since = "{.status.conditions[?(@.type=='Ready')].status} \
        {.status.conditions[?(@.type=='Ready')].lastTransitionTime}";
    let both =
        || (cluster.get(&["node", "node-2"], since), cluster.get(&["-n", ns, "pod", "p"], since));
    let before = both();
    let socket = cluster.data_dir().join("nodes/node-2/agent/containerd/containerd.sock");
    let responds = || {
        tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
            rkube_cri::Containerd::new(&socket.to_string_lossy()).version().await.is_ok()
        })
    };
    for blink in ["1", "2", "3"] {
        run("pkill", &["-KILL", "-f", "containerd --config .*node-2/agent"]).ok();
        // The agent checks its runtime when its Node changes.
        let label = format!("blink={blink}");
        cluster.rkubectl(&["label", "node", "node-2", "--overwrite", &label]).ok();
        eventually("containerd is back", 30, || responds().then_some(()));
    }
    assert_eq!(both(), before);
    let ready = "{.items[*].endpoints[*].conditions.ready}";
    let slices = ["-n", ns, "endpointslices", "-l", "kubernetes.io/service-name=p"];
    assert_eq!(cluster.get(&slices, ready), "true");
    cluster.rkubectl(&["label", "node", "node-2", "blink-"]).ok();
}

fn marked(cluster: &Cluster) {
    let namespace = cluster.namespace("marked");
    let ns = namespace.name.as_str();
    start(cluster, ns, &[]);
    let mark = r#"{"status":{"conditions":[{"type":"Ready","status":"False"}]}}"#;
    let output = format!("-o=jsonpath={READY}");
    let args = ["-n", ns, "patch", "pod", "p", "--subresource=status", "-p", mark, output.as_str()];
    assert_eq!(cluster.rkubectl(&args).ok(), "False");
    cluster.await_field(10, &["-n", ns, "pod", "p"], READY, "True");
}

fn end_during_start(cluster: &Cluster) {
    let namespace = cluster.namespace("missed");
    let ns = namespace.name.as_str();
    start(cluster, ns, &["sleep", "86399"]);
    cluster.node("kill", "control-plane");
    let deaths = || cluster.up_log().matches("the agent of node-2 exited").count();
    let before = deaths();
    run("pkill", &["-KILL", "-f", "rkube agent.*--node-name=node-2"]).ok();
    eventually("its death is seen", 10, || (deaths() > before).then_some(()));
    let log = || std::fs::read(cluster.data_dir().join("logs/node-2.log")).unwrap_or_default();
    let so_far = log().len();
    cluster.node("start", "node-2");
    eventually("the agent misses the API", 20, || {
        let log = log();
        String::from_utf8_lossy(log.get(so_far..)?)
            .contains("failed to list or watch pods")
            .then_some(())
    });
    run("pkill", &["-KILL", "-f", "^sleep 86399"]).ok();
    cluster.node("start", "control-plane");
    let path = "{.status.containerStatuses[0].restartCount}";
    cluster.await_field(20, &["-n", ns, "pod", "p"], path, "1");
}

/// Simulates a containerd crash or a power loss while the CNI result file is written.
fn torn_result(cluster: &Cluster) {
    let namespace = cluster.namespace("torn");
    let ns = namespace.name.as_str();
    start(cluster, ns, &[]);
    let config = cluster.data_dir().join("nodes/node-2/agent/containerd/config.toml");
    let pid = run("pgrep", &["-f", &format!("containerd --config {}", config.display())]).ok();
    let results = format!("/proc/{}/root/var/lib/cni/results", pid.trim());
    let uid = cluster.get(&["-n", ns, "pod", "p"], "{.metadata.uid}");
    for file in run("grep", &["-rl", &uid, &results]).ok().lines() {
        std::fs::write(file, "").expect("an empty file");
    }
    cluster.rkubectl(&["-n", ns, "delete", "pod", "p", "--grace-period=1", "--timeout=30s"]).ok();
}

/// An agent that dies during `StartContainer` can leave such a task. Here `ctr` creates it.
fn stray_task(cluster: &Cluster) {
    let namespace = cluster.namespace("stray-task");
    let ns = namespace.name.as_str();
    cluster.apply(&format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: p, namespace: {ns}}}
spec:
  nodeName: node-2
  containers: [{{name: web, image: 'registry.rkube.local/web:1'}}]
  initContainers:
  - name: init
    image: registry.rkube.local/web:1
    command: [sh, -c, 'mkdir /tmp/once || exec sleep 1000']
"
    ));
    cluster.rkubectl(&["-n", ns, "wait", "--for=condition=Ready", "pod/p", "--timeout=60s"]).ok();
    let id = cluster.get(&["-n", ns, "pod", "p"], "{.status.initContainerStatuses[0].containerID}");
    let socket = cluster.data_dir().join("nodes/node-2/agent/containerd/containerd.sock");
    let start = ["--namespace=k8s.io", "task", "start", "--detach", "--null-io"];
    let address = format!("--address={}", socket.display());
    run(
        "ctr",
        &[&[address.as_str()], &start[..], &[id.trim_start_matches("containerd://")]].concat(),
    )
    .ok();
    let uid = cluster.get(&["-n", ns, "pod", "p"], "{.metadata.uid}");
    cluster.rkubectl(&["-n", ns, "delete", "pod", "p", "--grace-period=1", "--timeout=30s"]).ok();
    let dir = cluster.data_dir().join("nodes/node-2/agent/pods").join(uid);
    eventually("the pod's directory is removed", 30, || (!dir.exists()).then_some(()));
}

fn changed_oci_runtime() {
    let machine = Machine::start();
    let shell = |script: &str| machine.shell(script).ok();
    // crun rejects a hybrid host whose v2 hierarchy has a controller. crun expects cgroups at that path, so a v1
    // hierarchy without controllers takes its place.
    shell(
        "dir=/sys/fs/cgroup/unified
        if mountpoint -q $dir; then umount $dir; mount --bind $dir/../systemd $dir; fi",
    );
    let restart = |flags: &[&str], expected: &str| {
        machine.kill_server();
        machine.serve(flags);
        let log = || std::fs::read_to_string(machine.dir.path().join("log")).unwrap();
        eventually(expected, 30, || log().contains(expected).then_some(()));
    };
    let start = |pod: &str| {
        shell(&format!(
            "rkubectl run {pod} --image=web:1 --image-pull-policy=Never --command -- \
                sh -c 'trap exit TERM; sleep 1000 & wait'
            rkubectl wait --for=condition=Ready pod/{pod} --timeout=60s"
        ))
    };
    // Restarts the container of a pod with an exec, and returns the runtime that has the new container.
    let runtime_after_exit = |pod: &str| {
        let status = "{.status.containerStatuses[0]";
        let exec = |command: &str| machine.shell(&format!("rkubectl exec {pod} -- {command}")).code;
        eventually("an exec succeeds", 30, || (exec("true") == 0).then_some(()));
        exec("kill 1");
        shell(&format!(
            "rkubectl wait --for=jsonpath={status}.restartCount}}=1 pod/{pod} --timeout=60s >&2
            rkubectl wait --for=condition=Ready pod/{pod} --timeout=60s >&2
            id=$(rkubectl get pod {pod} -o jsonpath={status}.containerID}})
            cd data/agent/containerd/run; ls -d ????/k8s.io/${{id##*/}} | cut -d/ -f1"
        ))
    };

    machine.serve(&["--oci-runtime=runc"]);
    machine.container_after("");
    let images = demo_images();
    shell(&format!(
        "skopeo copy -q oci:{}/web_1 oci-archive:web.tar:web:1; rkube image load web.tar",
        images.display()
    ));
    start("old");
    restart(&[], "the default OCI runtime is crun");
    start("new");
    assert_eq!(runtime_after_exit("old"), "runc\n");
    shell("rkubectl delete pod old --timeout=30s");

    // This crun fails only the trial, so that it still serves the pod that it started.
    shell(
        r#"mount -t tmpfs own /mnt; cp $(command -v crun) /mnt/crun
        printf '#!/bin/sh\ncase $* in *trial) echo broken >&2; exit 1; esac; exec /mnt/crun "$@"' >/mnt/script
        chmod +x /mnt/script; mount --bind /mnt/script $(command -v crun)"#,
    );
    let cause = "crun failed to create a container: broken";
    restart(&["--oci-runtime=crun"], &format!("--oci-runtime=crun cannot be applied: {cause}"));
    restart(&[], &format!("the default OCI runtime is runc reason=\"{cause}"));
    assert_eq!(runtime_after_exit("new"), "crun\n");
    machine.cleanup();
    machine.assert_nothing_left();
}
