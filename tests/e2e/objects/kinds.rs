//! Each workload kind on several nodes, for behaviour that needs real containers. They run concurrently, since they
//! mostly wait.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::eventually;
use std::panic::resume_unwind;

pub const TESTS: &[Test] =
    &[("each_workload_kind_completes_its_lifecycle (make soak NAME=waits)", all)];

fn all(cluster: &Cluster) {
    let lives = [stateful_set, daemon_set, indexed_job, cron_job, autoscaler];
    std::thread::scope(|scope| {
        let lives = lives.map(|life| scope.spawn(move || life(cluster)));
        for ended in lives.map(std::thread::ScopedJoinHandle::join) {
            ended.unwrap_or_else(|panic| resume_unwind(panic));
        }
    });
}

/// A constraint that spreads the pods with this label evenly over the nodes.
fn spread(app: &str) -> String {
    format!(
        "topologySpreadConstraints: [{{maxSkew: 1, topologyKey: kubernetes.io/hostname, \
         whenUnsatisfiable: DoNotSchedule, labelSelector: {{matchLabels: {{app: {app}}}}}}}]"
    )
}

/// The whitespace-separated words, sorted.
fn sorted(text: &str) -> Vec<&str> {
    let mut words: Vec<&str> = text.split_whitespace().collect();
    words.sort_unstable();
    words
}

/// Pods keep their names and resolve by them, regardless of node and address.
fn stateful_set(cluster: &Cluster) {
    let namespace = cluster.namespace("stateful");
    let ns = namespace.name.as_str();
    let k = |args: &[&str]| cluster.rkubectl(&[&["-n", ns], args].concat()).ok();
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Service\nmetadata: {{name: s, namespace: {ns}}}\n\
         spec: {{clusterIP: None, selector: {{app: s}}, ports: [{{port: 8080}}]}}\n\
         ---\napiVersion: apps/v1\nkind: StatefulSet\nmetadata: {{name: s, namespace: {ns}}}\n\
         spec:\n  serviceName: s\n  replicas: 3\n  selector: {{matchLabels: {{app: s}}}}\n  template:\n    \
         metadata: {{labels: {{app: s}}}}\n    spec:\n      {}\n      containers:\n      \
         - {{name: web, image: 'registry.rkube.local/web:1'}}\n",
        spread("s")
    ));
    let find_each_other = |version: &str| {
        for (from, to) in [("s-0", "s-1"), ("s-1", "s-2"), ("s-2", "s-0")] {
            let url = format!("http://{to}.s:8080/");
            eventually(&format!("{from} finds {to}"), 60, || {
                let fetch = ["-n", ns, "exec", from, "--", "timeout", "5", "wget", "-qO-", &url];
                let page = cluster.rkubectl(&fetch).stdout;
                page.contains(&format!("from {to}, web version {version}")).then_some(())
            });
        }
    };
    k(&["rollout", "status", "statefulset/s", "--timeout=90s"]);
    let nodes = cluster.get(&["-n", ns, "pods"], "{.items[*].spec.nodeName}");
    assert_eq!(sorted(&nodes), ["node-1", "node-2", "node-3"]);
    find_each_other("1");
    k(&["set", "image", "statefulset/s", "web=registry.rkube.local/web:2"]);
    k(&["rollout", "status", "statefulset/s", "--timeout=90s"]);
    find_each_other("2");
    k(&["scale", "statefulset/s", "--replicas=1"]);
    eventually("the first alone is left", 60, || {
        let names = cluster.get(&["-n", ns, "pods"], "{.items[*].metadata.name}");
        (names == "s-0").then_some(())
    });
}

/// One pod per node; an update replaces them one by one and can be undone.
fn daemon_set(cluster: &Cluster) {
    let namespace = cluster.namespace("daemons");
    let ns = namespace.name.as_str();
    let k = |args: &[&str]| cluster.rkubectl(&[&["-n", ns], args].concat()).ok();
    cluster.apply(&format!(
        "apiVersion: apps/v1\nkind: DaemonSet\nmetadata: {{name: d, namespace: {ns}}}\n\
         spec:\n  selector: {{matchLabels: {{app: d}}}}\n  template:\n    \
         metadata: {{labels: {{app: d}}}}\n    spec:\n      containers:\n      \
         - {{name: web, image: 'registry.rkube.local/web:1'}}\n"
    ));
    let runs = |version: &str| {
        k(&["rollout", "status", "daemonset/d", "--timeout=90s"]);
        let path = "{range .items[*]}{.spec.nodeName}={.spec.containers[0].image} {end}";
        let pods = cluster.get(&["-n", ns, "pods"], path);
        let wanted = [1, 2, 3].map(|n| format!("node-{n}=registry.rkube.local/web:{version}"));
        assert_eq!(sorted(&pods), wanted);
    };
    runs("1");
    k(&["set", "image", "daemonset/d", "web=registry.rkube.local/web:2"]);
    runs("2");
    k(&["rollout", "undo", "daemonset/d"]);
    runs("1");
}

/// Each index runs once, and each pod logs its index.
fn indexed_job(cluster: &Cluster) {
    let namespace = cluster.namespace("indexed");
    let ns = namespace.name.as_str();
    let k = |args: &[&str]| cluster.rkubectl(&[&["-n", ns], args].concat()).ok();
    cluster.apply(&format!(
        "apiVersion: batch/v1\nkind: Job\nmetadata: {{name: j, namespace: {ns}}}\n\
         spec:\n  completionMode: Indexed\n  completions: 6\n  parallelism: 3\n  template:\n    \
         metadata: {{labels: {{app: j}}}}\n    spec:\n      restartPolicy: Never\n      {}\n      \
         containers:\n      - name: c\n        image: registry.rkube.local/web:1\n        \
         command: [sh, -c, 'echo index $JOB_COMPLETION_INDEX']\n",
        spread("j")
    ));
    k(&["wait", "--for=condition=Complete", "job/j", "--timeout=90s"]);
    let status = "{.status.succeeded} {.status.completedIndexes} {.status.failed}";
    assert_eq!(cluster.get(&["-n", ns, "job", "j"], status), "6 0-5 ");
    let logs = k(&["logs", "-l", "job-name=j", "--tail=-1"]);
    let mut lines: Vec<&str> = logs.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, [0, 1, 2, 3, 4, 5].map(|index| format!("index {index}")));
}

/// The CronJob creates Jobs on schedule and on request, and they are deleted with it.
fn cron_job(cluster: &Cluster) {
    let namespace = cluster.namespace("cron");
    let ns = namespace.name.as_str();
    let k = |args: &[&str]| cluster.rkubectl(&[&["-n", ns], args].concat()).ok();
    let image = "--image=registry.rkube.local/web:1";
    k(&["create", "cronjob", "c", image, "--schedule=@every 1s", "--", "echo", "it is time"]);
    eventually("a job has succeeded", 60, || {
        let last = cluster.get(&["-n", ns, "cronjob", "c"], "{.status.lastSuccessfulTime}");
        (!last.is_empty()).then_some(())
    });
    k(&["create", "job", "now", "--from=cronjob/c"]);
    k(&["wait", "--for=condition=Complete", "job/now", "--timeout=60s"]);
    assert_eq!(k(&["logs", "job/now"]), "it is time\n");
    k(&["delete", "cronjob", "c"]);
    eventually("nothing is left", 60, || {
        let left = cluster.get(&["-n", ns, "jobs,pods"], "{.items[*].metadata.name}");
        left.is_empty().then_some(())
    });
}

/// The Deployment scales up under load and back down afterwards.
fn autoscaler(cluster: &Cluster) {
    let namespace = cluster.namespace("scaled");
    let ns = namespace.name.as_str();
    let script = "touch /tmp/work; while :; do [ -e /tmp/work ] || sleep 1; done";
    cluster.apply(&format!(
        "apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: d, namespace: {ns}}}\n\
         spec:\n  selector: {{matchLabels: {{app: d}}}}\n  template:\n    \
         metadata: {{labels: {{app: d}}}}\n    spec:\n      terminationGracePeriodSeconds: 0\n      \
         containers:\n      - name: c\n        image: registry.rkube.local/web:1\n        \
         command: [sh, -c, '{script}']\n        \
         resources: {{requests: {{cpu: 20m}}, limits: {{cpu: 60m}}}}\n\
         ---\napiVersion: autoscaling/v2\nkind: HorizontalPodAutoscaler\n\
         metadata: {{name: d, namespace: {ns}}}\n\
         spec:\n  scaleTargetRef: {{apiVersion: apps/v1, kind: Deployment, name: d}}\n  \
         minReplicas: 1\n  maxReplicas: 3\n  behavior: {{scaleDown: {{stabilizationWindowSeconds: 0}}}}\n  \
         metrics:\n  - type: Resource\n    \
         resource: {{name: cpu, target: {{type: Utilization, averageUtilization: 50}}}}\n"
    ));
    let wait = |replicas: &str| {
        let wanted = format!("--for=jsonpath={{.status.readyReplicas}}={replicas}");
        cluster.rkubectl(&["-n", ns, "wait", &wanted, "deployment/d", "--timeout=240s"]).ok();
    };
    wait("3");
    let pods = cluster.get(&["-n", ns, "pods"], "{.items[*].metadata.name}");
    for pod in pods.split_whitespace() {
        cluster.rkubectl(&["-n", ns, "exec", pod, "--", "rm", "/tmp/work"]).ok();
    }
    wait("1");
    let described = cluster.rkubectl(&["-n", ns, "describe", "hpa", "d"]).ok();
    assert!(described.contains("SuccessfulRescale"), "{described}");
}
