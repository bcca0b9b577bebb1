//! Tests volumes of the default StorageClass from inside pods.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::eventually;
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    ("volume_is_limited_to_its_claim_and_can_be_expanded", sizes),
    ("ephemeral_volume_is_deleted_with_its_pod", ephemeral),
    ("claim_can_request_a_block_device", block_device),
    ("replacement_starts_after_the_deleted_pod_has_stopped_writing", replacement),
    ("a_pinned_pod_gets_a_volume_of_class_standard_that_keeps_its_modes", foreign_manifests),
];

pub fn claim(name: &str, size: &str, mode: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {"accessModes": [mode], "resources": {"requests": {"storage": size}}}})
}

/// A sleeping pod with a volume at `/data`, a non-root user and an fsGroup.
pub fn pod(name: &str, volume: Value) -> Value {
    let mut volume = volume;
    volume["name"] = "data".into();
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "terminationGracePeriodSeconds": 0,
        "securityContext": {"runAsUser": 1000, "runAsGroup": 1000, "fsGroup": 2000},
        "containers": [{"name": "c", "image": "registry.rkube.local/web:1",
            "command": ["sleep", "1000"], "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
        "volumes": [volume]}})
}

pub struct InNamespace<'a> {
    pub cluster: &'a Cluster,
    pub ns: &'a str,
}

impl InNamespace<'_> {
    #[track_caller]
    pub fn k(&self, args: &[&str]) -> String {
        self.cluster.rkubectl(&[&["-n", self.ns], args].concat()).ok()
    }

    #[track_caller]
    pub fn apply(&self, objects: &[Value]) {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string();
        let args = ["-n", self.ns, "apply", "-f", "-"];
        self.cluster.kubectl_with(env!("CARGO_BIN_EXE_rkubectl"), &args, &list).ok();
    }

    #[track_caller]
    pub fn runs(&self, pod: &str) {
        self.k(&["wait", "--for=condition=Ready", &format!("pod/{pod}"), "--timeout=60s"]);
    }

    /// Runs a script in the pod and returns its stdout and stderr.
    pub fn sh(&self, pod: &str, script: &str) -> String {
        let script = format!("{{ {script}; }} 2>&1");
        let args = ["-n", self.ns, "exec", pod, "--", "sh", "-c", &script];
        self.cluster.rkubectl(&args).stdout
    }

    pub fn get(&self, what: &str, path: &str) -> String {
        self.cluster.get(&["-n", self.ns, what], path)
    }
}

fn sizes(cluster: &Cluster) {
    let namespace = cluster.namespace("sizes");
    let place = InNamespace { cluster, ns: &namespace.name };
    let volume = || json!({"persistentVolumeClaim": {"claimName": "c"}});
    place.apply(&[claim("c", "32Mi", "ReadWriteOnce"), pod("writer", volume())]);
    place.runs("writer");
    assert_eq!(place.sh("writer", "stat -c '%g %a' /data"), "2000 2777\n");
    let full = place.sh("writer", "echo kept > /data/small; dd if=/dev/zero of=/data/big bs=1M");
    assert!(full.contains("No space left on device"), "{full}");
    assert_eq!(place.get("pvc/c", "{.status.capacity.storage}"), "32Mi");

    // A second pod with the same claim is scheduled to the volume's node and sees the data.
    place.apply(&[pod("reader", volume())]);
    place.runs("reader");
    assert_eq!(place.sh("reader", "cat /data/small"), "kept\n");
    let node = |pod: &str| place.get(&format!("pod/{pod}"), "{.spec.nodeName}");
    assert_eq!(node("reader"), node("writer"));

    // If the kernel forbids online expansion, the volume grows once it is unused.
    place.k(&["delete", "pod", "writer", "reader"]);
    let patch = r#"{"spec": {"resources": {"requests": {"storage": "64Mi"}}}}"#;
    place.k(&["patch", "pvc", "c", "-p", patch]);
    eventually("the claim has grown", 60, || {
        (place.get("pvc/c", "{.status.capacity.storage}") == "64Mi").then_some(())
    });
    place.apply(&[pod("writer", volume()), pod("reader", volume())]);
    place.runs("writer");
    place.runs("reader");
    let more = "dd if=/dev/zero of=/data/more bs=1M count=20 && echo done";
    assert!(place.sh("writer", more).ends_with("done\n"));
    // A deleted claim remains until its last pod is gone.
    place.k(&["delete", "pvc", "c", "--wait=false"]);
    place.k(&["delete", "pod", "writer"]);
    assert_eq!(place.sh("reader", "cat /data/small"), "kept\n");
    place.k(&["delete", "pod", "reader"]);
    place.k(&["wait", "--for=delete", "pvc/c", "--timeout=60s"]);

    // Its data stays on the node, also after the deletion of its namespace.
    let undone = place.k(&["undo", "pvc/c", "--yes"]);
    assert!(undone.contains("The claim gets its data back"), "{undone}");
    place.k(&["wait", "--for=jsonpath={.status.phase}=Bound", "pvc/c", "--timeout=60s"]);
    place.k(&["delete", "namespace", place.ns]);
    place.k(&["undo", "namespace", place.ns, "--yes"]);
    eventually("the namespace has its service account", 60, || {
        place.get("serviceaccounts", "{.items[*].metadata.name}").contains("default").then_some(())
    });
    place.apply(&[pod("reader", volume())]);
    place.runs("reader");
    assert_eq!(place.sh("reader", "cat /data/small"), "kept\n");
    place.k(&["delete", "pod,pvc", "--all"]);
}

fn foreign_manifests(cluster: &Cluster) {
    let namespace = cluster.namespace("foreign");
    let place = InNamespace { cluster, ns: &namespace.name };
    let node = cluster.get(&["nodes"], "{.items[0].metadata.name}");
    let of_class = |name: &str| {
        let mut claim = claim(name, "16Mi", "ReadWriteOnce");
        claim["spec"]["storageClassName"] = name.into();
        claim
    };
    let user =
        |name: &str, claim: &str| pod(name, json!({"persistentVolumeClaim": {"claimName": claim}}));
    let mut pinned = user("pinned", "standard");
    pinned["spec"]["nodeName"] = node.into();
    place.apply(&[
        of_class("standard"),
        of_class("local-path"),
        pinned,
        user("scheduled", "local-path"),
    ]);
    place.runs("scheduled");
    place.runs("pinned");
    place.k(&[
        "patch",
        "pvc",
        "local-path",
        "-p",
        r#"{"spec": {"resources": {"requests": {"storage": "17Mi"}}}}"#,
    ]);
    let volume = place.get("pvc/standard", "{.spec.volumeName}");
    assert_eq!(place.get(&format!("pv/{volume}"), "{.spec.storageClassName}"), "standard");

    assert_eq!(place.sh("pinned", "mkdir -m 700 /data/db && chmod g-s /data/db"), "");
    for (name, policy, mode) in [("default", None, "700\n"), ("always", Some("Always"), "2770\n")] {
        let mut next = user(name, "standard");
        next["spec"]["securityContext"]["fsGroupChangePolicy"] = json!(policy);
        place.apply(&[next]);
        place.runs(name);
        assert_eq!(place.sh(name, "stat -c %a /data/db"), mode);
    }
    place.k(&["delete", "pod,pvc", "--all"]);
}

fn replacement(cluster: &Cluster) {
    let namespace = cluster.namespace("replacement");
    let place = InNamespace { cluster, ns: &namespace.name };
    let mut spec = pod("", json!({"persistentVolumeClaim": {"claimName": "c"}}))["spec"].take();
    // The process ignores its stop signal, and writes until it is killed.
    let script = "while :; do echo $HOSTNAME >>/data/writers; sleep 0.05; done";
    spec["containers"][0]["command"] = json!(["sh", "-c", script]);
    let labels = json!({"app": "db"});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "db"},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}}});
    place.apply(&[claim("c", "16Mi", "ReadWriteOnce"), deployment]);
    let mut expected = String::new();
    for deletion in [Some("--grace-period=4"), Some("--force"), None] {
        let (pod, writers) = eventually("the only pod writes", 60, || {
            let pod = place.get("pods", "{.items[*].metadata.name}");
            let writers = place.sh(&pod, "uniq /data/writers");
            writers.lines().any(|writer| writer == pod).then_some((pod, writers))
        });
        expected += &format!("{pod}\n");
        assert_eq!(writers, expected);
        if let Some(flag) = deletion {
            place.k(&["delete", "pod", &pod, flag]);
        }
    }
    place.k(&["delete", "deployment,pvc", "--all"]);
}

fn ephemeral(cluster: &Cluster) {
    let namespace = cluster.namespace("ephemeral");
    let place = InNamespace { cluster, ns: &namespace.name };
    let template = claim("", "16Mi", "ReadWriteOncePod")["spec"].clone();
    let mut pod = pod("p", json!({"ephemeral": {"volumeClaimTemplate": {"spec": template}}}));
    let settings = |text: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "s"}, "data": {"a": text}});
    let mut add = |place: &str, what: Value| {
        pod.pointer_mut(place).and_then(Value::as_array_mut).unwrap().push(what);
    };
    add("/spec/volumes", json!({"name": "settings", "configMap": {"name": "s"}}));
    let mount = json!({"name": "settings", "mountPath": "/settings"});
    add("/spec/containers/0/volumeMounts", mount);
    place.apply(&[settings("old"), pod]);
    place.runs("p");
    assert_eq!(place.sh("p", "echo x > /data/f && chmod 600 /data/f && cat /data/f"), "x\n");
    // Other volumes are rewritten when their objects change; this one must be left alone.
    place.apply(&[settings("new")]);
    eventually("the pod has new settings", 30, || {
        (place.sh("p", "cat /settings/a") == "new").then_some(())
    });
    assert_eq!(place.sh("p", "stat -c %a /data/f"), "600\n");
    assert_eq!(place.get("pvc/p-data", "{.metadata.ownerReferences[0].name}"), "p");
    place.k(&["delete", "pod", "p"]);
    place.k(&["wait", "--for=delete", "pvc/p-data", "--timeout=60s"]);
    assert_eq!(place.k(&["volume", "list", "--deleted"]), "");
}

fn block_device(cluster: &Cluster) {
    let namespace = cluster.namespace("block");
    let place = InNamespace { cluster, ns: &namespace.name };
    let mut disk = claim("c", "16Mi", "ReadWriteOnce");
    disk["spec"]["volumeMode"] = "Block".into();
    let user = |name: &str, read_only: bool| {
        let volume = json!({"claimName": "c", "readOnly": read_only});
        let mut pod = pod(name, json!({"persistentVolumeClaim": volume}));
        pod["spec"]["securityContext"] = json!({});
        let device = json!([{"name": "data", "devicePath": "/dev/xvda"}]);
        pod["spec"]["containers"][0]["volumeDevices"] = device.clone();
        pod["spec"]["containers"][0]["volumeMounts"] = json!([]);
        let mut first = pod["spec"]["containers"][0].clone();
        first["name"] = "first".into();
        first["command"] = json!(["test", "-b", "/dev/xvda"]);
        pod["spec"]["initContainers"] = json!([first]);
        pod
    };
    place.apply(&[disk, user("writer", false)]);
    place.runs("writer");
    let size = "dd if=/dev/xvda bs=1M 2>/dev/null | wc -c";
    assert_eq!(place.sh("writer", size), "16777216\n");
    let written = place.sh("writer", "echo kept | dd of=/dev/xvda conv=sync bs=512 && sync");
    assert!(written.contains("1+0 records out"), "{written}");

    place.apply(&[user("reader", true)]);
    place.runs("reader");
    assert_eq!(place.sh("reader", "head -c 4 /dev/xvda"), "kept");
    let denied = place.sh("reader", "echo x > /dev/xvda");
    assert!(denied.contains("Operation not permitted"), "{denied}");

    let patch = r#"{"spec": {"resources": {"requests": {"storage": "32Mi"}}}}"#;
    place.k(&["patch", "pvc", "c", "-p", patch]);
    eventually("the device has grown under its users", 60, || {
        (place.sh("writer", size) == "33554432\n").then_some(())
    });
    place.k(&["delete", "pod", "writer", "reader"]);
    place.k(&["delete", "pvc", "c"]);
    place.k(&["volume", "restore", "c"]);
    place.apply(&[user("again", false)]);
    place.runs("again");
    assert_eq!(place.sh("again", "head -c 4 /dev/xvda"), "kept");
    place.k(&["delete", "pod", "again"]);
    place.k(&["delete", "pvc", "c"]);
    let volume = "the volume and what the node kept for it are gone";
    eventually(volume, 60, || {
        let volumes = cluster.rkubectl(&["get", "pv", "-o", "name"]).stdout;
        (!volumes.contains("pvc-")).then_some(())
    });
}
