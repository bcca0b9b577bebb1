//! Services as rules of nftables: a connection to a Service's address, or to a node's port, is led
//! to one of its endpoints, drawn at random.
//!
//! Each family has a table [`NAME`]. Verdict maps lead from address, protocol and port to a chain of the
//! Service's port, so a packet costs the same whatever the number of Services. What is addressed to
//! a Service and led nowhere is refused at once.
//!
//! Ports of load balancers are ports of the node like any other: a program of the node that listens on one
//! has it, which the kernel looks up for every connection (`socket`). What the node's own programs ask for
//! there goes by [`crate::loopback`].

use super::chains::{ADDRESSES, BALANCERS, NODE_PORTS, UNLESS_TAKEN};
use super::ruleset::Ruleset;
use crate::command::{NetError, nft, run};
use crate::dns;
use crate::family::Spelling;
use ipnet::IpNet;
use rkube_api::family::{Family, OfFamily};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The tables' name.
pub const NAME: &str = "rkube-services";

/// What never changes. Node ports are not served on loopback: see [`crate::loopback`].
fn base(Ranges { services: service_cidr, pods, dns }: Ranges) -> String {
    let family = service_cidr.family();
    let (table, ip) = (family.table(NAME), family.word());
    let (address, loopback) = (family.addresses(), family.loopback());
    let but_dns = (dns.family() == family).then(|| format!("{ip} daddr != {dns} "));
    let dns =
        if dns.family() == family { dns::server::chains(dns, "services") } else { String::new() };
    let refuse = format!(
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
    {refuse}
  }}
  chain refuse-own {{
    type filter hook output priority filter;
    {refuse}
  }}
{dns}}}
"
    )
}

/// What is whose in one family of the cluster's network.
#[derive(Clone, Copy, Debug)]
pub struct Ranges {
    /// Services' addresses.
    pub services: IpNet,
    /// Pods' addresses.
    pub pods: IpNet,
    /// The address of cluster DNS, which the node itself serves; it may be of the other family.
    pub dns: IpAddr,
}

/// The rules of this node as they are in the kernel.
#[derive(Debug)]
pub struct Proxy {
    ranges: Ranges,
    /// None if it isn't known what is there.
    made: Option<Ruleset>,
    /// The elements of the set `further`: addresses of Services outside the primary range.
    further: BTreeSet<IpAddr>,
    /// Whether the kernel can look up who listens; None if nobody has needed that yet.
    sees_listeners: Option<bool>,
}

impl Proxy {
    /// A proxy for Services with addresses in these ranges.
    pub fn new(ranges: Ranges) -> Self {
        Proxy { ranges, made: None, further: BTreeSet::new(), sees_listeners: None }
    }

    /// That of its Services' addresses.
    pub fn family(&self) -> Family {
        self.ranges.services.family()
    }

    /// Makes these the kernel's rules, in one transaction. `further` are the addresses of Services
    /// outside the primary range.
    ///
    /// # Errors
    /// When `nft` refuses; the next call then writes the whole table anew.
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
        let mut script = match self.made.take() {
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
        self.made = Some(wanted);
        Ok(())
    }

    /// The table is gone. The next [`Proxy::sync`] writes it anew.
    pub fn forget(&mut self) {
        self.made = None;
    }

    /// Without that no port of a load balancer is led anywhere: it might be the API server's.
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
