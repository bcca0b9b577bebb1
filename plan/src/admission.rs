//! Whether a node accepts a pod that names it, and that the scheduler therefore has not checked.

use crate::object::{self, NODES, PODS};
use crate::pod;
use rkube_api::host_port::HostPort;
use rkube_api::object::condition;
use rkube_api::quantity::Quantity;
use rkube_api::quota::total;
use rkube_apiserver::plans::{Object, View};
use serde_json::Value;

/// Why a pod's node would reject it, with the kubelet's reason.
pub fn rejection(pod: &Object, value: &Value, view: &View) -> Option<String> {
    let is_scheduled = |pod: &Value| condition(pod, "PodScheduled").is_object();
    if !pod::is_pending(pod) || is_scheduled(value) {
        return None;
    }
    let node = pod::node(pod)?;
    let term = format!("node={node}");
    let others = view.indexed(PODS, &term).filter(|other| pod::is_active(other));
    let others = others.filter_map(|other| {
        Some(object::json(&other)).filter(|json| pod::is_running(&other) || is_scheduled(json))
    });
    let others = Vec::from_iter(others);
    let allocatable = &object::get(view, NODES, "", node)["status"]["allocatable"];
    let request = |pod: &Value, resource: &str| match resource {
        "pods" => 1000,
        _ => total(&pod["spec"], "requests").get(resource).map_or(0, |amount| amount.as_milli()),
    };
    let lacking = ["pods", "cpu", "memory"].into_iter().find(|resource| {
        let capacity =
            Quantity::from_value(&allocatable[resource]).map_or(i64::MAX, |q| q.as_milli());
        let free = others
            .iter()
            .fold(capacity, |free, other| free.saturating_sub(request(other, resource)));
        request(value, resource) > free.max(0)
    });
    let ports = |pod: &Value| {
        serde_json::from_value(pod["spec"].clone())
            .map(|spec| HostPort::of(&spec))
            .unwrap_or_default()
    };
    let is_taken =
        |port: &HostPort| others.iter().flat_map(ports).any(|other| port.collides(&other));
    let reason = match lacking {
        Some(resource) => format!("OutOf{resource}"),
        None if ports(value).iter().any(is_taken) => "NodePorts".to_owned(),
        None if value["spec"]["os"]["name"] == "windows" => "PodOSNotSupported".to_owned(),
        None => return None,
    };
    Some(format!("its nodeName is {node}, which would reject it ({reason})"))
}
