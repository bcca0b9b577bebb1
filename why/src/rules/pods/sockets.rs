//! The addresses on which a pod listens.

use crate::cluster::Cluster;
use crate::finding::Finding;
use crate::remedy::Workload;
use regex::Regex;
use rkube_api::object::{list, text};
use rkube_wire::diagnostics::{Protocol, Socket};
use serde_json::Value;
use std::net::SocketAddr;

/// The TCP addresses on which a pod listens. `None` if the node does not report them.
pub fn listeners(cluster: &Cluster, pod: &Value) -> Option<Vec<SocketAddr>> {
    cluster.pod_diagnostics(pod)?.sockets.map(tcp_addresses)
}

/// The TCP addresses on which a pod listened when a probe ended the last run of a container.
pub fn listeners_at_kill(
    cluster: &Cluster,
    pod: &Value,
    container: &str,
) -> Option<Vec<SocketAddr>> {
    cluster.pod_diagnostics(pod)?.sockets_at_kill.remove(container).map(tcp_addresses)
}

fn tcp_addresses(sockets: Vec<Socket>) -> Vec<SocketAddr> {
    let tcp = sockets.into_iter().filter(|socket| socket.protocol == Protocol::Tcp);
    tcp.map(|socket| SocketAddr::new(socket.address, socket.port)).collect()
}

/// The finding for a container that listens on a loopback address only.
pub fn loopback(workload: &Workload, container: &str, address: SocketAddr) -> Finding {
    let cause = format!(
        "container {container} listens only on {address}, which is unreachable from outside the pod"
    );
    let action = format!("configure the application to listen on 0.0.0.0:{}", address.port());
    let rewritten = workload.rewrite(&action, |spec| {
        let containers = spec.get_mut("containers").and_then(Value::as_array_mut);
        for spec in containers.into_iter().flatten().filter(|spec| spec["name"] == container) {
            bind_to_all(spec, address.port());
        }
    });
    Finding::error("ListensOnLoopback", workload, cause)
        .part(address.port().to_string())
        .remedy(rewritten.unwrap_or_else(|| workload.edit(action)))
}

/// Replaces the loopback address in a container's arguments and variables: where the port follows it, or else in the
/// only setting that ends with it.
fn bind_to_all(container: &mut Value, port: u16) {
    const LOOPBACK: &str = r"(?:127\.0\.0\.1|localhost|\[::1\])";
    let mut pointers = Vec::new();
    for (field, suffix) in [("command", ""), ("args", ""), ("env", "/value")] {
        pointers
            .extend((0..list(&container[field]).len()).map(|i| format!("/{field}/{i}{suffix}")));
    }
    let patterns = [
        (format!(r"(^|[^/]){LOOPBACK}(:{port}\b)"), usize::MAX),
        (format!(r"(^|=|--host |--bind ){LOOPBACK}( |$)"), 1),
    ];
    for (pattern, max_matches) in patterns {
        let Ok(pattern) = Regex::new(&pattern) else { continue };
        let is_match = |pointer: &&String| {
            container.pointer(pointer).is_some_and(|v| pattern.is_match(text(v)))
        };
        let matching = Vec::from_iter(pointers.iter().filter(is_match));
        if (1..=max_matches).contains(&matching.len()) {
            for pointer in matching {
                if let Some(Value::String(value)) = container.pointer_mut(pointer) {
                    *value = pattern.replace_all(value, "${1}0.0.0.0${2}").into_owned();
                }
            }
            return;
        }
    }
}
