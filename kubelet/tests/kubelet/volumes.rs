//! Tests of the local volume endpoint, called as the provisioner does.

use crate::eviction::pairs;
use crate::support::{Api, node_dir};
use crate::tls::{issue, send_request, served};
use crate::{Node, condition};
use nix::mount::{MsFlags, mount, umount};
use rkube_api::claims::LOCAL_FREE;
use rkube_cri::FakeRuntime;
use rkube_kubelet::{KubeletConfig, NoPodNetwork, run};
use rkube_process::Tasks;
use rkube_testing::ca::TestCa;
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

fn free_bytes(node: Option<&Value>) -> Option<u64> {
    node?["metadata"]["annotations"][LOCAL_FREE].as_str()?.parse().ok()
}

#[tokio::test]
async fn provisioner_creates_and_removes_volumes() {
    let ca = TestCa::default();
    let dir = node_dir();
    let api = Api::new();
    let config = KubeletConfig { eviction_disk_enough_mib: 0, ..served(&dir, &ca).await };
    let port = config.kubelet_port;
    let pod_dir = config.pod_dir("u1");
    let runtime = Arc::new(FakeRuntime::default());
    runtime.add_image("web:1");
    let stop = CancellationToken::new();
    let client = api.client();
    let ports = Arc::new(NoPodNetwork);
    let task = tokio::spawn(run(config, client, runtime, ports, Tasks::default(), stop.clone()));
    let pod = "/api/v1/namespaces/default/pods/web";
    let spec = json!({"nodeName": "n1", "containers": [{"name": "app", "image": "web:1"}]});
    api.put(pod, json!({"metadata": {"uid": "u1"}, "status": {"phase": "Pending"}, "spec": spec}));
    api.until(pod, "running", |pod| pod.is_some_and(|p| p["status"]["phase"] == "Running")).await;
    let node = "/api/v1/nodes/n1";
    let before =
        free_bytes(Some(&api.until(node, "free", |n| free_bytes(n).is_some()).await)).unwrap();

    let request_as = async |who: &str, line: &str, body: &str| {
        let head = format!("{line} HTTP/1.1\r\n");
        send_request(port, &ca, Some(issue(&ca, who)), &head, body).await
    };
    let masters = "system:masters";
    let made = request_as(masters, "PUT /volumes/pvc-1", r#"{"bytes": 67108864}"#).await;
    assert!(made.contains(" 200 "), "{made}");
    let volume: Value = serde_json::from_str(made.split("\r\n\r\n").nth(1).unwrap()).unwrap();
    assert_eq!((&volume["bytes"], &volume["enforced"]), (&json!(67_108_864), &json!(true)));
    let path = Path::new(volume["path"].as_str().unwrap());
    assert!(path.starts_with(&dir) && path.is_dir());
    api.until(node, "reporting the new free capacity", |node| {
        free_bytes(node).is_some_and(|now| now != before)
    })
    .await;

    for (who, line, body, code, why) in [
        ("system:nodes", "PUT /volumes/pvc-2", r#"{"bytes": 1}"#, " 403 ", "only system:masters"),
        (masters, "PUT /volumes/pvc-2", r#"{"size": 1}"#, " 400 ", r#"must be {"bytes": N}"#),
        (masters, "PUT /volumes/pvc-2", r#"{"bytes": 0}"#, " 400 ", "must be greater than 0"),
        (masters, "PUT /volumes/..%2Fpods", r#"{"bytes": 1}"#, " 400 ", "invalid volume name"),
        (
            masters,
            "PUT /volumes/pvc-2",
            r#"{"bytes": 1152921504606846976}"#,
            " 507 ",
            "not enough space",
        ),
        (masters, "PATCH /volumes/pvc-1", r#"{"bytes": 1}"#, " 200 ", "67108864"),
        (masters, "PATCH /volumes/pvc-2", r#"{"bytes": 67108864}"#, " 404 ", "not on this node"),
        (masters, "GET /volumes/pvc-1", "", " 405 ", "PUT, PATCH or DELETE"),
    ] {
        let response = request_as(who, line, body).await;
        assert!(response.contains(code) && response.contains(why), "{line} {body}: {response}");
    }

    let target = pod_dir.join("volumes/data");
    std::fs::create_dir_all(&target).unwrap();
    mount(Some(path), &target, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
    let rejected = request_as(masters, "DELETE /volumes/pvc-1", "").await;
    assert!(rejected.contains(" 409 ") && rejected.contains("by pod default/web"), "{rejected}");
    umount(&target).unwrap();
    for _ in 0..2 {
        let removed = request_as(masters, "DELETE /volumes/pvc-1", "").await;
        assert!(removed.contains(" 200 ") && !path.exists(), "{removed}");
    }
    stop.cancel();
    task.await.unwrap().unwrap();
}

#[tokio::test]
async fn deleted_volume_is_erased_before_the_node_reports_disk_pressure() {
    let mut node = Node::start().await;
    let now = jiff::Timestamp::now().as_nanosecond();
    let deleted = node.dir.join(format!("volumes/pvc-1.deleted-{now}"));
    std::fs::create_dir_all(&deleted).unwrap();
    node.settings =
        |config| KubeletConfig { eviction_hard: pairs("nodefs.inodesFree", "1Ei"), ..config };
    node.restart().await;
    let has_pressure = |node: Option<&Value>| condition(node, "DiskPressure") == "True";
    node.api.until("/api/v1/nodes/n1", "under pressure", has_pressure).await;
    assert!(!deleted.exists());
}
