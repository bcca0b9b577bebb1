//! Tests of kept containers with a runtime that is slow or fails.

use super::*;
use crate::support::eventually;
use rkube_api::extensions::kept::{Control, key};
use std::fs;

const POD: &str = "/api/v1/namespaces/default/pods/kept";

fn set_control(node: &Node, control: Control) {
    let spec = json!({"nodeName": "n1", "containers": [{"name": "app", "image": "web:1"}]});
    let mut pod = node.api.get(POD).unwrap_or_else(|| json!({"metadata": {}, "spec": spec}));
    pod["metadata"]["annotations"] = json!({key("app"): control.encode()});
    node.api.put(POD, pod);
}

/// A node on which the container runs, and has written a file.
async fn node_with_file() -> Node {
    let node = Node::start().await;
    node.runtime.add_image("web:1");
    node.runtime.script(|script| script.layers = Some(node.dir.join("layers")));
    set_control(&node, Control::default());
    fs::write(file(&node).await, "precious").unwrap();
    node
}

/// The path of the file in the running container.
async fn file(node: &Node) -> PathBuf {
    let id = node.running(POD).await;
    node.runtime.writable_layer(&id).await.unwrap().unwrap().join("file")
}

async fn stop(node: &Node) {
    set_control(node, Control { stopped: true, ..Control::default() });
    node.api.until(POD, "stopped", |pod| condition(pod, &key("app")) == "False").await;
}

fn start(node: &Node) {
    set_control(node, Control { from: 1, ..Control::default() });
}

fn fail_once(node: &Node, operation: &'static str, code: Code) {
    let error = CriError::new(operation, "", code, "injected");
    node.runtime.script(|script| _ = script.failures.insert(operation, vec![error]));
}

#[tokio::test]
async fn files_survive_a_failed_call_to_the_runtime() {
    for operation in ["Mounts", "ContainerStatus", "ImageStatus"] {
        for code in [Code::DeadlineExceeded, Code::Other] {
            let node = node_with_file().await;
            stop(&node).await;
            fail_once(&node, operation, code);
            start(&node);
            let text = fs::read_to_string(file(&node).await);
            assert_eq!(text.ok().as_deref(), Some("precious"), "{operation} {code:?}");
        }
    }
}

#[tokio::test]
async fn container_does_not_start_until_its_files_can_be_moved() {
    let node = node_with_file().await;
    let layer = file(&node).await.parent().unwrap().to_owned();
    stop(&node).await;
    // A mount point cannot be renamed.
    let flags = nix::mount::MsFlags::MS_BIND;
    nix::mount::mount(Some(&layer), &layer, None::<&str>, flags, None::<&str>).unwrap();
    start(&node);
    let has_failed = |pod: Option<&Value>| {
        container(pod, 0)["state"]["waiting"]["reason"] == "CreateContainerError"
    };
    node.api.until(POD, "failing to start", has_failed).await;
    nix::mount::umount(&layer).unwrap();
    assert_eq!(fs::read_to_string(file(&node).await).unwrap(), "precious");
}

#[tokio::test]
async fn start_does_not_use_the_sandbox_that_is_being_stopped() {
    for is_unanswered in [false, true] {
        let node = node_with_file().await;
        node.delay("StopPodSandbox", Duration::from_millis(500));
        if is_unanswered {
            fail_once(&node, "StopPodSandbox", Code::DeadlineExceeded);
        }
        set_control(&node, Control { stopped: true, ..Control::default() });
        eventually("the sandbox stops", || node.runtime.call_count("StopPodSandbox") > 0).await;
        start(&node);
        let has_restarted = |pod: Option<&Value>| container(pod, 0)["restartCount"] == 1;
        node.api.until(POD, "restarted", has_restarted).await;
        assert_eq!(fs::read_to_string(file(&node).await).unwrap(), "precious");
        assert_eq!(node.runtime.call_count("RunPodSandbox"), 2);
        assert_eq!(node.runtime.call_count("CreateContainer"), 2);
    }
}
