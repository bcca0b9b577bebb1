//! Tests of a node whose data directory has a disk of 100 MiB, and the default thresholds.

use crate::support::eventually;
use crate::{Node, condition, container, phase};
use nix::mount::{MsFlags, mount};
use rkube_api::extensions::kept::{Control, key};
use rkube_cri::{Call, Runtime};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

const NODE: &str = "/api/v1/nodes/n1";
const MIB: u64 = 1 << 20;

async fn small_node() -> Node {
    let mut node = Node::start().await;
    node.stop().await;
    mount(Some("tmpfs"), &node.dir, Some("tmpfs"), MsFlags::empty(), Some("size=100m")).unwrap();
    node.runtime.add_image("web:1");
    node.runtime.script(|script| script.layers = Some(node.dir.join("layers")));
    node.run();
    eventually("the reserve exists", || node.dir.join("reserve/3").exists()).await;
    node
}

fn spec() -> Value {
    json!({"containers": [{"name": "app", "image": "web:1"}]})
}

fn set_control(node: &Node, pod: &str, control: Control) {
    let mut object = node.api.get(pod).unwrap();
    object["metadata"]["annotations"] = json!({key("app"): control.encode()});
    node.api.put(pod, object);
}

async fn kept_pod(node: &Node, name: &str) -> String {
    let pod = node.pod(name, spec());
    set_control(node, &pod, Control::default());
    node.api.until(&pod, "kept", |pod| condition(pod, &key("app")) == "True").await;
    pod
}

async fn layer(node: &Node, pod: &str) -> PathBuf {
    node.runtime.writable_layer(&node.running(pod).await).await.unwrap().unwrap()
}

fn write(path: &Path, bytes: u64) -> io::Result<u64> {
    io::copy(&mut io::repeat(1).take(bytes), &mut File::create(path)?)
}

fn free_bytes(node: &Node) -> u64 {
    let stat = nix::sys::statvfs::statvfs(&node.dir).unwrap();
    stat.blocks_available() * stat.fragment_size()
}

fn is_running(node: &Node, pod: &str) -> bool {
    container(node.api.get(pod).as_ref(), 0)["state"]["running"].is_object()
}

#[tokio::test]
async fn only_the_pod_whose_eviction_helps_is_evicted() {
    let node = small_node().await;
    node.runtime.add_image("unused:1");
    let mut low_priority = spec();
    low_priority["priority"] = json!(-1);
    let innocent = node.pod("innocent", low_priority);
    let kept = kept_pod(&node, "kept").await;
    let mut with_cache = spec();
    with_cache["volumes"] = json!([{"name": "cache", "emptyDir": {}}]);
    with_cache["containers"][0]["volumeMounts"] = json!([{"name": "cache", "mountPath": "/c"}]);
    let writer = node.pod("writer", with_cache);
    node.running(&writer).await;
    let uid = node.api.get(&writer).unwrap()["metadata"]["uid"].as_str().unwrap().to_owned();
    let cache = node.dir.join("pods").join(uid).join("volumes/cache/file");
    write(&layer(&node, &innocent).await.join("file"), 32 << 10).unwrap();
    write(&layer(&node, &kept).await.join("file"), 60 * MIB).unwrap();
    write(&cache, free_bytes(&node) - 2 * MIB).unwrap();

    let evicted = node.api.until(&writer, "evicted", |pod| phase(pod) == "Failed").await;
    let message = evicted["status"]["message"].as_str().unwrap();
    assert!(message.starts_with("The node was low on resource: ephemeral-storage. "), "{message}");
    let is_removal = |call: &Call| matches!(call, Call::RemoveImage(_));
    assert!(node.runtime.calls().iter().any(is_removal), "images are removed first");
    node.api.until(NODE, "relieved", |node| condition(node, "DiskPressure") == "False").await;
    assert!(!cache.exists());
    assert!(is_running(&node, &innocent) && is_running(&node, &kept));
}

#[tokio::test]
async fn foreign_file_causes_a_warning_and_no_eviction() {
    let node = small_node().await;
    let pod = node.pod("web", spec());
    write(&layer(&node, &pod).await.join("file"), 32 << 10).unwrap();
    // The message rounds down, and the agent still writes files of its own.
    let remaining = 2 * MIB + (64 << 10);
    write(&node.dir.join("foreign"), free_bytes(&node) - remaining).unwrap();

    eventually("the node has decided", || node.api.reasons().contains(&"NothingToEvict".into()))
        .await;
    let has_warning = |node: Option<&Value>| condition(node, "DiskAlmostFull") == "True";
    let status = node.api.until(NODE, "warning", has_warning).await["status"].to_string();
    assert!(status.contains("with 2Mi free. Largest: other files"), "{status}");
    assert!(is_running(&node, &pod));

    let late = node.pod("late", spec());
    let rejected = node.api.until(&late, "rejected", |pod| phase(pod) == "Failed").await;
    let expected = "Pod was rejected: The node had condition: [DiskPressure]. ";
    assert_eq!(rejected["status"]["message"], expected);
}

#[tokio::test]
async fn kept_container_that_takes_the_reserve_is_stopped_and_keeps_its_files() {
    let node = small_node().await;
    let bystander = kept_pod(&node, "bystander").await;
    let writer = kept_pod(&node, "writer").await;
    let files = layer(&node, &writer).await;
    fs::write(files.join("state"), "precious").unwrap();
    for name in ["first", "second"] {
        assert!(is_running(&node, &writer));
        let error = write(&files.join(name), u64::MAX).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::StorageFull);
        eventually("a portion is released", || free_bytes(&node) > 0).await;
    }

    let is_held =
        |pod: Option<&Value>| container(pod, 0)["state"]["waiting"]["reason"] == "StoppedByNode";
    let held = node.api.until(&writer, "held", is_held).await;
    assert_eq!(phase(Some(&held)), "Running");
    assert!(is_running(&node, &bystander));

    fs::remove_file(files.join("first")).unwrap();
    let state = layer(&node, &writer).await.join("state");
    assert_eq!(fs::read_to_string(state).unwrap(), "precious");
    eventually("the reserve is whole", || {
        node.dir.join("reserve").read_dir().unwrap().count() == 4
    })
    .await;
}
