//! What the node's Ingress proxy serves, as far as load balancers and the name servers of pods depend on it.

use rkube_api::ingress::wildcard_of;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The default stands for a proxy that does not run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalProxy {
    /// The TCP ports on which the proxy passes unknown hosts on to a load balancer that can share its ports.
    pub shared_ports: BTreeSet<u16>,
    /// By namespace, the hosts and wildcards for which the proxy has a certificate that their visitors trust.
    pub sites: BTreeMap<String, BTreeSet<String>>,
    /// The addresses at which the node's pods reach the proxy on port 443; none if they cannot.
    pub addresses: Vec<IpAddr>,
}

impl LocalProxy {
    /// The proxy's addresses, if a host is a site of the namespace. Many routers do not forward the requests from
    /// inside to their own public address. Other namespaces are excluded, because anybody can name any host.
    pub fn addresses_of(&self, namespace: &str, host: &str) -> Option<&[IpAddr]> {
        let sites = self.sites.get(namespace)?;
        let is_site = sites.contains(host)
            || wildcard_of(host).is_some_and(|wildcard| sites.contains(&wildcard));
        (is_site && !self.addresses.is_empty()).then_some(&self.addresses)
    }
}
