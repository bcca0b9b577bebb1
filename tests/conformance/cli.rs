//! Runs upstream's kubectl commands with the real kubectl and checks their output.

use crate::image::SERVER;
use crate::steps::{IMAGE, KUBECTL, SECOND_IMAGE};
use crate::wire::{pod, until};
use crate::world::{Test, TestContext};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

macro_rules! tests {
    ($($title:literal => $run:expr;)*) => {
        pub const TESTS: &[Test] = &[$(Test::new(
            concat!("[sig-cli] Kubectl ", $title, " [Conformance]"),
            |ctx| Box::pin(async move { $run(&Kubectl { ctx }).await }),
        )),*];
    };
}

tests! {
    "client Guestbook application should create and stop a working application" => guestbook;
    "client Kubectl api-versions should check if v1 is in available api versions" => api_versions;
    "client Kubectl cluster-info should check if Kubernetes control plane services is included in cluster-info" => cluster_info;
    "client Kubectl describe should check if kubectl describe prints relevant information for rc and pods" => describe;
    "client Kubectl diff should check if kubectl diff finds a difference for Deployments" => diff;
    "client Kubectl expose should create services for rc" => expose;
    "client Kubectl label should update the label on a resource" => label;
    "client Kubectl patch should add annotations for pods in rc" => patch;
    "client Kubectl replace should update a single-container pod's image" => replace;
    "client Kubectl run pod should create a pod from an image when restart is Never" => run_pod;
    "client Kubectl server-side dry-run should check if kubectl can dry-run update Pods" => dry_run;
    "client Kubectl version should check is all data is printed" => version;
    "client Update Demo should create and stop a replication controller" => update_demo;
    "client Update Demo should scale a replication controller" => scaled_demo;
    "logs logs should be able to retrieve and filter logs" => logs;
}

/// Runs this machine's newest kubectl in the test's namespace.
struct Kubectl<'a> {
    ctx: &'a TestContext<'a>,
}

impl Kubectl<'_> {
    fn namespace(&self) -> &str {
        self.ctx.namespace()
    }

    /// Runs kubectl with this standard input and returns its output.
    fn with(&self, args: &[&str], input: &str) -> String {
        let args = [&["-n", self.namespace()], args].concat();
        self.ctx.cluster.kubectl_with(&KUBECTL, &args, input).ok()
    }

    fn run(&self, args: &[&str]) -> String {
        self.with(args, "")
    }

    async fn running(&self, name: &str) -> Result<Value> {
        let path = format!("{}/{name}", self.ctx.path("v1", "pods"));
        self.ctx.rest().wait(&path, |pod| pod["status"]["phase"] == "Running").await
    }

    /// Creates a ReplicationController with one pod, waits until the pod runs, and returns the pod's name.
    async fn controller(&self) -> Result<String> {
        let labels = json!({"app": "agnhost", "role": "primary"});
        let mut container = pod("")["spec"]["containers"][0].clone();
        container["ports"] = json!([{"name": "agnhost-server", "containerPort": 6379}]);
        let controller = json!({
            "apiVersion": "v1", "kind": "ReplicationController",
            "metadata": {"name": "agnhost-primary", "labels": labels},
            "spec": {"replicas": 1, "selector": labels, "template": {
                "metadata": {"labels": labels},
                "spec": {"containers": [container], "terminationGracePeriodSeconds": 1},
            }},
        });
        self.with(&["create", "-f", "-"], &controller.to_string());
        let pods = format!("{}?labelSelector=app%3Dagnhost", self.ctx.path("v1", "pods"));
        let mut name = String::new();
        until(async || {
            let running = self.ctx.rest().items(&pods).await?;
            let running = running.iter().find(|pod| pod["status"]["phase"] == "Running");
            name = running.map(crate::wire::name).transpose()?.unwrap_or_default().to_owned();
            Ok(!name.is_empty())
        })
        .await?;
        Ok(name)
    }
}

/// Checks that the text contains these strings in this order.
fn in_order(text: &str, wanted: &[&str]) -> Result<()> {
    let mut rest = text;
    for word in wanted {
        let at =
            rest.find(word).with_context(|| format!("no {word:?} in its place in:\n{text}"))?;
        rest = &rest[at + word.len()..];
    }
    Ok(())
}

async fn api_versions(kubectl: &Kubectl<'_>) -> Result<()> {
    let versions = kubectl.run(&["api-versions"]);
    ensure!(versions.lines().any(|line| line == "v1"), "{versions}");
    Ok(())
}

async fn cluster_info(kubectl: &Kubectl<'_>) -> Result<()> {
    in_order(&kubectl.run(&["cluster-info"]), &["Kubernetes control plane", "is running at"])
}

async fn version(kubectl: &Kubectl<'_>) -> Result<()> {
    in_order(&kubectl.run(&["version"]), &["Client Version: ", "Server Version: "])
}

async fn describe(kubectl: &Kubectl<'_>) -> Result<()> {
    let pod = kubectl.controller().await?;
    in_order(
        &kubectl.run(&["describe", "pod", &pod]),
        &[
            "Name:",
            &pod,
            "Namespace:",
            kubectl.namespace(),
            "Node:",
            "Labels:",
            "app=agnhost",
            "role=primary",
            "Annotations:",
            "Status:",
            "Running",
            "IP:",
            "Controlled By:",
            "ReplicationController/agnhost-primary",
            "Image:",
            IMAGE,
            "State:",
            "Running",
            "QoS Class:",
            "BestEffort",
        ],
    )?;
    in_order(
        &kubectl.run(&["describe", "rc", "agnhost-primary"]),
        &[
            "Name:",
            "agnhost-primary",
            "Namespace:",
            kubectl.namespace(),
            "Selector:",
            "app=agnhost,role=primary",
            "Labels:",
            "app=agnhost",
            "role=primary",
            "Annotations:",
            "Replicas:",
            "1 current",
            "1 desired",
            "Pods Status:",
            "1 Running",
            "0 Waiting",
            "0 Succeeded",
            "0 Failed",
            "Pod Template:",
            "Labels:",
            "app=agnhost",
            "role=primary",
            "Containers:",
            "Image:",
            IMAGE,
            "Port:",
            "6379/TCP",
            "Environment:",
            "<none>",
            "Mounts:",
            "<none>",
            "Volumes:",
            "<none>",
            "Events:",
        ],
    )?;
    let node = kubectl.running(&pod).await?;
    let node = crate::wire::text(&node, "/spec/nodeName")?;
    in_order(
        &kubectl.run(&["describe", "node", node]),
        &[
            "Name:",
            node,
            "Labels:",
            "Annotations:",
            "CreationTimestamp:",
            "Conditions:",
            "Type",
            "Status",
            "LastHeartbeatTime",
            "LastTransitionTime",
            "Reason",
            "Message",
            "Addresses:",
            "Capacity:",
            "Version:",
            "Kubelet Version:",
            "Pods:",
        ],
    )?;
    let described = kubectl.run(&["describe", "namespace", kubectl.namespace()]);
    in_order(
        &described,
        &["Name:", kubectl.namespace(), "Labels:", "Annotations:", "Status:", "Active"],
    )
}

async fn diff(kubectl: &Kubectl<'_>) -> Result<()> {
    let deployment = |image: &str| {
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "httpd-deployment"},
            "spec": {
                "replicas": 1, "selector": {"matchLabels": {"app": "httpd"}},
                "template": {
                    "metadata": {"labels": {"app": "httpd"}},
                    "spec": {"containers": [{"name": "httpd", "image": image}]},
                },
            },
        })
        .to_string()
    };
    kubectl.with(&["create", "-f", "-"], &deployment(IMAGE));
    let args = ["-n", kubectl.namespace(), "diff", "-f", "-"];
    let other = deployment(SECOND_IMAGE);
    let ran = kubectl.ctx.cluster.kubectl_with(&KUBECTL, &args, &other);
    ensure!(ran.code == 1, "a difference is 1: {ran:?}");
    in_order(&ran.stdout, &["-", IMAGE, "+", SECOND_IMAGE])
}

async fn expose(kubectl: &Kubectl<'_>) -> Result<()> {
    let pod = kubectl.controller().await?;
    let ip = kubectl.running(&pod).await?["status"]["podIP"].clone();
    let rest = kubectl.ctx.rest();
    for (what, name, port) in [("rc", "rm2", 1234), ("service", "rm3", 2345)] {
        let of = if what == "rc" { "agnhost-primary" } else { "rm2" };
        let port_flag = format!("--port={port}");
        let name_flag = format!("--name={name}");
        kubectl.run(&["expose", what, of, &name_flag, &port_flag, "--target-port=6379"]);
        let path = format!("{}/{name}", kubectl.ctx.path("v1", "services"));
        let service = rest.get(&path).await?;
        let ports = service["spec"]["ports"].as_array().cloned().unwrap_or_default();
        ensure!(ports.len() == 1 && ports[0]["port"] == port, "{service}");
        ensure!(ports[0]["targetPort"] == 6379, "{service}");
        let selector = format!("labelSelector=kubernetes.io%2Fservice-name%3D{name}");
        let slices = kubectl.ctx.path("discovery.k8s.io/v1", "endpointslices");
        until(async || {
            let slices = rest.items(&format!("{slices}?{selector}")).await?;
            let to_pod = |slice: &Value| {
                slice["ports"][0]["port"] == 6379 && slice["endpoints"][0]["addresses"][0] == ip
            };
            Ok(slices.iter().any(to_pod))
        })
        .await?;
    }
    Ok(())
}

fn pause(name: &str) -> String {
    let mut pod = pod(name);
    pod["metadata"]["labels"] = json!({"name": name});
    pod.to_string()
}

async fn label(kubectl: &Kubectl<'_>) -> Result<()> {
    kubectl.with(&["create", "-f", "-"], &pause("pause"));
    kubectl.running("pause").await?;
    kubectl.run(&["label", "pods", "pause", "testing-label=testing-label-value"]);
    let shown = kubectl.run(&["get", "pod", "pause", "-L", "testing-label"]);
    ensure!(shown.contains("testing-label-value"), "{shown}");
    kubectl.run(&["label", "pods", "pause", "testing-label-"]);
    let shown = kubectl.run(&["get", "pod", "pause", "-L", "testing-label"]);
    ensure!(!shown.contains("testing-label-value"), "{shown}");
    Ok(())
}

async fn patch(kubectl: &Kubectl<'_>) -> Result<()> {
    let pod = kubectl.controller().await?;
    kubectl.run(&["patch", "pod", &pod, "-p", "{\"metadata\":{\"annotations\":{\"x\":\"y\"}}}"]);
    let patched = kubectl.running(&pod).await?;
    ensure!(patched["metadata"]["annotations"]["x"] == "y", "{patched}");
    Ok(())
}

/// Creates a pod with `kubectl run` and waits until it runs.
async fn run_labelled(kubectl: &Kubectl<'_>) -> Result<()> {
    let image = format!("--image={}", IMAGE);
    kubectl.run(&["run", "e2e-test-httpd-pod", &image, "--labels=run=e2e-test-httpd-pod"]);
    kubectl.running("e2e-test-httpd-pod").await.map(drop)
}

async fn replace(kubectl: &Kubectl<'_>) -> Result<()> {
    run_labelled(kubectl).await?;
    let shown = kubectl.run(&["get", "pod", "e2e-test-httpd-pod", "-o", "json"]);
    let other = shown.replace(IMAGE, SECOND_IMAGE);
    kubectl.with(&["replace", "-f", "-"], &other);
    let replaced = kubectl.running("e2e-test-httpd-pod").await?;
    let image = &replaced["spec"]["containers"][0]["image"];
    ensure!(image == SECOND_IMAGE, "{replaced}");
    Ok(())
}

async fn dry_run(kubectl: &Kubectl<'_>) -> Result<()> {
    run_labelled(kubectl).await?;
    let patch = json!({"spec": {"containers": [
        {"name": "e2e-test-httpd-pod", "image": SECOND_IMAGE},
    ]}});
    let patch = patch.to_string();
    kubectl.run(&["patch", "pod", "e2e-test-httpd-pod", "-p", &patch, "--dry-run=server"]);
    let kept = kubectl.running("e2e-test-httpd-pod").await?;
    ensure!(kept["spec"]["containers"][0]["image"] == IMAGE, "{kept}");
    Ok(())
}

async fn run_pod(kubectl: &Kubectl<'_>) -> Result<()> {
    let image = format!("--image={}", IMAGE);
    kubectl.run(&["run", "e2e-test-httpd-pod", "--restart=Never", &image]);
    let path = format!("{}/e2e-test-httpd-pod", kubectl.ctx.path("v1", "pods"));
    let pod = kubectl.ctx.rest().get(&path).await?;
    ensure!(pod["spec"]["containers"][0]["image"] == IMAGE, "{pod}");
    ensure!(pod["spec"]["restartPolicy"] == "Never", "{pod}");
    kubectl.run(&["delete", "pods", "e2e-test-httpd-pod", "--grace-period=1"]);
    Ok(())
}

async fn logs(kubectl: &Kubectl<'_>) -> Result<()> {
    let mut talker = pod("logs");
    let talk = "for i in 1 2 3; do echo $i; sleep 1; done; echo a longer last line; sleep 1000";
    talker["spec"]["containers"][0]["command"] = json!(["/bin/sh", "-c", talk]);
    kubectl.with(&["create", "-f", "-"], &talker.to_string());
    kubectl.running("logs").await?;
    until(async || Ok(kubectl.run(&["logs", "logs", "main"]).contains("last line"))).await?;
    let tail = kubectl.run(&["logs", "logs", "main", "--tail=1"]);
    ensure!(tail == "a longer last line\n", "{tail:?}");
    let limited = kubectl.run(&["logs", "logs", "main", "--limit-bytes=1"]);
    ensure!(limited == "1", "{limited:?}");
    let stamped = kubectl.run(&["logs", "logs", "main", "--tail=1", "--timestamps"]);
    let (time, line) = stamped.split_once(' ').context("a time and a line")?;
    time.parse::<jiff::Timestamp>()?;
    ensure!(line == "a longer last line\n", "{stamped:?}");
    let count = |since: &str| kubectl.run(&["logs", "logs", "main", since]).lines().count();
    let all = kubectl.run(&["logs", "logs", "main"]).lines().count();
    ensure!(count("--since=24h") == all && all == 4, "{all} lines");
    // `--since=1s` hides the lines once they are older than a second.
    until(async || Ok(count("--since=1s") < all)).await
}

/// Creates the demo's ReplicationController with kubectl and returns its manifest.
fn demo(kubectl: &Kubectl<'_>, replicas: usize) -> String {
    let labels = json!({"name": "update-demo"});
    let container = json!({
        "name": "update-demo", "image": IMAGE, "ports": [{"containerPort": 8080}],
    });
    let manifest = json!({
        "apiVersion": "v1", "kind": "ReplicationController",
        "metadata": {"name": "update-demo-nautilus", "labels": labels},
        "spec": {"replicas": replicas, "selector": labels, "template": {
            "metadata": {"labels": labels}, "spec": {"containers": [container]},
        }},
    });
    kubectl.with(&["create", "-f", "-"], &manifest.to_string());
    manifest.to_string()
}

const NAMES: &str = "--template={{range.items}}{{.metadata.name}} {{end}}";
/// Upstream's template, which prints "true" if the pod's container is running.
const RUNNING: &str = "--template={{if (exists . \"status\" \"containerStatuses\")}}{{range .status.containerStatuses}}{{if (and (eq .name \"update-demo\") (exists . \"state\" \"running\"))}}true{{end}}{{end}}{{end}}";
const IMAGES: &str = "--template={{if (exists . \"spec\" \"containers\")}}{{range .spec.containers}}{{if eq .name \"update-demo\"}}{{.image}}{{end}}{{end}}{{end}}";

/// Waits until this many demo pods run and each responds through the API server's proxy.
async fn shown(kubectl: &Kubectl<'_>, replicas: usize) -> Result<()> {
    let list = ["get", "pods", "-o", "template", NAMES, "-l", "name=update-demo"];
    until(async || {
        let names = kubectl.run(&list);
        let names: Vec<&str> = names.split_whitespace().collect();
        let running =
            |name: &&str| kubectl.run(&["get", "pods", name, "-o", "template", RUNNING]) == "true";
        Ok(names.len() == replicas && names.iter().all(running))
    })
    .await?;
    for name in kubectl.run(&list).split_whitespace() {
        let image = kubectl.run(&["get", "pods", name, "-o", "template", IMAGES]);
        ensure!(image == IMAGE, "{image}");
        let path = format!("{}/{name}/proxy/", kubectl.ctx.path("v1", "pods"));
        // A running pod may not be listening yet.
        until(async || {
            let page = kubectl.ctx.rest().text(&path).await;
            Ok(page.is_ok_and(|page| page.contains(&format!("Hello from {name}"))))
        })
        .await?;
    }
    Ok(())
}

async fn update_demo(kubectl: &Kubectl<'_>) -> Result<()> {
    let manifest = demo(kubectl, 2);
    shown(kubectl, 2).await?;
    kubectl.with(&["delete", "--grace-period=0", "--force", "-f", "-"], &manifest);
    let left = kubectl.run(&["get", "rc,svc", "-l", "name=update-demo", "--no-headers"]);
    ensure!(left.is_empty(), "{left}");
    let pods = ["get", "pods", "-l", "name=update-demo", "--no-headers"];
    until(async || Ok(kubectl.run(&pods).is_empty())).await
}

async fn scaled_demo(kubectl: &Kubectl<'_>) -> Result<()> {
    let manifest = demo(kubectl, 2);
    shown(kubectl, 2).await?;
    for replicas in [1, 2] {
        let wanted = format!("--replicas={replicas}");
        kubectl.run(&["scale", "rc", "update-demo-nautilus", &wanted, "--timeout=5m"]);
        shown(kubectl, replicas).await?;
    }
    kubectl.with(&["delete", "--grace-period=0", "--force", "-f", "-"], &manifest);
    Ok(())
}

/// One guestbook tier: a Service with one port and its Deployment.
fn part(name: &str, replicas: u32, port: u16, args: &[&str]) -> [Value; 2] {
    let labels = json!({"app": name});
    let args = [&["guestbook"], args].concat();
    let container = json!({"name": "server", "image": SERVER, "args": args});
    let service = json!({"apiVersion": "v1", "kind": "Service",
        "metadata": {"name": name, "labels": labels},
        "spec": {"selector": labels, "ports": [{"port": port}]}});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": name}, "spec": {"replicas": replicas,
            "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels},
                "spec": {"terminationGracePeriodSeconds": 0, "containers": [container]}}}});
    [service, deployment]
}

async fn guestbook(kubectl: &Kubectl<'_>) -> Result<()> {
    let parts = [
        part("agnhost-replica", 2, 6379, &["--port=6379", "--replicaof=agnhost-primary:6379"]),
        part("agnhost-primary", 1, 6379, &["--port=6379"]),
        part("frontend", 3, 80, &["--port=80", "--backend-port=6379"]),
    ]
    .concat();
    for object in &parts {
        kubectl.with(&["create", "-f", "-"], &object.to_string());
    }
    let frontend = kubectl.ctx.path("v1", "services") + "/frontend/proxy/guestbook?key=messages";
    let responds = async |query: &str, wanted: Value| {
        // The tiers need some time to connect to each other.
        until(async || {
            let page = kubectl.ctx.rest().text(&format!("{frontend}&{query}")).await;
            Ok(page.is_ok_and(|page| serde_json::from_str(&page).is_ok_and(|p: Value| p == wanted)))
        })
        .await
    };
    responds("cmd=get&value=", json!({"data": ""})).await?;
    responds("cmd=set&value=TestEntry", json!({"message": "Updated"})).await?;
    responds("cmd=get&value=", json!({"data": "TestEntry"})).await?;
    for object in &parts {
        let delete = ["delete", "--grace-period=0", "--force", "-f", "-"];
        kubectl.with(&delete, &object.to_string());
    }
    Ok(())
}
