//! Tests of image volumes.

use crate::support::TEST_TIMEOUT;
use crate::{Node, container, phase};
use rkube_cri::{Call, View};
use serde_json::json;
use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

#[tokio::test]
async fn image_volume_is_released_if_its_pod_was_deleted_while_the_agent_was_down() {
    let mut node = Node::start().await;
    let layer = tempfile::tempdir().unwrap();
    fs::write(layer.path().join("name"), "tools").unwrap();
    let view = View {
        kind: "bind".into(),
        source: layer.path().to_str().unwrap().into(),
        options: ["ro", "rbind"].map(str::to_owned).into(),
    };
    node.runtime.script(|script| script.view = view);
    node.runtime.add_image("web:1");
    let mounts = json!([{"name": "tools", "mountPath": "/tools"}]);
    let pod = node.pod(
        "p",
        json!({"containers": [{"name": "app", "image": "web:1", "volumeMounts": mounts}],
            "volumes": [{"name": "tools", "image": {"reference": "tools:1"}}]}),
    );
    let running = node.api.until(&pod, "running", |pod| phase(pod) == "Running").await;
    let status = &container(Some(&running), 0)["volumeMounts"][0]["volumeStatus"];
    assert_eq!(*status, json!({"image": {"imageRef": "tools:1@sha256:tools:1"}}));
    let uid = running["metadata"]["uid"].as_str().unwrap();
    let home = node.dir.join("pods").join(uid);
    let file = home.join("volumes/tools/name");
    assert_eq!(fs::read_to_string(&file).unwrap(), "tools");
    assert_eq!(fs::write(&file, "").unwrap_err().kind(), ErrorKind::ReadOnlyFilesystem);

    node.stop.cancel();
    node.task.take().unwrap().await.unwrap();
    node.api.delete(&pod, 0);
    node.run();
    let is_clean = async {
        while home.exists() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, is_clean).await.expect("the pod's directory is removed");
    let key = format!("rkube-volume/{uid}/tools");
    let is_view = |call: &Call| matches!(call, Call::View(..) | Call::RemoveView(_));
    let calls: Vec<Call> = node.runtime.calls().into_iter().filter(is_view).collect();
    assert_eq!(calls, [Call::View("sha256:tools:1".into(), key.clone()), Call::RemoveView(key)]);
    assert_eq!(fs::read_to_string(layer.path().join("name")).unwrap(), "tools");
}
