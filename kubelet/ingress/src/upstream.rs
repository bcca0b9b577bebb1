//! Selects the endpoints of a Service port for the proxy. Pure.

use crate::table::{Backend, Port};
use ipnet::IpNet;
use rkube_net::nft::Protocol;
use rkube_net::services::{AppProtocol, Services, Target};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// The endpoints of a backend.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upstream {
    pub endpoints: Vec<SocketAddr>,
    /// The endpoints that are omitted because their node is unreachable.
    pub withdrawn: Vec<SocketAddr>,
    /// The names of the endpoints that are pods, for the log of failed requests.
    pub pods: BTreeMap<IpAddr, Box<str>>,
    /// The endpoints' protocol.
    pub app_protocol: AppProtocol,
    /// Whether a client always gets the same endpoint.
    pub is_sticky: bool,
    /// Whether the Service and its port exist, with or without endpoints.
    pub exists: bool,
    /// The source address for connections to the endpoints in each range, by which NetworkPolicies identify the proxy.
    pub sources: Vec<(IpNet, IpAddr)>,
}

impl Upstream {
    /// Resolves a backend. Terminating endpoints get no requests while another one is ready. An ExternalName Service
    /// has no endpoints, because its name could point to the node's local processes.
    pub fn new(services: &Services, backend: &Backend) -> Self {
        let none = Upstream::default();
        let (Backend::Service(name, port)
        | Backend::Grpc(name, port)
        | Backend::Https(name, port)
        | Backend::Grpcs(name, port)) = backend
        else {
            return none;
        };
        let Some(service) = services.get(name) else { return none };
        let wanted = |p: &&rkube_net::services::Port| match port {
            Port::Number(number) => p.port == *number,
            Port::Name(name) => p.name == *name,
        };
        let mut tcp = service.ports.iter().filter(|p| p.protocol == Protocol::Tcp);
        let Some(port) = tcp.find(wanted) else { return none };
        if matches!(service.target, Target::External(_)) {
            return none;
        }
        let mut all = Vec::new();
        let mut pods = BTreeMap::new();
        let mut from_slice = none.app_protocol;
        for slice in services.primary_slices(name) {
            let mut ports = slice.ports.iter().filter(|p| p.protocol == Protocol::Tcp);
            let Some(at) = ports.find(|p| p.name == port.name) else { continue };
            from_slice = at.app_protocol;
            let usable = slice
                .endpoints
                .iter()
                .filter(|e| (e.ready || e.serving) && is_allowed_target(e.ip));
            pods.extend(usable.clone().filter_map(|e| Some((e.ip, e.pod_name.clone()?))));
            all.extend(usable.map(|e| (SocketAddr::new(e.ip, at.port), e.ready)));
        }
        let withdrawn = services.withdraw(&mut all, |(address, _)| address.ip());
        let app_protocol = match backend {
            Backend::Grpc(..) if from_slice == AppProtocol::Plain => AppProtocol::Http2,
            Backend::Https(..) => AppProtocol::TlsHttp1,
            Backend::Grpcs(..) => AppProtocol::Tls,
            _ => from_slice,
        };
        let has_ready = all.iter().any(|(_, is_ready)| *is_ready);
        all.retain(|(_, is_ready)| *is_ready == has_ready);
        let endpoints = BTreeSet::from_iter(all.into_iter().map(|(address, _)| address));
        let is_sticky = service.affinity.is_some();
        Upstream {
            endpoints: endpoints.into_iter().collect(),
            withdrawn: withdrawn.into_iter().map(|(address, _)| address).collect(),
            pods,
            app_protocol,
            is_sticky,
            exists: true,
            ..none
        }
    }

    /// The source address for a connection to an endpoint; None if the endpoint is not a pod.
    pub(crate) fn source(&self, endpoint: SocketAddr) -> Option<IpAddr> {
        self.sources
            .iter()
            .find(|(pods, _)| pods.contains(&endpoint.ip()))
            .map(|(_, source)| *source)
    }
}

/// Whether an address is not loopback, link-local or unspecified. The author of an EndpointSlice or an annotation must
/// not be able to reach such node-local addresses.
pub(crate) fn is_allowed_target(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => !(ip.is_loopback() || ip.is_link_local() || ip.is_unspecified()),
        IpAddr::V6(ip) => !(ip.is_loopback() || ip.is_unicast_link_local() || ip.is_unspecified()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// The Service `web` with this spec, and a slice of it with these endpoints.
    fn services(spec: &Value, endpoints: &[(&str, bool, bool)]) -> Services {
        let metadata = json!({"namespace": "shop", "name": "web",
            "labels": {"kubernetes.io/service-name": "web"}});
        let mut services = Services::default();
        let service = json!({"metadata": metadata, "spec": spec});
        services.apply_service(&serde_json::from_value(service).unwrap());
        let endpoint = |(ip, ready, serving): &(&str, bool, bool)| {
            let conditions = json!({"ready": ready, "serving": serving, "terminating": !ready});
            json!({"addresses": [ip], "conditions": conditions})
        };
        let slice = json!({"metadata": metadata, "addressType": "IPv4",
            "endpoints": endpoints.iter().map(endpoint).collect::<Vec<_>>(),
            "ports": [{"name": "http", "port": 8080, "protocol": "TCP"},
                {"name": "rpc", "port": 9090, "protocol": "TCP", "appProtocol": "grpc"}]});
        services.apply_slice(&serde_json::from_value(slice).unwrap(), "n1");
        services
    }

    fn upstream(spec: &Value, port: Port, endpoints: &[(&str, bool, bool)]) -> Upstream {
        Upstream::new(
            &services(spec, endpoints),
            &Backend::Service(("shop".into(), "web".into()), port),
        )
    }

    fn spec(more: Value) -> Value {
        let mut spec = json!({"clusterIP": "10.43.0.7", "ports": [
            {"name": "http", "port": 80, "protocol": "TCP"},
            {"name": "rpc", "port": 81, "protocol": "TCP"},
            {"name": "dns", "port": 53, "protocol": "UDP"}]});
        let more = more.as_object().cloned().unwrap_or_default();
        spec.as_object_mut().unwrap().extend(more);
        spec
    }

    #[test]
    fn terminating_endpoints_are_used_only_if_none_is_ready() {
        let both =
            [("10.42.0.2", true, true), ("10.42.0.3", false, true), ("10.42.0.4", false, false)];
        let ending = [("10.42.0.3", false, true), ("10.42.0.4", false, false)];
        let at = |address: &str| vec![address.parse::<SocketAddr>().unwrap()];
        let found =
            |endpoints: &[_]| upstream(&spec(json!({})), Port::Number(80), endpoints).endpoints;
        assert_eq!(found(&both), at("10.42.0.2:8080"));
        assert_eq!(found(&ending), at("10.42.0.3:8080"));
    }

    #[test]
    fn port_is_found_by_number_or_name_with_its_app_protocol() {
        let endpoints = [("10.42.0.2", true, true)];
        for port in [Port::Number(81), Port::Name("rpc".into())] {
            let wanted = Upstream {
                endpoints: vec!["10.42.0.2:9090".parse().unwrap()],
                app_protocol: AppProtocol::Http2,
                is_sticky: true,
                exists: true,
                ..Upstream::default()
            };
            let sticky = spec(json!({"sessionAffinity": "ClientIP", "clusterIP": "None"}));
            assert_eq!(upstream(&sticky, port, &endpoints), wanted);
        }
        for port in [Port::Number(8080), Port::Number(53), Port::Name("other".into())] {
            assert_eq!(upstream(&spec(json!({})), port, &endpoints), Upstream::default());
        }
    }

    #[test]
    fn grpc_backend_uses_http2_without_app_protocol() {
        let backend = Backend::Grpc(("shop".into(), "web".into()), Port::Number(80));
        assert_eq!(
            Upstream::new(&services(&spec(json!({})), &[]), &backend).app_protocol,
            AppProtocol::Http2
        );
    }

    #[test]
    fn node_local_addresses_are_never_endpoints() {
        let near =
            ["127.0.0.1", "169.254.169.254", "::1", "::ffff:127.0.0.1"].map(|ip| (ip, true, true));
        let port = Port::Number(80);
        assert_eq!(upstream(&spec(json!({})), port.clone(), &near).endpoints, []);
        let named = spec(json!({"type": "ExternalName", "externalName": "localhost"}));
        assert_eq!(upstream(&named, port, &[("10.42.0.2", true, true)]).endpoints, []);
    }
}
