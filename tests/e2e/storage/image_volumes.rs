//! Image volumes, which mount the files of an image.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::eventually;
use crate::storage::claims::InNamespace;
use serde_json::{Value, json};

pub const TESTS: &[Test] = &[
    ("image_volume_is_read_only_and_noexec", files),
    ("missing_image_is_reported_as_image_pull_back_off", missing),
];

fn pod(name: &str, image: &str, mounts: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "terminationGracePeriodSeconds": 0,
        "containers": [{"name": "c", "image": "registry.rkube.local/web:1",
            "command": ["sleep", "1000"], "volumeMounts": mounts}],
        "volumes": [{"name": "tools", "image": {"reference": image}}]}})
}

fn files(cluster: &Cluster) {
    let namespace = cluster.namespace("image-volumes");
    let place = InNamespace { cluster, ns: &namespace.name };
    let mounts = json!([{"name": "tools", "mountPath": "/tools"},
        {"name": "tools", "mountPath": "/part", "subPath": "bin", "readOnly": true}]);
    place.apply(&[pod("p", "registry.rkube.local/web:2", mounts)]);
    place.runs("p");
    assert!(place.sh("p", "cat /tools/etc/passwd").starts_with("root:"));
    for command in ["touch /tools/new", "rm /part/busybox"] {
        let output = place.sh("p", command);
        assert!(output.contains("Read-only file system"), "{command}: {output}");
    }
    for program in ["/tools/bin/busybox", "/part/busybox"] {
        let output = place.sh("p", &format!("{program} true"));
        assert!(output.contains("Permission denied"), "{program}: {output}");
    }

    let status = place.get("pod/p", "{.status.containerStatuses[0].volumeMounts[0]}");
    let status: Value = serde_json::from_str(&status).expect(&status);
    let image = status["volumeStatus"]["image"]["imageRef"].as_str().unwrap_or_default();
    assert!(image.starts_with("registry.rkube.local/web@sha256:"), "{status}");
    place.k(&["delete", "pod", "p"]);
}

fn missing(cluster: &Cluster) {
    let namespace = cluster.namespace("image-missing");
    let place = InNamespace { cluster, ns: &namespace.name };
    let image = "registry.rkube.local/none:1";
    place.apply(&[pod("p", image, json!([{"name": "tools", "mountPath": "/tools"}]))]);
    let waiting = eventually("the pod waits for its volume's image", 60, || {
        let path = "{.status.containerStatuses[0].state.waiting.reason}:{.status.containerStatuses[0].state.waiting.message}";
        Some(place.get("pod/p", path)).filter(|state| state.starts_with("ImagePullBackOff:"))
    });
    assert!(waiting.contains(image), "{waiting}");
    place.k(&["delete", "pod", "p"]);
}
