//! Host ports and their conflicts: two pods on a node cannot use the same one.

use crate::object::typed::is_sidecar;
use k8s_openapi::api::core::v1::PodSpec;

/// A `hostPort` with its address and protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// The host IP. `0.0.0.0` binds the port on all addresses.
    pub ip: String,
    /// `TCP`, `UDP` or `SCTP`
    pub protocol: String,
    pub port: i32,
}

impl HostPort {
    /// The host ports of a pod's containers and sidecars.
    pub fn of(spec: &PodSpec) -> Vec<HostPort> {
        let sidecars = spec.init_containers.iter().flatten();
        let sidecars = sidecars.filter(|c| is_sidecar(c));
        let ports = spec.containers.iter().chain(sidecars).flat_map(|c| c.ports.iter().flatten());
        ports
            .filter(|p| p.host_port.is_some_and(|port| port > 0))
            .map(|p| HostPort {
                ip: p.host_ip.clone().filter(|ip| !ip.is_empty()).unwrap_or("0.0.0.0".into()),
                protocol: p.protocol.clone().unwrap_or("TCP".into()),
                port: p.host_port.unwrap_or(0),
            })
            .collect()
    }

    /// Whether the two ports conflict.
    pub fn collides(&self, other: &HostPort) -> bool {
        let any = |port: &HostPort| port.ip == "0.0.0.0" || port.ip == "::";
        self.port == other.port
            && self.protocol == other.protocol
            && (self.ip == other.ip || any(self) || any(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_collide_on_same_protocol_and_overlapping_address() {
        let port = |ip: &str, protocol: &str, port| HostPort {
            ip: ip.into(),
            protocol: protocol.into(),
            port,
        };
        for (a, b, expected) in [
            (port("0.0.0.0", "TCP", 80), port("0.0.0.0", "TCP", 80), true),
            (port("0.0.0.0", "TCP", 80), port("127.0.0.1", "TCP", 80), true),
            (port("10.0.0.1", "TCP", 80), port("127.0.0.1", "TCP", 80), false),
            (port("0.0.0.0", "TCP", 80), port("0.0.0.0", "UDP", 80), false),
            (port("0.0.0.0", "TCP", 80), port("0.0.0.0", "TCP", 81), false),
        ] {
            assert_eq!(a.collides(&b), expected, "{a:?} {b:?}");
        }
    }
}
