//! The `driver_opts` of networks. An option that may restrict traffic is enforced or rejected, never ignored.

use crate::model::{Model, Network};
use crate::network::network_keys;
use crate::report::Key;
use std::net::Ipv4Addr;

/// The address of the ports that name none.
pub const HOST_BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";
const CONNECTS_CONTAINERS: &str = "com.docker.network.bridge.enable_icc";
const MASQUERADES: &str = "com.docker.network.bridge.enable_ip_masquerade";
/// They only name or size the interfaces that Docker creates.
const INTERFACE_OPTIONS: [&str; 3] = [
    "com.docker.network.bridge.name",
    "com.docker.network.container_iface_prefix",
    "com.docker.network.driver.mtu",
];

/// Checks the options of a network that a service uses. `key` is that of the network.
pub(crate) fn check(network: &Network, key: &Key) {
    for (name, value) in &network.driver_opts {
        let key = key.at("driver_opts").at(name);
        match name.as_str() {
            HOST_BINDING if host_binding(network).is_some() => {}
            HOST_BINDING => key.reject("expected an IPv4 address"),
            CONNECTS_CONTAINERS | MASQUERADES if is_true(value) => {}
            CONNECTS_CONTAINERS => key.reject(
                "the containers of a network always reach each other; give each service its own network",
            ),
            MASQUERADES => key.reject("to block outbound connections, use `internal: true`"),
            "encrypted" => key.reject(
                "a cluster encrypts all networks or none; start its nodes with `--pod-network wireguard`, and remove the option",
            ),
            name if INTERFACE_OPTIONS.contains(&name) => {
                key.warn("ignored: a pod has one interface, in the cluster's pod network");
            }
            _ => key.reject("pods have only the cluster's network, which lacks this option; remove it"),
        }
    }
}

pub(crate) fn host_binding(network: &Network) -> Option<Ipv4Addr> {
    network.driver_opts.get(HOST_BINDING)?.parse().ok()
}

/// As Go parses it.
fn is_true(value: &str) -> bool {
    ["1", "t", "T", "true", "TRUE", "True"].contains(&value)
}

/// Gives the ports without an address that of [`HOST_BINDING`]. Docker publishes them through one of a container's networks
/// that are not internal, so any of these restricts them.
pub(crate) fn bind_ports(model: &mut Model) {
    for service in model.services.values_mut().chain(model.inactive.values_mut()) {
        let networks = network_keys(service).into_iter().filter_map(|key| model.networks.get(key));
        let networks = networks.filter(|network| !network.is_internal());
        let mut addresses =
            networks.filter_map(|network| host_binding(network).or(network.inherited.host_binding));
        let Some(address) = addresses.find(|address| !address.is_unspecified()) else { continue };
        for port in &mut service.ports {
            if port.host_ip.as_deref().is_none_or(str::is_empty) {
                port.host_ip = Some(address.to_string());
            }
        }
    }
}
