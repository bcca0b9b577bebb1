//! A node dies during updates and Jobs: work that can move continues elsewhere, and the rest completes once the node
//! returns or is marked out of service.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::eventually;
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    ("updates_and_jobs_complete_once_a_lost_node_is_back (make soak NAME=waits)", comes_back),
    ("updates_and_jobs_complete_once_a_lost_node_is_out_of_service", out_of_service),
];

/// Pods per workload, one per node.
const PODS: usize = 3;
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
const UPDATED: [&str; 3] = ["deployment/web", "statefulset/named", "daemonset/everywhere"];

/// A workload whose pods are spread over the schedulable nodes.
fn workload(kind: &str, name: &str, mut spec: Value, pod: Value) -> Value {
    let labels = json!({ "app": name });
    let mut pod = pod;
    pod["terminationGracePeriodSeconds"] = 1.into();
    if kind != "DaemonSet" {
        pod["topologySpreadConstraints"] = json!([{
            "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "nodeTaintsPolicy": "Honor",
            "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": labels},
        }]);
    }
    spec["template"] = json!({"metadata": {"labels": labels}, "spec": pod});
    let group = if kind == "Job" { "batch/v1" } else { "apps/v1" };
    if kind != "Job" {
        spec["selector"] = json!({ "matchLabels": labels });
    }
    json!({"apiVersion": group, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

/// One workload of each kind, in a dedicated namespace.
struct Workloads<'a> {
    cluster: &'a Cluster,
    ns: &'a str,
}

impl<'a> Workloads<'a> {
    /// Creates the workloads and waits until all pods run.
    fn start(cluster: &'a Cluster, ns: &'a str) -> Self {
        let own = Workloads { cluster, ns };
        let web = json!({"containers": [{"name": "web", "image": "registry.rkube.local/web:1"}]});
        let work = json!({"restartPolicy": "Never", "containers": [{
            "name": "work", "image": "registry.rkube.local/web:1",
            "command": ["sh", "-c", "until [ -e /tmp/done ]; do sleep 0.2; done"],
        }]});
        let job = json!({"completions": PODS, "parallelism": PODS});
        let mut indexed = job.clone();
        indexed["completionMode"] = "Indexed".into();
        let items = [
            workload("Deployment", "web", json!({ "replicas": PODS }), web.clone()),
            workload("StatefulSet", "named", json!({ "replicas": PODS }), web.clone()),
            workload("DaemonSet", "everywhere", json!({}), web),
            workload("Job", "counted", job, work.clone()),
            workload("Job", "indexed", indexed, work),
        ];
        let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
        let applied = cluster.kubectl_with(
            env!("CARGO_BIN_EXE_rkubectl"),
            &["-n", ns, "apply", "-f", "-"],
            &list.to_string(),
        );
        applied.ok();
        UPDATED.iter().for_each(|workload| own.rolled_out(workload));
        for job in ["job/counted", "job/indexed"] {
            own.until(job, "{.status.ready}", &PODS.to_string());
        }
        own
    }

    /// Starts the updates and kills the node whose StatefulSet pod is updated last.
    fn lose_a_node_while_updating(&self) -> KilledNode<'a> {
        let node = self.get("pod/named-0", "{.spec.nodeName}");
        for workload in UPDATED {
            let image = "*=registry.rkube.local/web:2";
            self.cluster.rkubectl(&["-n", self.ns, "set", "image", workload, image]).ok();
        }
        let last = format!("pod/named-{}", PODS - 1);
        self.until(&last, "{.spec.containers[0].image}", "registry.rkube.local/web:2");
        self.cluster.node("kill", &node);
        KilledNode { cluster: self.cluster, node }
    }

    fn get(&self, what: &str, path: &str) -> String {
        self.cluster.get(&["-n", self.ns, what], path)
    }

    #[track_caller]
    fn until(&self, what: &str, path: &str, wanted: &str) {
        eventually(&format!("{path} of {what} is {wanted}"), 120, || {
            (self.get(what, path) == wanted).then_some(())
        });
    }

    #[track_caller]
    fn rolled_out(&self, workload: &str) {
        self.cluster
            .rkubectl(&["-n", self.ns, "rollout", "status", workload, "--timeout=120s"])
            .ok();
    }

    /// Makes the Jobs' pods and their replacements exit, until enough have succeeded.
    #[track_caller]
    fn finish_jobs(&self) {
        let running = "{.items[?(@.status.phase=='Running')].metadata.name}";
        for job in ["counted", "indexed"] {
            let selector = format!("job-name={job}");
            eventually(&format!("the pods of {job} succeed"), 120, || {
                let pods = self.cluster.get(&["-n", self.ns, "pods", "-l", &selector], running);
                for pod in pods.split_whitespace() {
                    // Pods of a dead node still count as running for a while, but are unreachable.
                    let touch = ["-n", self.ns, "exec", pod, "--", "touch", "/tmp/done"];
                    self.cluster.rkubectl(&touch);
                }
                let succeeded = self.get(&format!("job/{job}"), "{.status.succeeded}");
                (succeeded == PODS.to_string()).then_some(())
            });
        }
    }

    /// Asserts that each Job completed with the expected number of pods, and that each index succeeded exactly once.
    #[track_caller]
    fn assert_jobs_complete(&self) {
        for job in ["counted", "indexed"] {
            let condition = "{.status.conditions[?(@.type=='Complete')].status}";
            let job = format!("job/{job}");
            self.until(&job, condition, "True");
            let counts =
                self.get(&job, "{.status.succeeded} {.status.active} {.status.terminating}");
            assert_eq!(counts, format!("{PODS}  0"), "{job}");
        }
        assert_eq!(self.get("job/indexed", "{.status.completedIndexes}"), "0-2");
        let index = r"{.items[?(@.status.phase=='Succeeded')].metadata.annotations.batch\.kubernetes\.io/job-completion-index}";
        let pods = ["-n", self.ns, "pods", "-l", "job-name=indexed"];
        let indexes = self.cluster.get(&pods, index);
        let mut indexes: Vec<&str> = indexes.split_whitespace().collect();
        indexes.sort_unstable();
        assert_eq!(indexes, ["0", "1", "2"]);
    }

    /// Asserts that each workload has rolled out and that all its pods have the new image.
    #[track_caller]
    fn assert_updated(&self) {
        for workload in UPDATED {
            self.rolled_out(workload);
            let (_, app) = workload.split_once('/').expect("a kind and a name");
            let selector = format!("app={app}");
            let pods = ["-n", self.ns, "pods", "-l", &selector];
            eventually(&format!("{app} has none but new pods"), 60, || {
                let images = self.cluster.get(&pods, "{.items[*].spec.containers[0].image}");
                images.split_whitespace().all(|image| image.ends_with(":2")).then_some(())
            });
        }
    }
}

/// A killed node, which is restarted and untainted on drop.
pub struct KilledNode<'a> {
    pub cluster: &'a Cluster,
    pub node: String,
}

impl KilledNode<'_> {
    pub fn taint(&self, taint: &str) {
        let taint = format!("{OUT_OF_SERVICE}{taint}");
        self.cluster.rkubectl(&["taint", "node", &self.node, &taint]);
    }
}

impl Drop for KilledNode<'_> {
    fn drop(&mut self) {
        let dir = self.cluster.data_dir().display().to_string();
        let start = ["node", "start", "--data-dir", &dir, &self.node];
        crate::run::run(env!("CARGO_BIN_EXE_rkube"), &start);
        self.taint(":NoExecute-");
        let ready = ["wait", "--for=condition=Ready", "node", &self.node, "--timeout=60s"];
        self.cluster.rkubectl(&ready);
    }
}

fn comes_back(cluster: &Cluster) {
    let namespace = cluster.namespace("comes-back");
    let workloads = Workloads::start(cluster, &namespace.name);
    let away = workloads.lose_a_node_while_updating();
    // Deployment and Job pods can be replaced on other nodes.
    let elsewhere = format!("{{.items[?(@.spec.nodeName!='{}')].status.phase}}", away.node);
    eventually("the Deployment runs elsewhere", 90, || {
        let pods = ["-n", workloads.ns, "pods", "-l", "app=web"];
        let running = cluster.get(&pods, &elsewhere);
        (running == ["Running"; PODS].join(" ")).then_some(())
    });
    workloads.rolled_out("deployment/web");
    workloads.finish_jobs();
    // The StatefulSet pod is not replaced, because it may still run on the dead node.
    let old = workloads.get("pod/named-0", "{.spec.nodeName} {.spec.containers[0].image}");
    assert_eq!(old, format!("{} registry.rkube.local/web:1", away.node));
    drop(away);
    workloads.assert_updated();
    workloads.assert_jobs_complete();
}

fn out_of_service(cluster: &Cluster) {
    let namespace = cluster.namespace("given-up");
    let workloads = Workloads::start(cluster, &namespace.name);
    let away = workloads.lose_a_node_while_updating();
    let ready = "{.status.conditions[?(@.type=='Ready')].status}";
    workloads.until(&format!("node/{}", away.node), ready, "Unknown");
    away.taint("=nodeshutdown:NoExecute");
    workloads.finish_jobs();
    workloads.assert_jobs_complete();
    workloads.assert_updated();
    let nodes = cluster.get(&["-n", workloads.ns, "pods"], "{.items[*].spec.nodeName}");
    assert!(!nodes.contains(&away.node), "{} is out of service: {nodes}", away.node);
    drop(away);
    workloads.until("daemonset/everywhere", "{.status.numberAvailable}", &PODS.to_string());
}
