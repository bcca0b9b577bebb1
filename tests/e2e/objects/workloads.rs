//! Basic workload operations, as a new user performs them.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::{eventually, run};

pub const TESTS: &[Test] = &[
    ("a_deployment_runs_serves_scales_and_rolls", deployment),
    ("a_deleted_pod_is_replaced", replaced),
    ("pods_reach_each_other_across_nodes", across_nodes),
    ("port_forward_reaches_the_pod", port_forward),
    ("missing_image_is_reported", no_image),
    ("unschedulable_pod_reports_the_reason", fits_nowhere),
    ("a_profile_packs_the_pods_that_name_it", packed),
    ("deleting_a_namespace_empties_it", namespace_deleted),
    ("watch_reports_changes", watch),
];

const MANIFEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests/deploy.yaml");

fn deployment(cluster: &Cluster) {
    let k = |args: &[&str]| cluster.rkubectl(args);
    let applied = k(&["apply", "-f", MANIFEST]).ok();
    assert!(applied.contains("deployment.apps/web created"), "{applied}");
    k(&["rollout", "status", "deploy/web", "--timeout=90s"]).ok();
    let nodes = cluster.get(&["pods", "-l", "app=web"], "{.items[*].spec.nodeName}");
    let mut nodes: Vec<&str> = nodes.split_whitespace().collect();
    nodes.sort_unstable();
    assert_eq!(nodes, ["node-1", "node-2", "node-3"]);
    let ip = cluster.get(&["pods", "-l", "app=web"], "{.items[0].status.podIP}");
    let page = run("curl", &["-s", "--max-time", "5", &format!("http://{ip}:8080/")]).ok();
    assert!(page.starts_with("Hello from rkube from web-"), "{page}");
    // Reachable at localhost, as from a browser.
    k(&["patch", "service", "web", "-p", r#"{"spec":{"type":"LoadBalancer"}}"#]).ok();
    eventually("the page at localhost", 30, || {
        let pages = ["http://localhost/", "http://127.0.0.1/", "http://[::1]/"];
        let found = |page: &&str| run("curl", &["-s", "--max-time", "5", page]).stdout;
        pages.iter().all(|page| found(page).starts_with("Hello from rkube")).then_some(())
    });
    let expected = "http://localhost/ forwards to the service default/web\n";
    assert!(cluster.up_log().contains(expected), "{}", cluster.up_log());

    k(&["scale", "deploy/web", "--replicas=10"]).ok();
    k(&["rollout", "status", "deploy/web", "--timeout=90s"]).ok();
    assert_eq!(cluster.get(&["deploy", "web"], "{.status.readyReplicas}"), "10");
    k(&["scale", "deploy/web", "--replicas=2"]).ok();
    eventually("8 pods gone", 60, || {
        let names = cluster.get(&["pods", "-l", "app=web"], "{.items[*].metadata.name}");
        (names.split_whitespace().count() == 2).then_some(())
    });

    k(&["set", "image", "deploy/web", "web=registry.rkube.local/web:2"]).ok();
    k(&["rollout", "status", "deploy/web", "--timeout=90s"]).ok();
    let history = k(&["rollout", "history", "deploy/web"]).ok();
    assert!(history.contains('2'), "{history}");
    k(&["rollout", "undo", "deploy/web"]).ok();
    k(&["rollout", "status", "deploy/web", "--timeout=90s"]).ok();
    let image = cluster.get(&["deploy", "web"], "{.spec.template.spec.containers[0].image}");
    assert_eq!(image, "registry.rkube.local/web:1");
    let described = k(&["describe", "deploy/web"]).ok();
    assert!(described.contains("Scaled up replica set"), "{described}");
    k(&["delete", "-f", MANIFEST]).ok();
    eventually("all pods gone", 60, || {
        cluster
            .get(&["pods", "-l", "app=web"], "{.items[*].metadata.name}")
            .is_empty()
            .then_some(())
    });
}

fn replaced(cluster: &Cluster) {
    let namespace = cluster.namespace("replaced");
    let ns = namespace.name.as_str();
    cluster
        .rkubectl(&["-n", ns, "create", "deployment", "d", "--image=registry.rkube.local/web:1"])
        .ok();
    let ready = || {
        let names = cluster
            .get(&["-n", ns, "pods"], "{.items[?(@.status.phase=='Running')].metadata.name}");
        (names.split_whitespace().count() == 1).then_some(names)
    };
    let first = eventually("a pod runs", 60, ready);
    cluster.rkubectl(&["-n", ns, "delete", "pod", &first, "--wait=false"]).ok();
    eventually("another pod runs", 60, || ready().filter(|name| *name != first));
}

fn across_nodes(cluster: &Cluster) {
    let namespace = cluster.namespace("across");
    let ns = namespace.name.as_str();
    for node in ["node-1", "node-2"] {
        cluster.apply(&format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: on-{node}, namespace: {ns}}}\nspec:\n  \
             nodeName: {node}\n  containers:\n  - {{name: c, image: 'registry.rkube.local/web:1', \
             ports: [{{containerPort: 8080, hostPort: 8088}}]}}\n"
        ));
    }
    let wait = ["-n", ns, "wait", "--for=condition=Ready", "pod", "--all", "--timeout=60s"];
    cluster.rkubectl(&wait).ok();
    let ip = cluster.get(&["-n", ns, "pod", "on-node-2"], "{.status.podIP}");
    let fetch = |url: &str| {
        let args = ["-n", ns, "exec", "on-node-1", "--", "wget", "-qO-", url];
        eventually(url, 20, || {
            let ran = cluster.rkubectl(&args);
            (ran.code == 0).then_some(ran.stdout)
        })
    };
    assert!(fetch(&format!("http://{ip}:8080/")).contains("on-node-2"));
    // The host port must be reachable from this host, from a pod on another node, and from pods on the same node.
    let page = run("curl", &["-s", "--max-time", "5", "http://10.99.0.12:8088/"]).ok();
    assert!(page.contains("on-node-2"), "{page}");
    assert!(fetch("http://10.99.0.12:8088/").contains("on-node-2"));
    assert!(fetch("http://10.99.0.11:8088/").contains("on-node-1"));
}

fn port_forward(cluster: &Cluster) {
    let namespace = cluster.namespace("forward");
    let ns = namespace.name.as_str();
    cluster.rkubectl(&["-n", ns, "run", "web", "--image=registry.rkube.local/web:1"]).ok();
    cluster.rkubectl(&["-n", ns, "wait", "--for=condition=Ready", "pod/web", "--timeout=60s"]).ok();
    let stderr_file = tempfile::NamedTempFile::new().expect("a file");
    let mut child = std::process::Command::new(env!("CARGO_BIN_EXE_rkubectl"))
        .args(["-n", ns, "port-forward", "pod/web", "18080:8080", "18081:8081"])
        .env("KUBECONFIG", cluster.kubeconfig())
        .stdout(std::process::Stdio::null())
        .stderr(stderr_file.reopen().expect("a file"))
        .spawn()
        .expect("rkubectl");
    let page = eventually("a response through the tunnel", 20, || {
        let ran = run("curl", &["-s", "--max-time", "2", "http://127.0.0.1:18080/"]);
        (ran.code == 0).then_some(ran.stdout)
    });
    // Nothing listens on that port: the connection closes promptly, and stderr has the reason.
    let closed = run("curl", &["-s", "--max-time", "10", "http://127.0.0.1:18081/"]);
    let errors = eventually("the reason", 10, || {
        let text = std::fs::read_to_string(stderr_file.path()).unwrap_or_default();
        text.contains("error occurred forwarding 18081 -> 8081: ").then_some(text)
    });
    let _ = child.kill();
    let _ = child.wait();
    assert!(page.contains("from web"), "{page}");
    assert!([52, 56].contains(&closed.code), "the connection closes immediately: {closed:?}");
    assert!(errors.contains("refused"), "{errors}");
}

fn no_image(cluster: &Cluster) {
    let namespace = cluster.namespace("noimage");
    let ns = namespace.name.as_str();
    cluster.rkubectl(&["-n", ns, "run", "x", "--image=registry.rkube.local/missing:1"]).ok();
    eventually("the image's failure is reported", 60, || {
        let reason = cluster
            .get(&["-n", ns, "pod", "x"], "{.status.containerStatuses[0].state.waiting.reason}");
        ["ErrImagePull", "ImagePullBackOff"].contains(&reason.as_str()).then_some(())
    });
    let described = cluster.rkubectl(&["-n", ns, "describe", "pod", "x"]).ok();
    assert!(described.contains("not found"), "the registry's error: {described}");
}

fn fits_nowhere(cluster: &Cluster) {
    let namespace = cluster.namespace("nowhere");
    let ns = namespace.name.as_str();
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: big, namespace: {ns}}}\nspec:\n  containers:\n  \
         - {{name: c, image: 'registry.rkube.local/web:1', resources: {{requests: {{cpu: '1000'}}}}}}\n"
    ));
    let message = eventually("a condition", 20, || {
        let path = "{.status.conditions[?(@.type=='PodScheduled')].message}";
        Some(cluster.get(&["-n", ns, "pod", "big"], path)).filter(|m| !m.is_empty())
    });
    assert!(message.starts_with("0/3 nodes are available"), "{message}");
    assert!(message.contains("node-2") && message.contains("cpu"), "{message}");
}

fn packed(cluster: &Cluster) {
    let namespace = cluster.namespace("packed");
    let ns = namespace.name.as_str();
    cluster.apply(&format!(
        "apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: d, namespace: {ns}}}\nspec:\n  replicas: 4\n  \
         selector: {{matchLabels: {{app: d}}}}\n  template:\n    metadata: {{labels: {{app: d}}}}\n    spec:\n      \
         schedulerName: packed\n      containers:\n      \
         - {{name: c, image: 'registry.rkube.local/web:1', resources: {{requests: {{cpu: 10m}}}}}}\n"
    ));
    cluster.rkubectl(&["-n", ns, "rollout", "status", "deploy/d", "--timeout=90s"]).ok();
    let nodes = cluster.get(&["-n", ns, "pods"], "{.items[*].spec.nodeName}");
    let mut nodes: Vec<&str> = nodes.split_whitespace().collect();
    nodes.dedup();
    assert_eq!(nodes.len(), 1, "{nodes:?}");
    eventually("events in the profile's name", 20, || {
        let path = "{.items[?(@.reason=='Scheduled')].reportingComponent}";
        let by = cluster.get(&["-n", ns, "events"], path);
        (by.split_whitespace().collect::<Vec<_>>() == ["packed"; 4]).then_some(())
    });
}

fn namespace_deleted(cluster: &Cluster) {
    let namespace = cluster.namespace("emptied");
    let ns = namespace.name.as_str();
    cluster
        .rkubectl(&["-n", ns, "create", "deployment", "d", "--image=registry.rkube.local/web:1"])
        .ok();
    cluster.rkubectl(&["delete", "namespace", ns, "--timeout=90s"]).ok();
    assert_eq!(cluster.rkubectl(&["get", "all", "-n", ns]).stdout, "");
}

fn watch(cluster: &Cluster) {
    let namespace = cluster.namespace("watched");
    let ns = namespace.name.as_str();
    let out = tempfile::NamedTempFile::new().unwrap();
    let mut child = std::process::Command::new(env!("CARGO_BIN_EXE_rkubectl"))
        .args(["-n", ns, "get", "pods", "-w"])
        .env("KUBECONFIG", cluster.kubeconfig())
        .stdout(out.reopen().unwrap())
        .stderr(std::process::Stdio::null())
        .spawn()
        .expect("rkubectl");
    cluster.rkubectl(&["-n", ns, "run", "web", "--image=registry.rkube.local/web:1"]).ok();
    let seen = || std::fs::read_to_string(out.path()).unwrap();
    eventually("Running is seen", 60, || seen().contains("Running").then_some(()));
    cluster.rkubectl(&["-n", ns, "delete", "pod", "web"]).ok();
    eventually("Terminating is seen", 20, || seen().contains("Terminating").then_some(()));
    let _ = child.kill();
    let _ = child.wait();
    let text = seen();
    let states = ["Pending", "Running", "Terminating"];
    assert!(states.iter().all(|state| text.contains(state)), "{text}");
}
