//! Tests of a whole kubelet against an in-memory API server and a fake runtime.

mod containers;
mod csi;
mod devices;
mod dra;
mod eviction;
mod full_disk;
mod images;
mod kept;
mod lifecycle;
mod limits;
mod predecessors;
mod runtime;
mod shutdown;
mod starts;
mod support;
mod tls;
mod user_namespaces;
mod volumes;

use k8s_openapi::ByteString;
use rkube_cri::config::ContainerConfig;
use rkube_cri::{Call, Code, CriError, FakeRuntime, Runtime};
use rkube_kubelet::{KubeletConfig, NoPodNetwork, run};
use rkube_process::Tasks;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use support::{Api, node_dir, with_own_mounts};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

struct Node {
    api: Api,
    runtime: Arc<FakeRuntime>,
    dir: PathBuf,
    stop: CancellationToken,
    task: Option<JoinHandle<()>>,
    settings: fn(KubeletConfig) -> KubeletConfig,
}

impl Node {
    async fn start() -> Self {
        Self::start_with(|config| config).await
    }

    /// Starts a node with modified settings.
    async fn start_with(settings: fn(KubeletConfig) -> KubeletConfig) -> Self {
        let api = Api::new();
        let runtime = Arc::new(FakeRuntime::default());
        let dir = node_dir();
        with_own_mounts();
        let mut node =
            Self { api, runtime, dir, stop: CancellationToken::new(), task: None, settings };
        node.run();
        node
    }

    fn run(&mut self) {
        let config = (self.settings)(KubeletConfig {
            node_name: "n1".into(),
            node_ip: Some(IpAddr::from([192, 0, 2, 1]).into()),
            data_dir: self.dir.clone(),
            kubelet_root_dir: self.dir.join("kubelet"),
            // This test must not touch the host's cgroups.
            cgroup_root: String::new(),
            cluster_id: "c1".into(),
            ..KubeletConfig::default()
        });
        self.stop = CancellationToken::new();
        let client = self.api.client();
        let runtime = self.runtime.clone();
        let stop = self.stop.clone();
        self.task = Some(tokio::spawn(async move {
            run(config, client, runtime, Arc::new(NoPodNetwork), Tasks::default(), stop)
                .await
                .unwrap();
        }));
    }

    async fn stop(&mut self) {
        self.stop.cancel();
        self.task.take().unwrap().await.unwrap();
    }

    async fn restart(&mut self) {
        self.stop().await;
        self.run();
    }

    fn pod(&self, name: &str, spec: Value) -> String {
        let path = format!("/api/v1/namespaces/default/pods/{name}");
        let mut spec = spec;
        spec["nodeName"] = "n1".into();
        let status = json!({"phase": "Pending", "conditions": [{"type": "example.com/other", "status": "True"}]});
        self.api.put(&path, json!({"metadata": {"generation": 1}, "spec": spec, "status": status}));
        path
    }

    /// The number of a pod's status writes in the phase Running. On a busy machine, a write as Pending precedes them.
    fn running_reports(&self, name: &str) -> usize {
        let reports = self.api.writes(&format!("pods/{name}/status"));
        reports.iter().filter(|report| phase(Some(report)) == "Running").count()
    }

    /// Delays every call of a CRI method.
    fn delay(&self, operation: &'static str, delay: Duration) {
        self.runtime.script(|script| _ = script.delays.insert(operation, delay));
    }

    /// Waits until the pod's first container runs and returns its ID.
    async fn running(&self, pod: &str) -> String {
        let runs = |pod: Option<&Value>| container(pod, 0)["state"]["running"].is_object();
        let pod = self.api.until(pod, "running", runs).await;
        container(Some(&pod), 0)["containerID"].as_str().unwrap().replace("containerd://", "")
    }

    /// The config with which a pod's first container was created, once it runs.
    async fn container_config(&self, pod: &str) -> ContainerConfig {
        self.runtime.config_of(&self.running(pod).await).unwrap()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

fn phase(object: Option<&Value>) -> &str {
    object.and_then(|pod| pod["status"]["phase"].as_str()).unwrap_or_default()
}

fn condition(object: Option<&Value>, name: &str) -> String {
    let conditions = object.and_then(|pod| pod["status"]["conditions"].as_array());
    let found = conditions.into_iter().flatten().find(|c| c["type"] == name);
    found.and_then(|c| c["status"].as_str()).unwrap_or_default().to_owned()
}

fn container(object: Option<&Value>, at: usize) -> &Value {
    static NULL: Value = Value::Null;
    object.map_or(&NULL, |pod| &pod["status"]["containerStatuses"][at])
}

#[tokio::test]
async fn node_registers_and_is_ready_once_it_has_a_pod_cidr() {
    let node = Node::start().await;
    let path = "/api/v1/nodes/n1";
    let seen = node.api.until(path, "registered", |n| condition(n, "Ready") == "False").await;
    assert_eq!(seen["metadata"]["labels"]["kubernetes.io/hostname"], "n1");
    assert_eq!(seen["status"]["addresses"][0]["address"], "192.0.2.1");
    let mut with_range = node.api.until(path, "listed", |n| n.is_some()).await;
    with_range["spec"]["podCIDR"] = "10.42.0.0/24".into();
    node.api.put(path, with_range);
    node.api.until(path, "Ready", |n| condition(n, "Ready") == "True").await;
    let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n1";
    node.api.until(lease, "there", |lease| lease.is_some()).await;
}

#[tokio::test]
async fn pod_is_reported_as_running_once_and_is_removed_when_deleted() {
    let node = Node::start().await;
    node.runtime.add_image("web:1");
    let path = node.pod("web", json!({"containers": [{"name": "app", "image": "web:1"}]}));
    let pod = node.api.until(&path, "running", |pod| phase(pod) == "Running").await;
    assert_eq!(condition(Some(&pod), "Ready"), "True");
    assert_eq!(condition(Some(&pod), "example.com/other"), "True", "others' conditions stay");
    assert_eq!(condition(Some(&pod), "PodScheduled"), "True", "also without a scheduler");
    assert_eq!(pod["status"]["hostIP"], "192.0.2.1");
    assert_eq!(pod["status"]["containerStatuses"][0]["ready"], true);
    assert_eq!(node.running_reports("web"), 1);
    assert_eq!(
        node.runtime.calls(),
        [
            Call::RunSandbox("web".into(), 0),
            Call::Create("app".into(), 0),
            Call::Start("app".into())
        ]
    );
    node.api.delete(&path, 30);
    node.api.until(&path, "gone", |pod| pod.is_none()).await;
    let reports = node.api.writes("pods/web/status");
    let last = reports.last().unwrap();
    assert_eq!(last["status"]["phase"], "Failed", "exit code 143 is a failure: {last}");
    let uid = pod["metadata"]["uid"].as_str().unwrap().to_owned();
    let left = node.dir.join("pods").join(uid);
    tokio::time::timeout(Duration::from_secs(10), async {
        while left.exists() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await
    .unwrap();
    let reasons = node.api.reasons();
    for reason in ["Pulled", "Created", "Started", "Killing"] {
        assert!(reasons.iter().any(|r| r == reason), "{reason} in {reasons:?}");
    }
}

#[tokio::test]
async fn missing_image_is_reported_with_the_registrys_message() {
    let node = Node::start().await;
    node.runtime.script(|script| {
        script.missing_images.insert("none:1".into());
    });
    let path = node.pod("web", json!({"containers": [{"name": "app", "image": "none:1"}]}));
    let waiting = |pod: Option<&Value>| container(pod, 0)["state"]["waiting"].clone();
    let pod =
        node.api.until(&path, "failing", |pod| waiting(pod)["reason"] == "ErrImagePull").await;
    assert!(waiting(Some(&pod))["message"].as_str().unwrap().contains("none:1: not found"));
    node.api.delete(&path, 30);
    node.api.until(&path, "gone", |pod| pod.is_none()).await;
}

#[tokio::test]
async fn crashed_container_restarts_immediately_then_backs_off() {
    let node = Node::start().await;
    node.runtime.add_image("web:1");
    let path = node.pod("web", json!({"containers": [{"name": "app", "image": "web:1"}]}));
    let first = node.api.until(&path, "running", |pod| phase(pod) == "Running").await;
    let id = |pod: &Value| {
        let full = pod["status"]["containerStatuses"][0]["containerID"].as_str().unwrap();
        full.trim_start_matches("containerd://").to_owned()
    };
    node.runtime.exit(&id(&first), 3, "Error");
    let again = |pod: Option<&Value>| {
        container(pod, 0)["restartCount"] == 1 && !container(pod, 0)["state"]["running"].is_null()
    };
    let second = node.api.until(&path, "restarted", again).await;
    assert_eq!(second["status"]["containerStatuses"][0]["lastState"]["terminated"]["exitCode"], 3);
    node.runtime.exit(&id(&second), 4, "Error");
    let waits =
        |pod: Option<&Value>| container(pod, 0)["state"]["waiting"]["reason"] == "CrashLoopBackOff";
    let third = node.api.until(&path, "backing off", waits).await;
    let status = &third["status"]["containerStatuses"][0];
    assert_eq!(status["lastState"]["terminated"]["exitCode"], 4);
    let message = status["state"]["waiting"]["message"].as_str().unwrap();
    assert!(
        message.starts_with("back-off 10s restarting failed container=app pod=web_default("),
        "{message}"
    );
}

#[tokio::test]
async fn restarted_kubelet_adopts_running_pods_unchanged() {
    let mut node = Node::start().await;
    node.runtime.add_image("web:1");
    let probe = json!({"exec": {"command": ["true"]}, "periodSeconds": 1});
    let path = node.pod(
        "web",
        json!({"containers": [
        {"name": "app", "image": "web:1", "readinessProbe": probe}]}),
    );
    node.api.until(&path, "ready", |pod| condition(pod, "Ready") == "True").await;
    let changing = |calls: Vec<Call>| calls.iter().filter(|c| !matches!(c, Call::Exec(..))).count();
    let before = changing(node.runtime.calls());
    let reports = node.api.writes("pods/web/status").len();
    node.restart().await;
    // A second pod proves that the restarted kubelet is running.
    let other = node.pod("other", json!({"containers": [{"name": "app", "image": "web:1"}]}));
    node.api.until(&other, "running", |pod| phase(pod) == "Running").await;
    assert_eq!(changing(node.runtime.calls()), before + 3);
    assert_eq!(node.api.writes("pods/web/status").len(), reports, "there is nothing new to report");
}

#[tokio::test]
async fn orphaned_containers_are_terminated() {
    let mut node = Node::start().await;
    node.runtime.add_image("web:1");
    let path = node.pod("web", json!({"containers": [{"name": "app", "image": "web:1"}]}));
    node.api.until(&path, "running", |pod| phase(pod) == "Running").await;
    node.stop().await;
    node.api.delete(&path, 0);
    node.run();
    tokio::time::timeout(Duration::from_secs(10), async {
        while !node.runtime.calls().iter().any(|c| matches!(c, Call::RemoveSandbox(_))) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn init_containers_run_sequentially() {
    let node = Node::start().await;
    node.runtime.add_image("web:1");
    node.runtime.script(|script| {
        script.exits.insert("one".into(), 0);
        script.exits.insert("two".into(), 0);
    });
    let path = node.pod(
        "web",
        json!({
        "initContainers": [
            {"name": "one", "image": "web:1"},
            {"name": "side", "image": "web:1", "restartPolicy": "Always"},
            {"name": "two", "image": "web:1"}],
        "containers": [{"name": "app", "image": "web:1"}]}),
    );
    node.api.until(&path, "running", |pod| condition(pod, "Ready") == "True").await;
    let starts: Vec<String> = node
        .runtime
        .calls()
        .into_iter()
        .filter_map(|call| match call {
            Call::Start(name) => Some(name),
            _ => None,
        })
        .collect();
    assert_eq!(starts, ["one", "side", "two", "app"]);
    node.api.delete(&path, 30);
    node.api.until(&path, "gone", |pod| pod.is_none()).await;
    let stops: Vec<String> = node
        .runtime
        .calls()
        .into_iter()
        .filter_map(|call| match call {
            Call::Stop(name, _) => Some(name),
            _ => None,
        })
        .collect();
    assert_eq!(stops, ["app", "side"], "sidecars last");
}

#[tokio::test]
async fn failing_liveness_probe_restarts_the_container() {
    let node = Node::start().await;
    node.runtime.add_image("web:1");
    node.runtime.script(|script| {
        script.exec_codes.insert("check".into(), 1);
    });
    let probe = json!({"exec": {"command": ["check"]}, "periodSeconds": 1, "failureThreshold": 1});
    let path = node.pod(
        "web",
        json!({"containers": [
        {"name": "app", "image": "web:1", "livenessProbe": probe}]}),
    );
    node.api.until(&path, "restarted", |pod| container(pod, 0)["restartCount"] == 1).await;
    let reasons = node.api.reasons();
    assert!(reasons.iter().any(|r| r == "Unhealthy") && reasons.iter().any(|r| r == "Killing"));
}

#[tokio::test]
async fn pod_whose_container_exits_with_zero_succeeds() {
    let node = Node::start().await;
    node.runtime.add_image("web:1");
    node.runtime.script(|script| {
        script.exits.insert("app".into(), 0);
    });
    let path = node.pod(
        "job",
        json!({"restartPolicy": "Never",
        "containers": [{"name": "app", "image": "web:1"}]}),
    );
    let pod = node.api.until(&path, "done", |pod| phase(pod) == "Succeeded").await;
    assert_eq!(pod["status"]["containerStatuses"][0]["state"]["terminated"]["reason"], "Completed");
}

#[tokio::test]
async fn env_and_volumes_are_populated_from_api_objects() {
    let node = Node::start().await;
    node.runtime.add_image("web:1");
    let map = "/api/v1/namespaces/default/configmaps/settings";
    let path = node.pod("web", json!({
        "volumes": [{"name": "v", "configMap": {"name": "settings"}}],
        "containers": [{"name": "app", "image": "web:1", "args": ["$(COLOR)"],
            "env": [{"name": "COLOR", "valueFrom": {"configMapKeyRef": {"name": "settings", "key": "color"}}}],
            "volumeMounts": [{"name": "v", "mountPath": "/v"}]}]}));
    tokio::time::timeout(Duration::from_secs(10), async {
        while !node.api.reasons().iter().any(|r| r == "FailedMount") {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await
    .unwrap();
    let names_cause = |pod: Option<&Value>| {
        let pod = pod.unwrap_or(&Value::Null);
        let message = &pod["status"]["containerStatuses"][0]["state"]["waiting"]["message"];
        message.as_str().is_some_and(|message| message.contains(r#""settings" not found"#))
    };
    node.api.until(&path, "waiting for the ConfigMap", names_cause).await;
    node.api.put(map, json!({"data": {"color": "blue"}}));
    let pod = node.api.until(&path, "running", |pod| phase(pod) == "Running").await;
    let id = pod["status"]["containerStatuses"][0]["containerID"].as_str().unwrap();
    let config = node.runtime.config_of(id.trim_start_matches("containerd://")).unwrap();
    assert_eq!(config.args, ["blue"]);
    let mount = config.mounts.iter().find(|m| m.container_path == "/v").unwrap();
    let file = std::path::Path::new(&mount.host_path).join("color");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "blue");
    node.api.put(map, json!({"data": {"color": "red"}}));
    tokio::time::timeout(Duration::from_secs(10), async {
        while std::fs::read_to_string(&file).unwrap_or_default() != "red" {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn a_volume_that_no_container_uses_does_not_block_the_pod() {
    let node = Node::start().await;
    node.runtime.add_image("web:1");
    let volumes = json!([{"name": "tls", "secret": {"secretName": "missing"}},
        {"name": "socket", "hostPath": {"path": "/no/such", "type": "Socket"}}]);
    let containers = json!([{"name": "c", "image": "web:1"}]);
    let path = node.pod("web", json!({"volumes": volumes, "containers": containers}));
    node.api.until(&path, "running", |pod| phase(pod) == "Running").await;
}

#[tokio::test]
async fn runtime_class_and_stop_signal_reach_the_runtime() {
    let node = Node::start().await;
    node.runtime.add_image("web:1");
    node.runtime.script(|script| {
        script.handlers.insert("gvisor".into());
    });
    node.api.put("/apis/node.k8s.io/v1/runtimeclasses/safe", json!({"handler": "gvisor"}));
    let container =
        json!({"name": "app", "image": "web:1", "lifecycle": {"stopSignal": "SIGUSR1"}});
    let path = node.pod("web", json!({"runtimeClassName": "safe", "containers": [container]}));
    node.api.until(&path, "running", |pod| phase(pod) == "Running").await;
    assert_eq!(node.runtime.list_sandboxes().await.unwrap()[0].handler, "gvisor");
    node.api.delete(&path, 30);
    node.api.until(&path, "gone", |pod| pod.is_none()).await;
    assert!(node.runtime.calls().contains(&Call::Signal("app".into(), 10)));
}

#[tokio::test]
async fn pod_with_unsupported_requirements_does_not_start() {
    let node = Node::start().await;
    node.runtime.add_image("web:1");
    node.api.put("/apis/node.k8s.io/v1/runtimeclasses/safe", json!({"handler": "gvisor"}));
    let cases = [
        (
            "missing",
            json!({"runtimeClassName": "none"}),
            "runtimeclass.node.k8s.io \"none\" not found",
        ),
        ("unknown", json!({"runtimeClassName": "safe"}), "no runtime for \"gvisor\" is configured"),
        ("users", json!({"hostUsers": false}), "spec.hostUsers cannot be applied"),
    ];
    for (name, mut spec, words) in cases {
        spec["containers"] = json!([{"name": "app", "image": "web:1"}]);
        node.pod(name, spec);
        let has_event = || {
            let events = node.api.writes("/events");
            let message = |event: &Value| event["message"].as_str().unwrap_or_default().to_owned();
            let mut of_sandbox = events.iter().filter(|e| e["reason"] == "FailedCreatePodSandBox");
            of_sandbox.any(|event| message(event).contains(words))
        };
        let wait = async {
            while !has_event() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), wait).await.expect(words);
    }
    assert!(!node.runtime.calls().iter().any(|call| matches!(call, Call::Create(..))));
}

#[tokio::test]
async fn every_matching_credential_is_tried() {
    let node = Node::start().await;
    node.runtime.script(|script| {
        let denied = CriError::new("PullImage", "reg.x/a:1", Code::Other, "401 Unauthorized");
        script.failures.insert("PullImage", vec![denied]);
    });
    let users = json!({"reg.x/a": {"username": "old"}, "*.x": {"username": "new"}}).to_string();
    let data = json!({".dockercfg": ByteString(users.into_bytes())});
    node.api.put("/api/v1/namespaces/default/secrets/both", json!({"data": data}));
    let containers = json!([{"name": "app", "image": "reg.x/a:1"}]);
    let secrets = json!([{"name": "both"}]);
    let path = node.pod("web", json!({"imagePullSecrets": secrets, "containers": containers}));
    node.api.until(&path, "running", |pod| phase(pod) == "Running").await;
    assert_eq!(node.runtime.pulled_by(), ["old", "new"]);
}
