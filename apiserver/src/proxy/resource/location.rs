//! Resolves the targets of `pods/{name}/proxy`, `services/{name}/proxy` and `nodes/{name}/proxy`.
//!
//! The name may include a scheme and a port: `https:web:8443`. Only addresses that can belong to a pod or a node are
//! allowed, never loopback or link-local ones, whatever an object's status contains.

use crate::http::request_info::RequestInfo;
use crate::outbound::dial::{self, Endpoint};
use crate::outbound::kubelets::Kubelet;
use rkube_api::object::list;
use rkube_api::{ApiError, Reason};
use rkube_store::{Key, View};
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};

/// The target of a proxied request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// Any one of these pod endpoints.
    Pods {
        /// Whether to connect with TLS.
        tls: bool,
        endpoints: Vec<Endpoint>,
    },
    /// A port of a node.
    Node {
        /// Whether to connect with TLS.
        tls: bool,
        address: SocketAddr,
    },
    /// The kubelet of a node.
    Kubelet(Kubelet),
}

/// A parsed `[scheme:]name[:port]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Target<'a> {
    tls: bool,
    name: &'a str,
    /// The port, or empty if the request specifies none.
    port: &'a str,
}

impl<'a> Target<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let parts: Vec<&str> = text.split(':').collect();
        let (scheme, name, port) = match parts.as_slice() {
            [name] => ("", *name, ""),
            [name, port] => ("", *name, *port),
            [scheme, name, port] => (*scheme, *name, *port),
            _ => return None,
        };
        let known = matches!(scheme, "" | "http" | "https") && !name.is_empty();
        known.then_some(Target { tls: scheme == "https", name, port })
    }

    /// The port number, defaulting to the scheme's port.
    fn number(&self) -> Option<u16> {
        match (self.port, self.tls) {
            ("", true) => Some(443),
            ("", false) => Some(80),
            (port, _) => port.parse().ok().filter(|port| *port > 0),
        }
    }
}

/// Resolves the target of a request.
///
/// # Errors
///
/// As in upstream: 400 for an invalid name or address, 404 for a missing object, 503 without endpoints.
pub fn locate(view: &View, info: &RequestInfo) -> Result<Location, ApiError> {
    let kind = info.resource.trim_end_matches('s');
    let invalid = || ApiError::bad_request(format!("invalid {kind} request {:?}", info.name));
    let target = Target::parse(&info.name).ok_or_else(invalid)?;
    match info.resource.as_str() {
        "services" => service(view, &info.namespace, target),
        "nodes" => node(view, target)?.ok_or_else(invalid),
        _ => pod(view, &info.namespace, target)?.ok_or_else(invalid),
    }
}

fn read(view: &View, resource: &str, namespace: &str, name: &str) -> Result<Value, ApiError> {
    let object = view.get(&Key::new(resource, namespace, name));
    let object = object.ok_or_else(|| ApiError::not_found("", resource, name))?;
    serde_json::from_slice(&object.json()).map_err(ApiError::internal)
}

/// Returns `None` if the port is invalid.
fn pod(view: &View, namespace: &str, target: Target<'_>) -> Result<Option<Location>, ApiError> {
    let pod = read(view, "pods", namespace, target.name)?;
    let ip = pod["status"]["podIP"].as_str().and_then(|ip| ip.parse().ok());
    let ip: IpAddr = ip.filter(is_proxyable).ok_or_else(not_allowed)?;
    let containers = list(&pod["spec"]["containers"]).iter();
    let mut declared = containers.filter_map(|c| c["ports"][0]["containerPort"].as_u64());
    let first = declared.next().and_then(|port| u16::try_from(port).ok());
    let port = if target.port.is_empty() { first.or(target.number()) } else { target.number() };
    let Some(port) = port else { return Ok(None) };
    let node = pod["spec"]["nodeName"].as_str().unwrap_or("").to_owned();
    let owner = (node, namespace.to_owned(), target.name.to_owned());
    let endpoint = Endpoint::of_pod(SocketAddr::new(ip, port), owner);
    Ok(Some(Location::Pods { tls: target.tls, endpoints: vec![endpoint] }))
}

fn service(view: &View, namespace: &str, target: Target<'_>) -> Result<Location, ApiError> {
    let unavailable = |why: String| ApiError::new(Reason::ServiceUnavailable, why);
    let mut port_name = target.port.to_owned();
    let service = read(view, "services", namespace, target.name)?;
    if let Ok(number) = target.port.parse::<i64>() {
        let ports = list(&service["spec"]["ports"]).iter();
        let port = ports.into_iter().find(|p| p["port"] == number).ok_or_else(|| {
            unavailable(format!("no service port {number} found for service {:?}", target.name))
        })?;
        port_name = port["name"].as_str().unwrap_or("").to_owned();
    }
    let mut endpoints = dial::endpoints(view, namespace, target.name, &port_name);
    endpoints.retain(|endpoint| is_of_its_pod(view, namespace, endpoint));
    if endpoints.is_empty() {
        return Err(unavailable(format!("no endpoints available for service {:?}", target.name)));
    }
    Ok(Location::Pods { tls: target.tls, endpoints })
}

/// Whether an endpoint has the address of the pod that it refers to, and that pod is in this namespace.
fn is_of_its_pod(view: &View, namespace: &str, endpoint: &Endpoint) -> bool {
    let Some((_, of, name)) = endpoint.pod() else { return false };
    let address = endpoint.address().ip();
    let Ok(pod) = read(view, "pods", of, name) else { return false };
    let pod_ips = list(&pod["status"]["podIPs"]).iter();
    let mut pod_ips = pod_ips.filter_map(|ip| ip["ip"].as_str()?.parse::<IpAddr>().ok());
    of == namespace && is_proxyable(&address) && pod_ips.any(|ip| ip == address)
}

/// Returns `None` if the port is invalid.
fn node(view: &View, target: Target<'_>) -> Result<Option<Location>, ApiError> {
    let kubelet = Kubelet::of_node(target.name, &read(view, "nodes", "", target.name)?)?;
    let Some(port) = target.number() else { return Ok(None) };
    if target.port.is_empty() || port == kubelet.address.port() {
        return Ok(Some(Location::Kubelet(kubelet)));
    }
    let ip = Some(kubelet.address.ip()).filter(is_proxyable).ok_or_else(not_allowed)?;
    Ok(Some(Location::Node { tls: target.tls, address: SocketAddr::new(ip, port) }))
}

fn not_allowed() -> ApiError {
    ApiError::bad_request("address not allowed")
}

/// Whether this is a global unicast address in Go's sense, which includes private addresses.
fn is_proxyable(ip: &IpAddr) -> bool {
    let forbidden = match ip.to_canonical() {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    let ip = ip.to_canonical();
    !(forbidden || ip.is_unspecified() || ip.is_loopback() || ip.is_multicast())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_may_include_scheme_and_port() {
        let some = |tls, name, port| Some(Target { tls, name, port });
        for (text, wanted) in [
            ("web", some(false, "web", "")),
            ("web:8080", some(false, "web", "8080")),
            ("https:web:", some(true, "web", "")),
            ("http:web:main", some(false, "web", "main")),
            (":web:1", some(false, "web", "1")),
            ("ftp:web:1", None),
            ("https::1", None),
            ("a:b:c:d", None),
            ("", None),
        ] {
            assert_eq!(Target::parse(text), wanted, "{text}");
        }
        let number = |text| Target::parse(text).and_then(|t| t.number());
        assert_eq!(number("https:web:"), Some(443));
        assert_eq!((number("web"), number("web:99")), (Some(80), Some(99)));
        assert_eq!((number("web:0"), number("web:70000"), number("web:x")), (None, None, None));
    }

    #[test]
    fn only_global_unicast_addresses_are_proxyable() {
        for (ip, wanted) in [
            ("10.42.0.5", true),
            ("fd00::1", true),
            ("127.0.0.1", false),
            ("::1", false),
            ("::ffff:127.0.0.1", false),
            ("169.254.169.254", false),
            ("::ffff:169.254.169.254", false),
            ("fe80::1", false),
            ("224.0.0.1", false),
            ("0.0.0.0", false),
            ("255.255.255.255", false),
        ] {
            assert_eq!(is_proxyable(&ip.parse().unwrap()), wanted, "{ip}");
        }
    }
}
