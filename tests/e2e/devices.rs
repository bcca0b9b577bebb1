//! A device of a plugin, as pods without privileges see it.

use crate::Test;
use crate::claims::Place;
use crate::cluster::Cluster;
use crate::run::{eventually, run};
use rkube_device_driver::{RESOURCE, Widgets};
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[("a_pod_gets_a_device_and_the_next_waits_for_it", one_after_another)];

fn pod(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "terminationGracePeriodSeconds": 0,
        "containers": [{"name": "c", "image": "registry.rkube.local/web:1",
            "command": ["sleep", "1000"], "resources": {"limits": {(RESOURCE): 1}},
            "securityContext": {"runAsUser": 1000, "capabilities": {"drop": ["ALL"]}}}]}})
}

fn one_after_another(cluster: &Cluster) {
    let folder = tempfile::tempdir().expect("a folder");
    // Another /dev/zero.
    let file = folder.path().join("widget0").display().to_string();
    run("mknod", &["-m", "444", &file, "c", "1", "5"]).ok();
    let widgets = Widgets::of(folder.path());
    widgets.offer(&["widget0"], &[]);
    let _serving =
        widgets.serve(&cluster.data_dir().join("nodes/node-2/agent/kubelet/device-plugins"));

    let namespace = cluster.namespace("devices");
    let place = Place { cluster, ns: &namespace.name };
    let has_it = |pod: &str| {
        place.runs(pod);
        let script = "echo $WIDGETS; head -c 3 /dev/widget0 | wc -c; grep -c ' /widgets .* ro,' /proc/mounts";
        assert_eq!(place.sh(pod, script), "widget0\n3\n1\n");
    };
    place.apply(&[pod("first")]);
    has_it("first");
    place.apply(&[pod("second")]);
    eventually("the second pod is told to wait", 60, || {
        let why = place.get("pod/second", "{.status.conditions[*].message}");
        why.contains(&format!("Insufficient {RESOURCE}")).then_some(())
    });
    place.k(&["delete", "pod/first"]);
    has_it("second");
}
