//! Tests devices from a device plugin and a DRA driver, from inside unprivileged pods.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::{eventually, run};
use crate::storage::claims::InNamespace;
use rkube_device_driver::dra::{DRIVER, Gadgets};
use rkube_device_driver::{RESOURCE, Widgets};
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    ("a_pod_gets_a_device_and_the_next_waits_for_it", one_after_another),
    ("a_pod_claims_a_device_and_the_next_waits_for_it", by_claims),
];

fn pod(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "terminationGracePeriodSeconds": 0,
        "containers": [{"name": "c", "image": "registry.rkube.local/web:1",
            "command": ["sleep", "1000"], "resources": {"limits": {(RESOURCE): 1}},
            "securityContext": {"runAsUser": 1000, "capabilities": {"drop": ["ALL"]}}}]}})
}

fn one_after_another(cluster: &Cluster) {
    let dir = tempfile::tempdir().expect("a directory");
    // The device node has the same numbers as `/dev/zero`.
    let file = dir.path().join("widget0").display().to_string();
    run("mknod", &["-m", "444", &file, "c", "1", "5"]).ok();
    let widgets = Widgets::of(dir.path());
    widgets.offer(&["widget0"], &[]);
    let _serving =
        widgets.serve(&cluster.data_dir().join("nodes/node-2/agent/kubelet/device-plugins"));

    let namespace = cluster.namespace("devices");
    let place = InNamespace { cluster, ns: &namespace.name };
    let has_it = |pod: &str| {
        place.runs(pod);
        let script = "echo $WIDGETS; head -c 3 /dev/widget0 | wc -c; grep -c ' /widgets .* ro,' /proc/mounts";
        assert_eq!(place.sh(pod, script), "widget0\n3\n1\n");
    };
    place.apply(&[pod("first")]);
    has_it("first");
    place.apply(&[pod("second")]);
    eventually("the second pod is unschedulable", 60, || {
        let why = place.get("pod/second", "{.status.conditions[*].message}");
        why.contains(&format!("Insufficient {RESOURCE}")).then_some(())
    });
    place.k(&["delete", "pod/first"]);
    has_it("second");
}

fn claiming(name: &str) -> Value {
    let mut pod = pod(name);
    let spec = &mut pod["spec"];
    // With no grace period, the Pod would be deleted before the node has unprepared the device.
    spec["terminationGracePeriodSeconds"] = 1.into();
    spec["resourceClaims"] = json!([{"name": "g", "resourceClaimTemplateName": "gadget"}]);
    spec["containers"][0]["resources"] = json!({"claims": [{"name": "g"}]});
    pod
}

/// The driver's ResourceSlice and DeviceClass, and a ResourceClaimTemplate for its only device.
fn gadget_objects() -> [Value; 3] {
    let slice = json!({"driver": DRIVER, "nodeName": "node-2", "devices": [{"name": "gadget"}],
        "pool": {"name": "node-2", "generation": 1, "resourceSliceCount": 1}});
    let class =
        json!({"selectors": [{"cel": {"expression": format!("device.driver == '{DRIVER}'")}}]});
    let request = json!({"name": "one", "exactly": {"deviceClassName": "gadget"}});
    let template = json!({"spec": {"devices": {"requests": [request]}}});
    let object = |(kind, spec)| {
        json!({"apiVersion": "resource.k8s.io/v1", "kind": kind,
            "metadata": {"name": "gadget"}, "spec": spec})
    };
    [("ResourceSlice", slice), ("DeviceClass", class), ("ResourceClaimTemplate", template)]
        .map(object)
}

fn by_claims(cluster: &Cluster) {
    let gadgets = Gadgets::new("/var/run/cdi");
    let _serving = gadgets.serve(&cluster.data_dir().join("nodes/node-2/agent/kubelet"));
    let namespace = cluster.namespace("gadgets");
    let place = InNamespace { cluster, ns: &namespace.name };
    let has_it = |pod: &str| {
        place.runs(pod);
        let path = "{.status.resourceClaimStatuses[0].resourceClaimName}";
        let claim = place.get(&format!("pod/{pod}"), path);
        let seen = place.sh(pod, "echo $GADGET_CLAIM; head -c 3 /dev/gadget | wc -c");
        assert_eq!(seen, format!("{claim}\n3\n"));
        claim
    };
    place.apply(&gadget_objects());
    place.apply(&[claiming("first")]);
    let first = has_it("first");
    place.apply(&[claiming("second")]);
    eventually("the second pod is unschedulable", 60, || {
        let why = place.get("pod/second", "{.status.conditions[*].message}");
        why.contains("cannot allocate all claims").then_some(())
    });
    place.k(&["delete", "pod/first"]);
    let second = has_it("second");
    place.k(&["delete", "pod/second", "resourceslice/gadget", "deviceclass/gadget"]);
    let calls =
        [first, second].map(|claim| [format!("Prepare {claim}"), format!("Unprepare {claim}")]);
    assert_eq!(gadgets.calls(), calls.concat());
    eventually("the claims are deleted with their pods", 60, || {
        place.k(&["get", "resourceclaims", "-o", "name"]).is_empty().then_some(())
    });
}
