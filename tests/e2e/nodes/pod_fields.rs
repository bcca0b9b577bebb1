//! Pod fields that need a real container runtime, and unsupported fields that are rejected by name.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::{eventually, run};
use rkube_cri::Runtime;
use std::os::unix::fs::PermissionsExt;

pub const TESTS: &[Test] = &[
    ("restarted_container_sees_updated_sub_path_files", changed_sub_paths),
    ("container_is_stopped_with_its_stop_signal", stop_signal),
    ("set_hostname_as_fqdn_sets_the_kernel_hostname", full_hostname),
    ("runtime_class_selects_the_handler", runtime_class),
    ("pod_has_a_pid_limit", pids),
    ("unsupported_fields_are_reported_by_name", unsupported_fields),
];

/// Applies a pod with one container, `c`, that has the additional fields in `container`.
fn pod(cluster: &Cluster, ns: &str, name: &str, container: &str, spec: &str) {
    let indented: String = spec.lines().map(|line| format!("  {line}\n")).collect();
    let image = "name: c, image: 'registry.rkube.local/web:1'";
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, namespace: {ns}}}\nspec:\n{indented}  containers: [{{{image}, {container}}}]\n"
    ));
}

fn wait_ready(cluster: &Cluster, ns: &str, name: &str) {
    let pod = format!("pod/{name}");
    cluster.rkubectl(&["-n", ns, "wait", "--for=condition=Ready", &pod, "--timeout=60s"]).ok();
}

fn exec(cluster: &Cluster, ns: &str, name: &str, script: &str) -> String {
    cluster.rkubectl(&["-n", ns, "exec", name, "--", "sh", "-c", script]).stdout
}

fn pids(cluster: &Cluster) {
    let namespace = cluster.namespace("pids");
    let ns = namespace.name.as_str();
    pod(cluster, ns, "p", "command: [sleep, '1000']", "terminationGracePeriodSeconds: 0");
    wait_ready(cluster, ns, "p");
    let uid = cluster.get(&["-n", ns, "pod/p"], "{.metadata.uid}");
    let file = run("find", &["/sys/fs/cgroup", "-path", &format!("*/pod{uid}/pids.max")]).stdout;
    let number = |file: &str| run("cat", &[file.trim()]).ok().trim().parse::<u64>().expect(file);
    assert!(number(&file) <= number("/proc/sys/kernel/threads-max") / 2);
    assert!(number(&file.replace("pids.max", "pids.current")) > 0, "its processes count");
}

fn changed_sub_paths(cluster: &Cluster) {
    let namespace = cluster.namespace("changed");
    let ns = namespace.name.as_str();
    let write = |text: &str| {
        cluster.apply(&format!(
            "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: m, namespace: {ns}}}, data: {{f: {text}}}}}\n---\n\
             {{apiVersion: v1, kind: Secret, metadata: {{name: s, namespace: {ns}}}, stringData: {{f: {text}}}}}\n"
        ))
    };
    write("old");
    pod(
        cluster,
        ns,
        "p",
        "command: [sh, -c, 'until [ -e /end ]; do sleep 0.1; done'],
    securityContext: {runAsUser: 0},
    volumeMounts: [{name: m, mountPath: /m}, {name: s, mountPath: /s}, {name: m, mountPath: /mf, subPath: f}, {name: s, mountPath: /sf, subPath: f}]",
        "volumes: [{name: m, configMap: {name: m}}, {name: s, secret: {secretName: s}}]",
    );
    wait_ready(cluster, ns, "p");
    assert_eq!(exec(cluster, ns, "p", "cat /mf /sf"), "oldold");
    write("new");
    eventually("the volumes show the new files", 60, || {
        (exec(cluster, ns, "p", "cat /m/f /s/f") == "newnew").then_some(())
    });
    exec(cluster, ns, "p", "touch /end");
    eventually("the container has restarted with the new files", 60, || {
        (exec(cluster, ns, "p", "cat /mf /sf") == "newnew").then_some(())
    });
}

fn stop_signal(cluster: &Cluster) {
    let namespace = cluster.namespace("signal");
    let ns = namespace.name.as_str();
    let seen = cluster.data_dir().join("signal");
    pod(
        cluster,
        ns,
        "p",
        "command: [sh, -c, 'trap \"echo usr1 >/host/signal; exit\" USR1; touch /ready; while :; do sleep 0.1; done'],
    readinessProbe: {exec: {command: [ls, /ready]}, periodSeconds: 1},
    lifecycle: {stopSignal: SIGUSR1}, volumeMounts: [{name: h, mountPath: /host}]",
        &format!(
            "os: {{name: linux}}\nvolumes: [{{name: h, hostPath: {{path: {}}}}}]",
            cluster.data_dir().display()
        ),
    );
    wait_ready(cluster, ns, "p");
    cluster.rkubectl(&["-n", ns, "delete", "pod", "p", "--timeout=20s"]).ok();
    assert_eq!(std::fs::read_to_string(&seen).unwrap(), "usr1\n");
    std::fs::remove_file(seen).unwrap();
}

fn full_hostname(cluster: &Cluster) {
    let namespace = cluster.namespace("fqdn");
    let ns = namespace.name.as_str();
    pod(cluster, ns, "p", "", "subdomain: db\nsetHostnameAsFQDN: true");
    wait_ready(cluster, ns, "p");
    let expected = "p.db.fqdn.svc.cluster.local\n";
    assert_eq!(exec(cluster, ns, "p", "cat /proc/sys/kernel/hostname"), expected);
}

/// An administrator adds a runtime to a node; running pods are not restarted.
fn runtime_class(cluster: &Cluster) {
    let namespace = cluster.namespace("class");
    let ns = namespace.name.as_str();
    pod(cluster, ns, "stays", "", "nodeName: node-1");
    wait_ready(cluster, ns, "stays");
    let started = "{.status.containerStatuses[0].state.running.startedAt}";
    let since = cluster.get(&["-n", ns, "pod", "stays"], started);
    let agent = cluster.data_dir().join("nodes/node-1/agent");
    std::fs::write(
        agent.join("containerd/conf.d/plain.toml"),
        "[plugins.\"io.containerd.grpc.v1.cri\".containerd.runtimes.plain]\n  runtime_type = \"io.containerd.runc.v2\"\n",
    )
    .unwrap();
    // Set the permissions that an earlier release used.
    std::fs::set_permissions(&agent, std::fs::Permissions::from_mode(0o755)).unwrap();
    let deaths = || cluster.up_log().matches("the agent of node-1 exited").count();
    let before = deaths();
    run("pkill", &["-KILL", "-f", "rkube agent.*--node-name=node-1"]);
    eventually("its death is seen", 10, || (deaths() > before).then_some(()));
    cluster.node("start", "node-1");
    for (class, handler) in [("plain", "plain"), ("none", "missing")] {
        cluster.apply(&format!(
            "{{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {{name: {class}}}, handler: {handler}}}\n"
        ));
        pod(cluster, ns, class, "", &format!("nodeName: node-1\nruntimeClassName: {class}"));
    }
    wait_ready(cluster, ns, "plain");
    let mode = std::fs::metadata(&agent).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
    let socket = agent.join("containerd/containerd.sock");
    let sandboxes = tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        rkube_cri::Containerd::new(&socket.to_string_lossy()).list_sandboxes().await.unwrap()
    });
    let handler = |name: &str| {
        let mut all = sandboxes.iter().filter(|s| s.namespace == ns && s.name == name);
        all.next().map(|sandbox| sandbox.handler.clone())
    };
    assert_eq!([handler("plain"), handler("stays")], [Some("plain".into()), Some(String::new())]);
    assert_eq!(cluster.get(&["-n", ns, "pod", "stays"], started), since);
    await_sandbox_failure(cluster, ns, "none", "no runtime for \"missing\" is configured");
    for class in ["plain", "none"] {
        cluster.rkubectl(&["delete", "runtimeclass", class]).ok();
    }
}

/// Waits for a `FailedCreatePodSandBox` event that contains `words`.
fn await_sandbox_failure(cluster: &Cluster, ns: &str, pod: &str, words: &str) {
    let field = format!("--field-selector=involvedObject.name={pod},reason=FailedCreatePodSandBox");
    eventually(&format!("{pod}: {words}"), 60, || {
        let messages = cluster.get(&["-n", ns, "events", &field], "{.items[*].message}");
        messages.contains(words).then_some(())
    });
}

fn unsupported_fields(cluster: &Cluster) {
    let namespace = cluster.namespace("refused");
    let ns = namespace.name.as_str();
    pod(cluster, ns, "signal", "lifecycle: {stopSignal: SIGNONE}", "os: {name: linux}");
    await_sandbox_failure(
        cluster,
        ns,
        "signal",
        "spec.containers{c}.lifecycle.stopSignal cannot be applied: ",
    );
}
