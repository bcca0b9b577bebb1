//! Opens connections to Services and pods: webhooks, aggregated servers, and the targets of proxy subresources.
//!
//! Cluster IPs are not routed on the server's machine, so a Service is dialled at the addresses in its EndpointSlices,
//! in random order until one connects. A pod's IP may be unreachable too. If a direct connection does not succeed at
//! once, the connection is tunnelled through the kubelet of the pod's node. TLS on top of the connection authenticates
//! the peer.

use crate::address_range::SERVICE_CIDRS;
use crate::outbound::kubelets::Kubelets;
use crate::storage::Storage;
use anyhow::{Context as _, Result, anyhow, bail};
use futures::stream::{FuturesUnordered, StreamExt};
use ipnet::IpNet;
use rkube_process::tcp;
use rkube_store::{Key, Scope, View};
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

const SLICES: &str = "endpointslices.discovery.k8s.io";
const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";
/// The timeout for connecting to one address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The next address is tried in parallel after this time (RFC 8305), so that an endpoint whose machine has
/// died does not use up the timeout of a call.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// How long a direct connection is tried alone before the tunnel through the kubelet is tried in parallel.
const TUNNEL_DELAY: Duration = Duration::from_millis(250);

/// A bidirectional byte stream.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// A direct or tunnelled connection.
pub type Stream = Box<dyn Connection>;

/// One address behind a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    address: SocketAddr,
    /// The node, namespace and name of its pod, if it has one.
    pod: Option<(String, String, String)>,
}

impl Endpoint {
    /// The endpoint of a pod, given as (node, namespace, name). The node is empty if the pod is not scheduled.
    pub fn of_pod(address: SocketAddr, pod: (String, String, String)) -> Self {
        Endpoint { address, pod: Some(pod).filter(|(node, _, _)| !node.is_empty()) }
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The node, namespace and name of its pod, if it has one.
    pub fn pod(&self) -> Option<(&str, &str, &str)> {
        let (node, namespace, name) = self.pod.as_ref()?;
        Some((node, namespace, name))
    }
}

/// What a Service port resolves to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Backend {
    /// The ready endpoints.
    Endpoints(Vec<Endpoint>),
    /// The host and port of an ExternalName Service.
    Host(String, u16),
}

/// Resolves a port of a Service.
///
/// # Errors
///
/// If the Service or the port does not exist, or there is no ready endpoint.
pub fn resolve(view: &View, namespace: &str, name: &str, port: u16) -> Result<Backend> {
    let service: Value = view
        .get(&Key::new("services", namespace, name))
        .and_then(|o| serde_json::from_slice(&o.json()).ok())
        .with_context(|| format!("service {name:?} not found"))?;
    let spec = &service["spec"];
    if spec["type"] == "ExternalName" {
        let host = spec["externalName"].as_str().unwrap_or("");
        return Ok(Backend::Host(host.into(), port));
    }
    let ports = spec["ports"].as_array();
    let named = ports.into_iter().flatten().find(|p| p["port"] == port);
    let named =
        named.with_context(|| format!("no service port {port} found for service {name:?}"))?;
    let found = endpoints(view, namespace, name, named["name"].as_str().unwrap_or(""));
    if found.is_empty() {
        bail!("no endpoints available for service {name:?}");
    }
    Ok(Backend::Endpoints(found))
}

/// Resolves Services and connects to their endpoints.
#[derive(Clone)]
pub struct Dialer {
    storage: Storage,
    kubelets: Kubelets,
    cluster_domain: Arc<str>,
}

impl Dialer {
    pub fn new(storage: Storage, kubelets: Kubelets, cluster_domain: &str) -> Self {
        Dialer { storage, kubelets, cluster_domain: cluster_domain.into() }
    }

    /// [`resolve`] against the current local state.
    pub fn resolve(&self, namespace: &str, name: &str, port: u16) -> Result<Backend> {
        resolve(&self.storage.view(), namespace, name, port)
    }

    /// Whether a host is the name of a Service, or the address of a node, a pod or a Service.
    pub fn is_in_cluster(&self, host: &str) -> bool {
        let Ok(ip) = host.trim_matches(['[', ']']).parse() else {
            return is_service_name(host, &self.cluster_domain);
        };
        let view = self.storage.view();
        ["nodes", SERVICE_CIDRS].into_iter().any(|resource| {
            let scope = Scope::all(resource);
            let mut objects = view.range(&scope, None);
            objects.any(|object| {
                serde_json::from_slice(&object.json()).is_ok_and(|o| has_address(&o, ip))
            })
        })
    }

    /// Connects to a backend. Also returns the endpoint's address, if it has endpoints.
    ///
    /// # Errors
    ///
    /// The error of the last attempt.
    pub async fn connect(&self, backend: Backend) -> Result<(Stream, Option<SocketAddr>)> {
        match backend {
            Backend::Host(host, port) => Ok((host_port(&host, port).await?, None)),
            Backend::Endpoints(endpoints) => {
                self.any(endpoints).await.map(|(stream, address)| (stream, Some(address)))
            }
        }
    }

    /// Tries the endpoints in random order, and returns the first connection and its address.
    ///
    /// # Errors
    ///
    /// The error of the last attempt.
    pub async fn any(&self, mut endpoints: Vec<Endpoint>) -> Result<(Stream, SocketAddr)> {
        use rand::seq::SliceRandom;
        endpoints.shuffle(&mut rand::rng());
        let attempt = |endpoint: Endpoint| async move {
            Ok((self.reach(&endpoint).await?, endpoint.address))
        };
        first_success(endpoints.into_iter().map(attempt).collect()).await
    }

    /// Connects directly, or through the kubelet of the pod's node.
    async fn reach(&self, endpoint: &Endpoint) -> Result<Stream> {
        let direct = address_port(endpoint.address);
        let Some((node, namespace, pod)) = &endpoint.pod else {
            return direct.await.map(boxed);
        };
        let mut direct = std::pin::pin!(direct);
        let mut direct_error = String::new();
        match tokio::time::timeout(TUNNEL_DELAY, &mut direct).await {
            Ok(Ok(stream)) => return Ok(boxed(stream)),
            Ok(Err(why)) => direct_error = format!("{why:#}"),
            Err(_) => {}
        }
        let place = (namespace.as_str(), pod.as_str(), endpoint.address.port());
        let mut tunnel = std::pin::pin!(self.kubelets.dial(node, place));
        if direct_error.is_empty() {
            tokio::select! {
                stream = &mut direct => match stream {
                    Ok(stream) => return Ok(boxed(stream)),
                    Err(why) => direct_error = format!("{why:#}"),
                },
                stream = &mut tunnel => match stream {
                    Ok(stream) => return Ok(boxed(stream)),
                    Err(_) => return direct.await.map(boxed),
                },
            }
        }
        let stream = tunnel.await;
        stream.map(boxed).with_context(|| format!("{direct_error}; through node {node}"))
    }
}

/// Whether a host name is that of a Service, with or without the cluster's domain.
fn is_service_name(host: &str, cluster_domain: &str) -> bool {
    let host = host.trim_end_matches('.');
    let short = host.strip_suffix(cluster_domain).and_then(|name| name.strip_suffix('.'));
    short.unwrap_or(host).ends_with(".svc")
}

/// Whether `ip` belongs to `object`: a Node, including its pod CIDRs, or a ServiceCIDR.
fn has_address(object: &Value, ip: IpAddr) -> bool {
    let list = |pointer| object.pointer(pointer).and_then(Value::as_array).into_iter().flatten();
    let ranges = list("/spec/podCIDRs").chain(list("/spec/cidrs"));
    ranges.filter_map(|range| range.as_str()?.parse().ok()).any(|range: IpNet| range.contains(&ip))
        || list("/status/addresses")
            .any(|a| a["address"].as_str().is_some_and(|a| a.parse() == Ok(ip)))
}

/// The ready endpoints of a Service for one of its ports, by the port's name.
pub fn endpoints(view: &View, namespace: &str, name: &str, port_name: &str) -> Vec<Endpoint> {
    let mut found = Vec::new();
    for object in view.range(&Scope::namespace(SLICES, namespace), None) {
        let of_service =
            object.header.labels.iter().any(|(k, v)| &**k == SERVICE_NAME_LABEL && &**v == name);
        if of_service && let Ok(slice) = serde_json::from_slice(&object.json()) {
            found.extend(addresses(&slice, port_name));
        }
    }
    found
}

/// The ready endpoints of a slice for a port.
fn addresses(slice: &Value, port_name: &str) -> Vec<Endpoint> {
    let ports = slice["ports"].as_array();
    let port = ports.into_iter().flatten().find(|p| p["name"].as_str().unwrap_or("") == port_name);
    let Some(port) = port.and_then(|p| u16::try_from(p["port"].as_u64()?).ok()) else {
        return Vec::new();
    };
    let endpoints = slice["endpoints"].as_array().into_iter().flatten();
    let ready = endpoints.filter(|e| e["conditions"]["ready"] != Value::Bool(false));
    ready
        .filter_map(|e| {
            let ip: IpAddr = e["addresses"][0].as_str()?.parse().ok()?;
            Some(Endpoint { address: SocketAddr::new(ip, port), pod: pod_of(e) })
        })
        .collect()
}

fn pod_of(endpoint: &Value) -> Option<(String, String, String)> {
    let target = &endpoint["targetRef"];
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let of_pod = target["kind"] == "Pod";
    let names = (text(&endpoint["nodeName"])?, text(&target["namespace"])?, text(&target["name"])?);
    of_pod.then_some(names)
}

fn boxed(stream: impl Connection + 'static) -> Stream {
    Box::new(stream)
}

/// Starts each attempt when the previous one has failed or has run for [`ATTEMPT_DELAY`]. Returns the first success, or
/// the last error.
async fn first_success<T, F>(attempts: Vec<F>) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let mut waiting = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut error = anyhow!("no address to connect to");
    loop {
        running.extend(waiting.next());
        tokio::select! {
            result = running.next() => match result {
                Some(Ok(success)) => return Ok(success),
                Some(Err(why)) => error = why,
                None => return Err(error),
            },
            () = tokio::time::sleep(ATTEMPT_DELAY), if waiting.len() > 0 => {}
        }
    }
}

async fn address_port(address: SocketAddr) -> Result<TcpStream> {
    match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(stream)) => {
            tcp::configure(&stream, tcp::OUTBOUND_IDLE_SECONDS);
            Ok(stream)
        }
        Ok(Err(error)) => Err(dial_error(&address.to_string(), &error)),
        Err(_) => Err(anyhow!("dial tcp {address}: i/o timeout")),
    }
}

/// Resolves a host and connects to a port of it.
pub async fn host_port(host: &str, port: u16) -> Result<Stream> {
    let place = format!("{host}:{port}");
    let bare = host.trim_matches(['[', ']']);
    match tokio::time::timeout(CONNECT_TIMEOUT, tokio::net::lookup_host((bare, port))).await {
        Ok(Ok(addresses)) => first_success(addresses.map(address_port).collect()).await.map(boxed),
        Ok(Err(error)) => Err(dial_error(&place, &error)),
        Err(_) => Err(anyhow!("dial tcp {place}: i/o timeout")),
    }
}

/// Formats a connection error as Go does, because users search for that text.
fn dial_error(place: &str, error: &std::io::Error) -> anyhow::Error {
    match error.kind() {
        std::io::ErrorKind::ConnectionRefused => {
            anyhow!("dial tcp {place}: connect: connection refused")
        }
        _ => anyhow!("dial tcp {place}: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn addresses_of_nodes_pods_and_services_belong_to_the_cluster() {
        let node = json!({"spec": {"podCIDRs": ["10.42.1.0/24"]}, "status": {"addresses": [{"address": "192.0.2.1"}]}});
        let range = json!({"spec": {"cidrs": ["10.43.0.0/16"]}});
        let is_inside =
            |ip: &str| [&node, &range].iter().any(|o| has_address(o, ip.parse().unwrap()));
        assert_eq!(
            ["10.42.1.7", "192.0.2.1", "10.43.0.9", "192.0.2.2"].map(is_inside),
            [true, true, true, false]
        );
    }

    #[test]
    fn service_names_end_in_svc_or_the_cluster_domain() {
        for host in ["a.b.svc", "a.b.svc.edge.test", "a.b.svc.edge.test."] {
            assert!(is_service_name(host, "edge.test"), "{host}");
        }
        for host in ["a.b.svc.cluster.local", "a.svc.edge.test.example", "a.svcedge.test"] {
            assert!(!is_service_name(host, "edge.test"), "{host}");
        }
    }

    #[test]
    fn endpoint_slice_yields_ready_addresses_for_the_port() {
        let slice = json!({
            "ports": [{"name": "", "port": 8443}, {"name": "other", "port": 1}],
            "endpoints": [
                {"addresses": ["10.42.0.5"], "conditions": {"ready": true}, "nodeName": "n1",
                    "targetRef": {"kind": "Pod", "namespace": "ns", "name": "p"}},
                {"addresses": ["10.42.0.6"], "conditions": {"ready": false}},
                {"addresses": ["fd00::1"], "conditions": {}}],
        });
        let found = addresses(&slice, "");
        let texts: Vec<String> = found.iter().map(|e| e.address.to_string()).collect();
        assert_eq!(texts, ["10.42.0.5:8443", "[fd00::1]:8443"]);
        assert_eq!(found[0].pod, Some(("n1".into(), "ns".into(), "p".into())));
        assert_eq!(found[1].pod, None);
        assert!(addresses(&slice, "missing").is_empty());
    }
}
