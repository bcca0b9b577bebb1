//! The facts that `rkubectl why` gets from nodes and the API server, as a user with the role `view` reads them.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::{eventually, run};
use rkube_report::diagnostics::{Denial, OomCause, PodDiagnostics};

pub const TESTS: &[Test] = &[
    ("node_reports_sockets_oom_kills_and_similar_images", node_facts),
    ("denied_request_of_a_pod_is_recorded", denial),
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
    let (local, open) = (server("local", "127.0.0.1:8080"), server("open", "0.0.0.0:9090"));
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
    let denied = cluster.rkubectl(&["--as=stranger", "get", "--raw", &path]).fails();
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
