//! The facts that `rkubectl why` gets from nodes and the API server, as a user with the role `view` reads them.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::{eventually, run};
use rkube_wire::diagnostics::{Denial, Obstacle, OomCause, PodDiagnostics, Verdict};

pub const TESTS: &[Test] = &[
    ("node_reports_sockets_oom_kills_and_similar_images", node_facts),
    ("denied_request_of_a_pod_is_recorded", denial),
    ("logs_of_a_deleted_pod_are_served_until_its_namespace_is_recreated", deleted_logs),
    ("unschedulable_pod_has_a_verdict_until_it_is_bound", verdict),
];

const IMAGE: &str = "registry.rkube.local/web:1";

fn pod(cluster: &Cluster, ns: &str, name: &str, spec: &str) {
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, namespace: {ns}}}\n\
         spec: {{terminationGracePeriodSeconds: 0, {spec}}}"
    ));
}

fn container(name: &str, script: &str, more: &str) -> String {
    format!("{{name: {name}, image: '{IMAGE}', command: [sh, -c, '{script}'], {more}}}")
}

fn allow_viewer(cluster: &Cluster, ns: &str) {
    let binding = ["create", "rolebinding", "viewer", "--clusterrole=view", "--user=viewer"];
    cluster.rkubectl(&[&["-n", ns], &binding[..]].concat()).ok();
}

/// Waits until the diagnostics of a pod satisfy a condition.
fn diagnostics(
    cluster: &Cluster,
    (ns, name): (&str, &str),
    is_ready: impl Fn(&PodDiagnostics) -> bool,
) -> PodDiagnostics {
    eventually(&format!("the diagnostics of {name}"), 60, || {
        let output =
            cluster.rkubectl(&["--as=viewer", "get", "--raw", &PodDiagnostics::path(ns, name)]);
        serde_json::from_str(&output.stdout).ok().filter(&is_ready)
    })
}

fn sockets(found: &PodDiagnostics) -> Vec<String> {
    let all = found.sockets.iter().flatten();
    all.map(|s| format!("{} {} {}:{}", s.container, s.protocol.as_str(), s.address, s.port))
        .collect()
}

fn node_facts(cluster: &Cluster) {
    let namespace = cluster.namespace("diagnostics");
    let ns = namespace.name.as_str();
    allow_viewer(cluster, ns);
    let server = |name, address: &str| container(name, &format!("httpd -f -p {address}"), "");
    let local = server("local", "127.0.0.1:8080");
    let open = server("open", "0.0.0.0:9090");
    pod(cluster, ns, "web", &format!("containers: [{local}, {open}]"));
    let on_host = server("c", "127.0.0.1:18080");
    pod(cluster, ns, "host", &format!("hostNetwork: true, containers: [{on_host}]"));
    let greedy =
        container("c", "x=x; while :; do x=$x$x; done", "resources: {limits: {memory: 32Mi}}");
    pod(cluster, ns, "greedy", &format!("restartPolicy: Never, containers: [{greedy}]"));
    let misspelt = "{name: tag, image: 'registry.rkube.local/database:l'}, \
                    {name: name, image: 'registry.rkube.local/wbe:1'}";
    pod(cluster, ns, "typo", &format!("containers: [{misspelt}]"));

    let web = diagnostics(cluster, (ns, "web"), |found| sockets(found).len() >= 2);
    assert_eq!(sockets(&web), ["local TCP 127.0.0.1:8080", "open TCP 0.0.0.0:9090"]);
    let host = diagnostics(cluster, (ns, "host"), |found| !sockets(found).is_empty());
    assert_eq!(sockets(&host), ["c TCP 127.0.0.1:18080"], "the node's sockets are left out");

    let killed = diagnostics(cluster, (ns, "greedy"), |found| !found.oom_kills.is_empty());
    let kill = &killed.oom_kills["c"];
    assert_eq!((kill.cause, kill.limit_bytes), (OomCause::ContainerLimit, Some(32 << 20)));
    assert!(kill.peak_bytes.is_some_and(|peak| (28 << 20..=33 << 20).contains(&peak)), "{kill:?}");
    assert_eq!(killed.sockets, None);

    let typo = diagnostics(cluster, (ns, "typo"), |found| found.similar_images.len() == 2);
    assert_eq!(typo.similar_images["tag"], ["registry.rkube.local/database:1"]);
    assert_eq!(typo.similar_images["name"], [IMAGE]);

    let path = PodDiagnostics::path(ns, "web");
    let denied = cluster.rkubectl(&["--as=other-user", "get", "--raw", &path]).fails();
    assert!(denied.contains("cannot get resource \"pods/log\""), "{denied}");
}

fn denial(cluster: &Cluster) {
    let namespace = cluster.namespace("denial");
    let ns = namespace.name.as_str();
    allow_viewer(cluster, ns);
    pod(cluster, ns, "p", &format!("containers: [{}]", container("c", "sleep 600", "")));
    cluster.rkubectl(&["-n", ns, "wait", "--for=condition=Ready", "pod/p", "--timeout=60s"]).ok();
    let token = "/var/run/secrets/kubernetes.io/serviceaccount/token";
    let token = cluster.rkubectl(&["-n", ns, "exec", "p", "--", "cat", token]).ok();
    let server =
        cluster.rkubectl(&["config", "view", "-o=jsonpath={.clusters[0].cluster.server}"]).ok();
    let url = format!("{}/api/v1/namespaces/{ns}/configmaps", server.trim());
    run("curl", &["-sk", "--noproxy", "*", "--oauth2-bearer", token.trim(), &url]).ok();
    let found = eventually("the event", 30, || {
        let selector =
            format!("--field-selector=involvedObject.name=p,reason={}", Denial::EVENT_REASON);
        let events = ["--as=viewer", "-n", ns, "events", &selector];
        let annotations = cluster.get(&events, "{.items[*].metadata.annotations}");
        Denial::of(&serde_json::from_str(&annotations).ok()?)
    });
    let expected =
        format!("Service account \"default\" cannot list configmaps in the namespace {ns:?}");
    assert_eq!(found.to_string(), expected);
}

fn deleted_logs(cluster: &Cluster) {
    let namespace = cluster.namespace("deleted-logs");
    let ns = namespace.name.clone();
    let logs = |flags: &[&str]| cluster.rkubectl(&[&["-n", &ns, "logs", "p"], flags].concat());
    let script = "test -e /v/ran && { echo one; echo two; sleep 600; }; touch /v/ran; echo crash";
    let main = container("main", script, "volumeMounts: [{name: v, mountPath: /v}]");
    let side = container("side", "echo side; sleep 600", "");
    let spec = format!(
        "nodeName: node-2, volumes: [{{name: v, emptyDir: {{}}}}], containers: [{main}, {side}]"
    );
    pod(cluster, &ns, "p", &spec);
    eventually("a restart", 60, || {
        (logs(&["--all-containers"]).stdout == "one\ntwo\nside\n").then_some(())
    });
    cluster.rkubectl(&["-n", &ns, "delete", "pod", "p"]).ok();
    let live = cluster.data_dir().join("nodes/node-2/agent/logs");
    eventually("the logs are moved aside", 60, || {
        let mut names = std::fs::read_dir(&live).unwrap().flatten().map(|entry| entry.file_name());
        (!names.any(|name| name.to_string_lossy().starts_with(&ns))).then_some(())
    });

    let output = eventually("the deletion is in the history", 30, || {
        Some(logs(&[])).filter(|o| o.code == 0)
    });
    assert!(output.stderr.contains("Pod \"p\" was deleted"), "{output:?}");
    assert_eq!(output.stdout, "one\ntwo\n");
    assert_eq!(logs(&["-c", "side", "--follow"]).ok(), "side\n");
    assert_eq!(logs(&["--previous"]).ok(), "crash\n");
    let stamped = logs(&["--tail=1", "--timestamps"]).ok();
    assert!(stamped.starts_with("20") && stamped.ends_with(" two\n"), "{stamped}");
    let missing = logs(&["-c", "side", "--previous"]).fails();
    assert!(missing.contains("node node-2 has no previous log"), "{missing}");

    let path = format!("/api/v1/namespaces/{ns}/pods/p/log");
    assert!(cluster.rkubectl(&["get", "--raw", &path]).fails().contains("NotFound"));
    let role = ["-n", &ns, "create", "role", "logs", "--verb=get", "--resource=pods/log"];
    cluster.rkubectl(&role).ok();
    cluster
        .rkubectl(&["-n", &ns, "create", "rolebinding", "logs", "--role=logs", "--user=reader"])
        .ok();
    let denied = logs(&["--deleted", "--as=reader"]).fails();
    assert!(denied.contains("Forbidden") && denied.contains("history"), "{denied}");

    pod(cluster, &ns, "p", &format!("containers: [{}]", container("new", "sleep 600", "")));
    assert_eq!(logs(&["--deleted", "-c", "side"]).ok(), "side\n");

    cluster.rkubectl(&["delete", "namespace", &ns]).ok();
    cluster.rkubectl(&["create", "namespace", &ns]).ok();
    for role in ["admin", "rkube:history"] {
        let flag = format!("--clusterrole={role}");
        cluster.rkubectl(&["-n", &ns, "create", "rolebinding", role, &flag, "--user=next"]).ok();
    }
    assert!(logs(&["--deleted", "--as=next"]).fails().contains("NotFound"));
    // An administrator finds the pod, whose container may not have started.
    let found = logs(&["--deleted"]);
    assert!(found.code == 0 || found.stderr.contains("has no log"), "{found:?}");
}

fn verdict(cluster: &Cluster) {
    let namespace = cluster.namespace("verdict");
    let ns = namespace.name.as_str();
    let sleeper = container("c", "sleep 600", "");
    pod(cluster, ns, "p", &format!("nodeSelector: {{verdict: fast}}, containers: [{sleeper}]"));
    let annotations = || cluster.get(&["-n", ns, "pod", "p"], "{.metadata.annotations}");
    let found =
        eventually("the verdict", 30, || Verdict::of(&serde_json::from_str(&annotations()).ok()?));
    let obstacles = &found.groups[0].obstacles[..];
    assert!(
        matches!(obstacles, [Obstacle::NodeLabel { key, .. }] if key == "verdict"),
        "{found:?}"
    );
    cluster.rkubectl(&["label", "node", "node-1", "verdict=fast"]).ok();
    cluster
        .rkubectl(&["-n", ns, "wait", "--for=condition=PodScheduled", "pod/p", "--timeout=60s"])
        .ok();
    cluster.rkubectl(&["label", "node", "node-1", "verdict-"]).ok();
    assert!(!annotations().contains(Verdict::ANNOTATION));
}
