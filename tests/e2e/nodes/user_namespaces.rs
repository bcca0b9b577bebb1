//! Pods with `hostUsers: false`. `make test-userns` puts a containerd and a runc that support them first in `PATH`.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::{eventually, run};
use crate::storage::claims::{InNamespace, claim};
use serde_json::{Value, json};
use std::os::unix::fs::{MetadataExt, PermissionsExt};

pub const TESTS: &[Test] = &[
    ("pod_never_runs_with_the_hosts_users", isolated_or_rejected),
    ("volumes_keep_their_owners (make test-userns)", volumes),
    ("probes_logs_and_security_contexts_work (make test-userns)", containers),
    ("range_survives_an_agent_restart (make test-userns)", restart),
];

const IMAGE: &str = "registry.rkube.local/web:1";

/// A pod on node-1 whose container `c` runs as root. Both arguments have additional fields.
fn pod(name: &str, mut spec: Value, mut container: Value) -> Value {
    container["name"] = "c".into();
    container["image"] = IMAGE.into();
    container["securityContext"]["runAsUser"] = 0.into();
    spec["containers"] = json!([container]);
    spec["hostUsers"] = false.into();
    spec["nodeSelector"] = json!({"kubernetes.io/hostname": "node-1"});
    spec["terminationGracePeriodSeconds"] = 0.into();
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
}

/// The host ID of a pod's root, after checking that the pod has 65536 user and group IDs of its own.
fn host_root(place: &InNamespace, pod: &str) -> u32 {
    place.runs(pod);
    let maps = place.sh(pod, "cat /proc/self/uid_map /proc/self/gid_map");
    let numbers = Vec::from_iter(maps.split_whitespace().map(|n| n.parse::<u32>().expect(&maps)));
    let root = numbers[1];
    assert!(root >= 65536 && numbers == [0, root, 65536, 0, root, 65536], "{maps}");
    root
}

/// The outcome depends on the host's runtime, and must agree with the node's status.
fn isolated_or_rejected(cluster: &Cluster) {
    let namespace = cluster.namespace("users");
    let place = InNamespace { cluster, ns: &namespace.name };
    place.apply(&[pod("p", json!({}), json!({}))]);
    let path = "{.status.runtimeHandlers[?(@.name=='runc')].features.userNamespaces}";
    if cluster.get(&["node/node-1"], path).contains("true") {
        host_root(&place, "p");
        return;
    }
    let report = eventually("`why` explains the rejection", 60, || {
        let report = cluster.rkubectl(&["-n", place.ns, "why", "pod/p"]).stdout;
        report.contains("node node-1 cannot apply spec.hostUsers").then_some(report)
    });
    assert!(report.contains("does not support user namespaces"), "{report}");
    assert_eq!(place.get("pod/p", "{.status.phase}:{.status.podIP}"), "Pending:");
}

fn volumes(cluster: &Cluster) {
    let namespace = cluster.namespace("users-volumes");
    let place = InNamespace { cluster, ns: &namespace.name };
    let host = tempfile::tempdir().unwrap();
    let volumes = json!([
        {"name": "empty", "emptyDir": {}},
        {"name": "memory", "emptyDir": {"medium": "Memory"}},
        {"name": "claim", "persistentVolumeClaim": {"claimName": "data"}},
        {"name": "host", "hostPath": {"path": host.path()}},
        {"name": "map", "configMap": {"name": "m", "defaultMode": 0o400}},
        {"name": "secret", "secret": {"secretName": "s", "defaultMode": 0o400}},
        {"name": "all", "projected": {"defaultMode": 0o400, "sources": [{"secret": {"name": "s"}}]}},
        {"name": "image", "image": {"reference": IMAGE}},
    ]);
    let mount = |volume: &Value| {
        let name = volume["name"].as_str().unwrap();
        json!({"name": name, "mountPath": format!("/{name}")})
    };
    let mut mounts = Vec::from_iter(volumes.as_array().unwrap().iter().map(mount));
    mounts.push(json!({"name": "map", "mountPath": "/file", "subPath": "f"}));
    mounts.push(json!({"name": "claim", "mountPath": "/part", "subPath": "part"}));
    let user = |name| pod(name, json!({"volumes": volumes}), json!({"volumeMounts": mounts}));
    place.k(&["create", "configmap", "m", "--from-literal=f=m"]);
    place.k(&["create", "secret", "generic", "s", "--from-literal=f=s"]);
    place.apply(&[claim("data", "16Mi", "ReadWriteOnce"), user("a"), user("b")]);
    assert_ne!(host_root(&place, "a"), host_root(&place, "b"));

    assert_eq!(place.sh("a", "cat /map/f /secret/f /all/f /file"), "mssm");
    assert!(place.sh("a", "cat /image/etc/passwd").starts_with("root:"));
    assert!(place.sh("a", "/image/bin/busybox true").contains("Permission denied"), "noexec");
    let token = "/var/run/secrets/kubernetes.io/serviceaccount/token";
    for file in ["/map/f", "/file", token, "/etc/hosts", "/dev/termination-log", "/bin/busybox"] {
        assert_eq!(place.sh("a", &format!("stat -Lc %u:%g {file}")), "0:0\n", "{file}");
    }
    for dir in ["/empty", "/memory", "/claim", "/part", "/host", "/etc"] {
        let script = format!("touch {dir}/new && chown 7:8 {dir}/new && stat -c %u:%g {dir}/new");
        assert_eq!(place.sh("a", &script), "7:8\n", "{dir}");
    }
    assert_eq!(place.sh("b", "stat -c %u:%g /claim/new /claim/part/new"), "7:8\n7:8\n");
    let on_host = host.path().join("new").metadata().unwrap();
    assert_eq!((on_host.uid(), on_host.gid()), (7, 8));
    place.k(&["delete", "pod", "a", "b"]);
}

fn containers(cluster: &Cluster) {
    let namespace = cluster.namespace("users-containers");
    let place = InNamespace { cluster, ns: &namespace.name };
    let probes = json!({"startupProbe": {"exec": {"command": ["true"]}, "periodSeconds": 1},
        "readinessProbe": {"httpGet": {"port": 8080}, "periodSeconds": 1}});
    let unmasked = json!({"securityContext": {"procMount": "Unmasked"}});
    let script = "id -u; echo -n done >/dev/termination-log";
    let once = json!({"restartPolicy": "Never", "securityContext": {"fsGroup": 9}});
    let mut job = pod("job", once, json!({"command": ["sh", "-c", script]}));
    job["spec"]["containers"][0]["securityContext"]["runAsUser"] = 65535.into();
    place.apply(&[pod("web", json!({}), probes), pod("unmasked", json!({}), unmasked), job]);

    let root = host_root(&place, "web");
    let on_host = run("pgrep", &["-U", &root.to_string(), "-l"]).ok();
    assert!(on_host.contains("httpd"), "{on_host}");
    host_root(&place, "unmasked");
    let masks = |pod| place.sh(pod, "grep -c ' /proc/' /proc/mounts");
    assert!(masks("web") != "0\n" && masks("unmasked") == "0\n");
    let url = format!("http://{}:8080", place.get("pod/web", "{.status.podIP}"));
    assert!(place.sh("unmasked", &format!("wget -qO- {url}")).contains("from web"));

    place.k(&["wait", "--for=jsonpath={.status.phase}=Succeeded", "pod/job", "--timeout=60s"]);
    assert_eq!(place.k(&["logs", "job"]), "65535\n");
    let message = "{.status.containerStatuses[0].state.terminated.message}";
    assert_eq!(place.get("pod/job", message), "done");
}

fn restart(cluster: &Cluster) {
    let namespace = cluster.namespace("users-restart");
    let place = InNamespace { cluster, ns: &namespace.name };
    let until_told = json!({"command": ["sh", "-c", "until [ -e /end ]; do sleep 0.1; done"]});
    place.apply(&[pod("p", json!({}), until_told)]);
    let root = host_root(&place, "p");
    let deaths = || cluster.up_log().matches("the agent of node-1 exited").count();
    let before = deaths();
    let agent = run("pgrep", &["--newest", "-f", "rkube agent.*--node-name=node-1"]).ok();
    run("kill", &["-KILL", agent.trim()]).ok();
    eventually("the agent has exited", 10, || (deaths() > before).then_some(()));
    cluster.node("start", "node-1");

    let restarts = "{.status.containerStatuses[0].restartCount}";
    eventually("the container restarts", 60, || {
        let has_restarted = place.get("pod/p", restarts) != "0";
        if !has_restarted {
            place.sh("p", "touch /end");
        }
        has_restarted.then_some(())
    });
    assert_eq!(host_root(&place, "p"), root);
    let agent = cluster.data_dir().join("nodes/node-1/agent");
    assert_eq!(agent.metadata().unwrap().permissions().mode() & 0o777, 0o700);
}
