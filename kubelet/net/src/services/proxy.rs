//! Implements Services with nftables: a connection to a Service IP or a node port is translated to a random endpoint.
//!
//! Each IP family has a table [`NAME`]. Maps lead from address, protocol and port to an endpoint or to the chain of a
//! Service port, so the cost per packet does not depend on the number of Services. Traffic to a Service IP that matches
//! no endpoint is rejected immediately, and that of other machines is dropped.
//!
//! Load balancer ports are ordinary ports of the node: a local process that listens on one takes precedence, which the
//! kernel checks for every connection (`socket`). Connections from local processes to those ports go through
//! [`crate::loopback`].

use super::chains::{ADDRESSES, BALANCERS, NODE_PORTS, ServiceRules, UNLESS_TAKEN, rules};
use super::slots::{self, ENDPOINT, NODE_PORT_ENDPOINT, SlotChange};
use super::table::{Change, Table};
use super::{Name, NodeInfo, Services, Target};
use crate::command::{NetError, nft, run};
use crate::dns;
use crate::elements::{ElementWriter, MAX_CHANGES};
use crate::family::FamilyKeywords;
use ipnet::IpNet;
use parking_lot::RwLock;
use rkube_api::family::{Family, OfFamily};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The name of the table in each IP family.
pub const NAME: &str = "rkube-services";

/// The static part of the table. Node ports are not served on loopback: see [`crate::loopback`].
fn base(Ranges { services: service_cidr, pods, dns }: Ranges, admitted: &[IpNet]) -> String {
    let family = service_cidr.family();
    let table = family.table(NAME);
    let ip = family.word();
    let address = family.addresses();
    let loopback = family.loopback();
    let but_dns = (dns.family() == family).then(|| format!("{ip} daddr != {dns} "));
    let dns =
        if dns.family() == family { dns::server::chains(dns, "services") } else { String::new() };
    let reject_rules = format!(
        "{ip} daddr {service_cidr} {}reject\n    {ip} daddr @further reject",
        but_dns.unwrap_or_default()
    );
    let admitted = admitted.iter().filter(|range| range.family() == family);
    let admitted =
        String::from_iter(admitted.map(|range| format!("{ip} saddr {range} accept\n    ")));
    let port_type = "inet_proto . inet_service";
    let port = "meta l4proto . th dport";
    let address_type = format!("{address} . {port_type}");
    let destination = format!("{ip} daddr . {port}");
    let maps = slots::maps(ENDPOINT, &address_type, family)
        + &slots::maps(NODE_PORT_ENDPOINT, port_type, family);
    let by_address = slots::rules(ENDPOINT, &destination, family);
    let by_node_port = slots::rules(NODE_PORT_ENDPOINT, port, family);
    format!(
        "table {table} {{ }}
delete table {table}
table {table} {{
  map {ADDRESSES} {{ type {address_type} : verdict; }}
  map {NODE_PORTS} {{ type {port_type} : verdict; }}
  map {BALANCERS} {{ type {port_type} : verdict; }}
  {maps}
  set pods {{ type {address}; flags interval; elements = {{ {pods} }}; }}
  set further {{ type {address}; }}
  chain node-port {{
    {port} vmap @{NODE_PORTS}
    {by_node_port}
  }}
  chain services {{
    {destination} vmap @{ADDRESSES}
    {by_address}
    {ip} daddr != {loopback} fib daddr type local goto node-port
  }}
  chain neighbors {{
    type filter hook prerouting priority -301;
    {ip} daddr != {service_cidr} {ip} daddr != @further accept
    iifname \"lo\" accept
    {ip} saddr @pods accept
    {admitted}counter drop
  }}
  chain prerouting {{
    type nat hook prerouting priority dstnat;
    jump services
    fib daddr type local {port} vmap @{BALANCERS}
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
    /// The networks outside the cluster that may connect to cluster IPs.
    admitted: Vec<IpNet>,
    /// The last written rules; `None` if the kernel's state is unknown.
    applied: Option<Table>,
    /// The node for which the rules were built.
    here: NodeInfo,
    /// The Services whose rules may be out of date.
    changed: BTreeSet<Name>,
    /// `None` until the socket is first needed, and after an error.
    writer: Option<ElementWriter>,
    /// The elements of the set `further`: addresses of Services outside the primary range.
    further: BTreeMap<Name, IpAddr>,
    /// Whether the kernel supports the `socket` expression; `None` until that is first needed.
    sees_listeners: Option<bool>,
}

impl Proxy {
    /// A proxy for Services with addresses in these ranges.
    pub fn new(ranges: Ranges) -> Self {
        Proxy {
            ranges,
            admitted: Vec::new(),
            applied: None,
            here: NodeInfo::default(),
            changed: BTreeSet::new(),
            writer: None,
            further: BTreeMap::new(),
            sees_listeners: None,
        }
    }

    /// Lets other machines connect to cluster IPs.
    pub fn admitting(self, admitted: Vec<IpNet>) -> Self {
        Proxy { admitted, ..self }
    }

    /// The IP family of this proxy's Services.
    fn family(&self) -> Family {
        self.ranges.services.family()
    }

    /// Records the result of [`Services::take_changed`] for the next [`Proxy::sync`].
    pub fn mark_changed(&mut self, names: &BTreeSet<Name>) {
        self.changed.extend(names.iter().cloned());
    }

    /// The addresses of Services outside the primary range, as of the last [`Proxy::sync`].
    pub fn further(&self) -> BTreeSet<IpAddr> {
        self.further.values().copied().collect()
    }

    /// Syncs the kernel's rules in one transaction.
    ///
    /// # Errors
    ///
    /// Fails if `nft` does or the kernel rejects the change. The next call then rewrites the whole table.
    pub async fn sync(
        &mut self,
        services: &RwLock<Services>,
        here: &NodeInfo,
    ) -> Result<(), NetError> {
        let family = self.family();
        let applied = self.applied.take();
        if applied.is_none() {
            self.further.clear();
        }
        let before = self.further();
        let mut wanted = self.rebuild(&services.read(), here, applied.is_none());
        if wanted.iter().any(|(_, rules)| rules.has_balancer()) && !self.sees_listeners().await {
            wanted.iter_mut().for_each(|(_, rules)| rules.remove_balancer());
        }
        let table = family.table(NAME);
        let mut script = String::new();
        let mut applied = applied.unwrap_or_else(|| {
            script = base(self.ranges, &self.admitted);
            Table::default()
        });
        let Change { script: chains, slots } = applied.update(wanted, &table);
        script += &chains;
        let further = self.further();
        for ip in before.symmetric_difference(&further) {
            let verb = if further.contains(ip) { "add" } else { "delete" };
            script += &format!("{verb} element {table} further {{ {ip} }}\n");
        }
        if !script.is_empty() || slots.len() > MAX_CHANGES {
            script += &slots::script(&slots, &table);
            nft(&script).await?;
        } else if !slots.is_empty() {
            self.write_slots(&slots)
                .await
                .map_err(|source| NetError::Elements { table, source })?;
        }
        self.applied = Some(applied);
        Ok(())
    }

    /// Builds the rules of the Services that have changed, or of `all`, and updates their addresses in `further`.
    fn rebuild(
        &mut self,
        services: &Services,
        here: &NodeInfo,
        all: bool,
    ) -> Vec<(Name, ServiceRules)> {
        let family = self.family();
        let mut names = std::mem::take(&mut self.changed);
        if all || self.here != *here {
            names.extend(services.iter().map(|(name, _)| name.clone()));
            self.here.clone_from(here);
        }
        let build = |name: Name| {
            let address = services.get(&name).and_then(|service| match service.target {
                Target::Address(addresses) => addresses.get(family),
                _ => None,
            });
            match address.filter(|ip| !self.ranges.services.contains(ip)) {
                Some(ip) => self.further.insert(name.clone(), ip),
                None => self.further.remove(&name),
            };
            let rules = rules(services, &name, here, family);
            (name, rules)
        };
        names.into_iter().map(build).collect()
    }

    async fn write_slots(&mut self, slots: &[SlotChange]) -> std::io::Result<()> {
        let writer = self.writer.take().map_or_else(ElementWriter::open, Ok)?;
        let family = self.family();
        let changes = slots.iter().map(SlotChange::element).collect();
        // The kernel waits for the transactions of other processes.
        let commit = tokio::task::spawn_blocking(move || writer.commit(family, NAME, changes));
        self.writer = Some(commit.await??);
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
