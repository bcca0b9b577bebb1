//! Implements Services with nftables: a connection to a Service IP or a node port is translated to a random endpoint.
//!
//! Each IP family has a table [`NAME`]. Verdict maps lead from address, protocol and port to the chain of a Service
//! port, so the cost per packet does not depend on the number of Services. Traffic to a Service IP that matches no
//! endpoint is rejected immediately.
//!
//! Load balancer ports are ordinary ports of the node: a local process that listens on one takes precedence, which the
//! kernel checks for every connection (`socket`). Connections from local processes to those ports go through
//! [`crate::loopback`].

use super::chains::{ADDRESSES, BALANCERS, NODE_PORTS, UNLESS_TAKEN};
use super::ruleset::Ruleset;
use crate::command::{NetError, nft, run};
use crate::dns;
use crate::family::FamilyKeywords;
use ipnet::IpNet;
use rkube_api::family::{Family, OfFamily};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The name of the table in each IP family.
pub const NAME: &str = "rkube-services";

/// The static part of the table. Node ports are not served on loopback: see [`crate::loopback`].
fn base(Ranges { services: service_cidr, pods, dns }: Ranges) -> String {
    let family = service_cidr.family();
    let (table, ip) = (family.table(NAME), family.word());
    let (address, loopback) = (family.addresses(), family.loopback());
    let but_dns = (dns.family() == family).then(|| format!("{ip} daddr != {dns} "));
    let dns =
        if dns.family() == family { dns::server::chains(dns, "services") } else { String::new() };
    let reject_rules = format!(
        "{ip} daddr {service_cidr} {}reject\n    {ip} daddr @further reject",
        but_dns.unwrap_or_default()
    );
    format!(
        "table {table} {{ }}
delete table {table}
table {table} {{
  map {ADDRESSES} {{ type {address} . inet_proto . inet_service : verdict; }}
  map {NODE_PORTS} {{ type inet_proto . inet_service : verdict; }}
  map {BALANCERS} {{ type inet_proto . inet_service : verdict; }}
  set pods {{ type {address}; flags interval; elements = {{ {pods} }}; }}
  set further {{ type {address}; }}
  chain services {{
    {ip} daddr . meta l4proto . th dport vmap @{ADDRESSES}
    {ip} daddr != {loopback} fib daddr type local meta l4proto . th dport vmap @{NODE_PORTS}
  }}
  chain prerouting {{
    type nat hook prerouting priority dstnat;
    jump services
    fib daddr type local meta l4proto . th dport vmap @{BALANCERS}
  }}
  chain output {{
    type nat hook output priority -100;
    jump services
  }}
  chain refuse-forwarded {{
    type filter hook forward priority filter;
    {reject_rules}
  }}
  chain refuse-own {{
    type filter hook output priority filter;
    {reject_rules}
  }}
{dns}}}
"
    )
}

/// The cluster's address ranges in one IP family.
#[derive(Clone, Copy, Debug)]
pub struct Ranges {
    /// The Service CIDR.
    pub services: IpNet,
    /// The cluster's pod CIDR.
    pub pods: IpNet,
    /// The address of cluster DNS, which the node itself serves. It may be of the other IP family.
    pub dns: IpAddr,
}

/// Tracks the Service rules that have been applied to the kernel.
#[derive(Debug)]
pub struct Proxy {
    ranges: Ranges,
    /// The last written rules; `None` if the kernel's state is unknown.
    applied: Option<Ruleset>,
    /// The elements of the set `further`: addresses of Services outside the primary range.
    further: BTreeSet<IpAddr>,
    /// Whether the kernel supports the `socket` expression; `None` until that is first needed.
    sees_listeners: Option<bool>,
}

impl Proxy {
    /// A proxy for Services with addresses in these ranges.
    pub fn new(ranges: Ranges) -> Self {
        Proxy { ranges, applied: None, further: BTreeSet::new(), sees_listeners: None }
    }

    /// The IP family of this proxy's Services.
    pub fn family(&self) -> Family {
        self.ranges.services.family()
    }

    /// Syncs the kernel's rules in one transaction. `further` are the addresses of Services outside the primary range.
    ///
    /// # Errors
    ///
    /// Fails if `nft` does. The next call then rewrites the whole table.
    pub async fn sync(
        &mut self,
        mut wanted: Ruleset,
        further: &BTreeSet<IpAddr>,
    ) -> Result<(), NetError> {
        if wanted.elements.keys().any(|(map, _)| *map == BALANCERS) && !self.sees_listeners().await
        {
            wanted.elements.retain(|(map, _), _| *map != BALANCERS);
            wanted.chains.retain(|_, rules| !rules.starts_with(UNLESS_TAKEN));
        }
        let table = self.family().table(NAME);
        let mut script = match self.applied.take() {
            Some(made) => wanted.script(&made, &table),
            None => {
                self.further.clear();
                base(self.ranges) + &wanted.script(&Ruleset::default(), &table)
            }
        };
        for ip in self.further.symmetric_difference(further) {
            let verb = if further.contains(ip) { "add" } else { "delete" };
            script += &format!("{verb} element {table} further {{ {ip} }}\n");
        }
        self.further.clone_from(further);
        if !script.is_empty() {
            nft(&script).await?;
        }
        self.applied = Some(wanted);
        Ok(())
    }

    /// Records that the table was removed. The next [`Proxy::sync`] recreates it.
    pub fn forget(&mut self) {
        self.applied = None;
    }

    /// Whether the kernel can match local listeners. Without that, no load balancer port is forwarded, because it might
    /// be the API server's.
    async fn sees_listeners(&mut self) -> bool {
        if let Some(known) = self.sees_listeners {
            return known;
        }
        let script = format!(
            "table ip rkube-check {{ chain c {{ type nat hook prerouting priority dstnat; {UNLESS_TAKEN}; }}; }}\n"
        );
        let checked = run("nft", &["--check", "-f", "-"], &script).await;
        if let Err(error) = &checked {
            tracing::error!(
                %error,
                "cannot serve LoadBalancer Services on this node: the kernel lacks the nft_socket module"
            );
        }
        *self.sees_listeners.insert(checked.is_ok())
    }
}
