//! Tests of device plugins, including restarts of the plugin and the agent.

use crate::support::eventually;
use crate::{Node, container, phase};
use rkube_device_driver::{RESOURCE, Serving, Widgets};
use rkube_proto::devices::RegisterRequest;
use rkube_proto::devices::registration_client::RegistrationClient;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;

fn requesting(name: &str, count: u32) -> Value {
    json!({"name": name, "image": "web:1", "resources": {"limits": {(RESOURCE): count.to_string()}}})
}

fn with_one(node: &Node, name: &str) -> String {
    node.pod(name, json!({"restartPolicy": "OnFailure", "containers": [requesting("app", 1)]}))
}

async fn plug(node: &Node, widgets: &Widgets, socket_dir: &str, ids: &[&str]) -> Serving {
    widgets.offer(ids, &[]);
    let serving = widgets.serve(&node.dir.join("kubelet").join(socket_dir));
    has(node, ids.len(), ids.len()).await;
    serving
}

async fn has(node: &Node, capacity: usize, allocatable: usize) {
    let counts =
        |status: &Value| json!([status["capacity"][RESOURCE], status["allocatable"][RESOURCE]]);
    let wanted = json!([capacity.to_string(), allocatable.to_string()]);
    let is_so = |node: Option<&Value>| node.is_some_and(|node| counts(&node["status"]) == wanted);
    node.api.until("/api/v1/nodes/n1", &format!("with {wanted}"), is_so).await;
}

pub async fn wait_for_event(node: &Node, why: &str) {
    let mentions = |event: &Value| event["message"].as_str().is_some_and(|text| text.contains(why));
    eventually(why, || node.api.writes("/events").iter().any(mentions)).await;
}

pub async fn waits(node: &Node, pod: &str, why: &str) {
    wait_for_event(node, why).await;
    assert_eq!(phase(node.api.get(pod).as_ref()), "Pending");
}

async fn devices_of(node: &Node, pod: &str) -> Vec<String> {
    node.container_config(pod).await.devices.into_iter().map(|device| device.host_path).collect()
}

#[tokio::test]
async fn allocation_prefers_plugin_choice_of_healthy_devices_and_reuses_init_container_devices() {
    let node = Node::start().await;
    let widgets = Widgets::of("/w");
    let _serving = plug(&node, &widgets, "device-plugins", &["a", "b", "c", "d"]).await;
    widgets.offer(&["a", "b", "c"], &["d"]);
    has(&node, 4, 3).await;
    node.runtime.script(|script| script.exits = [("init".into(), 0)].into());
    let spec =
        json!({"initContainers": [requesting("init", 1)], "containers": [requesting("app", 2)]});
    let pod = node.pod("p", spec);
    assert_eq!(devices_of(&node, &pod).await, ["/w/c", "/w/b"]);
    assert_eq!(node.container_config(&pod).await.annotations[RESOURCE], "c,b");
    assert_eq!(widgets.calls(), ["Allocate c", "Allocate c,b", "PreStart c", "PreStart c,b"]);
}

#[tokio::test]
async fn a_resource_in_the_nodes_capacity_is_allocatable_until_it_is_removed() {
    let node = Node::start().await;
    let path = "/api/v1/nodes/n1";
    let mut object = node.api.until(path, "registered", |node| node.is_some()).await;
    object["status"]["capacity"][RESOURCE] = "4".into();
    node.api.put(path, object);
    has(&node, 4, 4).await;

    let mut object = node.api.get(path).unwrap();
    object["status"]["capacity"].as_object_mut().unwrap().remove(RESOURCE);
    node.api.put(path, object);
    let is_gone =
        |node: Option<&Value>| node.is_some_and(|n| n["status"]["allocatable"][RESOURCE].is_null());
    node.api.until(path, "without the resource", is_gone).await;
}

#[tokio::test]
async fn device_is_never_allocated_twice_across_restarts() {
    let mut node = Node::start().await;
    let widgets = Widgets::of("/w");
    let serving = plug(&node, &widgets, "device-plugins", &["a", "b"]).await;
    let first = with_one(&node, "first");
    assert_eq!(devices_of(&node, &first).await, ["/w/b"]);

    drop(serving);
    has(&node, 0, 0).await;
    node.restart().await;
    let second = with_one(&node, "second");
    waits(&node, &second, "its device plugin is not running").await;
    let _serving = plug(&node, &widgets, "device-plugins", &["a", "b"]).await;
    assert_eq!(devices_of(&node, &second).await, ["/w/a"]);

    node.restart().await;
    let third = with_one(&node, "third");
    waits(&node, &third, "requested: 1, healthy and free: 0").await;
    node.runtime.exit(&node.running(&first).await, 1, "Error");
    node.api.until(&first, "restarted", |pod| container(pod, 0)["restartCount"] == 1).await;
    assert_eq!(devices_of(&node, &first).await, ["/w/b"]);

    node.runtime.exit(&node.running(&first).await, 0, "Completed");
    assert_eq!(devices_of(&node, &third).await, ["/w/b"]);
    let allocated = widgets.calls().into_iter().filter(|call| call.starts_with("Allocate"));
    assert_eq!(Vec::from_iter(allocated), ["Allocate b", "Allocate a", "Allocate b"]);
}

#[tokio::test]
async fn plugin_may_use_the_plugin_registry_and_cdi_devices() {
    let node = Node::start().await;
    let _serving = plug(&node, &Widgets::default(), "plugins_registry", &["a"]).await;
    let pod = with_one(&node, "p");
    waits(&node, &pod, "requires CDI").await;
    node.runtime.script(|script| script.features.cdi = true);
    assert_eq!(node.container_config(&pod).await.cdi_devices[0].name, format!("{RESOURCE}=a"));
}

#[tokio::test]
async fn invalid_registration_is_rejected_with_the_cause() {
    let node = Node::start().await;
    let socket = node.dir.join("kubelet/device-plugins/kubelet.sock");
    eventually("the agent listens", || socket.exists()).await;
    let mut kubelet = RegistrationClient::new(rkube_cri::channel(socket));
    for (fields, why) in [
        (["v1alpha", "w.sock", RESOURCE], "only v1beta1 is supported"),
        (["v1beta1", "../w.sock", RESOURCE], "is not a socket path inside"),
        (["v1beta1", "w.sock", "memory"], "is not a valid extended resource name"),
    ] {
        let [version, endpoint, resource_name] = fields.map(String::from);
        let result = kubelet.register(RegisterRequest { version, endpoint, resource_name }).await;
        assert!(result.as_ref().is_err_and(|status| status.message().contains(why)), "{result:?}");
    }
}

/// Plugins written in Go do this. The Rust client cannot, so the frames are built by hand.
#[tokio::test]
async fn registration_accepts_socket_path_as_http2_authority() {
    let node = Node::start().await;
    let socket = node.dir.join("kubelet/device-plugins/kubelet.sock");
    eventually("the agent listens", || socket.exists()).await;
    let field = |tag: u8, text: &str| [&[tag, text.len() as u8], text.as_bytes()].concat();
    let frame = |kind: u8, flags: u8, stream: u8, payload: Vec<u8>| {
        [vec![0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream], payload].concat()
    };
    let data = 0;
    let headers = 1;
    let settings = 4;
    let continuation = 9;
    let request = [field(0x0a, "v1beta1"), field(0x12, "w.sock"), field(0x1a, RESOURCE)].concat();
    let call = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(settings, 0, 0, Vec::new()),
        frame(headers, 0, 1, [vec![0x83, 0x86], field(1, socket.to_str().unwrap())].concat()),
        frame(continuation, 4, 1, field(4, "/v1beta1.Registration/Register")),
        frame(data, 1, 1, [vec![0, 0, 0, 0, request.len() as u8], request].concat()),
    ];
    let mut connection = UnixStream::connect(socket).await.unwrap();
    connection.write_all(&call.concat()).await.unwrap();
    has(&node, 0, 0).await;
}
