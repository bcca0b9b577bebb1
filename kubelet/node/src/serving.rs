//! Applies the cluster's Services to this node: nftables rules, loopback ports for local processes, health check ports
//! for load balancers, and events about ports that local processes occupy.

use crate::files::Membership;
use crate::health::{Health, HealthPorts};
use crate::port_conflicts::{Needs, PortConflicts};
use ipnet::IpNet;
use kube::Client;
use parking_lot::RwLock;
use rkube_api::family::Dual;
use rkube_net::loopback::{self, Forwards, Loopback, to_pods};
use rkube_net::nft::HostPortList;
use rkube_net::notices::Guard;
use rkube_net::route_notices::RouteNotices;
use rkube_net::services::frontends::Frontends;
use rkube_net::services::node_ports::{balanced, forwards, shared};
use rkube_net::services::proxy::{self, Proxy, Ranges};
use rkube_net::services::unreachable::Withdrawn;
use rkube_net::services::{NodeInfo, Services};
use rkube_net::{NetError, conntrack, routes};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

/// The state of Services on this node.
pub struct Serving {
    ips: Dual<IpAddr>,
    service_cidrs: Dual<IpNet>,
    /// The routed IPs from additional ServiceCIDRs, per IP family. `None` if routes may be missing.
    routed: Option<Vec<BTreeSet<IpAddr>>>,
    /// One for each IP family.
    proxies: Vec<Proxy>,
    fronts: Frontends,
    withdrawn: Withdrawn,
    loopback: Loopback,
    health: HealthPorts,
    conflicts: PortConflicts,
    guards: Guards,
}

/// Detects the removal of rules or routes.
struct Guards {
    proxy: Guard,
    loopback: Guard,
    routes: RouteNotices,
}

impl Serving {
    /// Creates the empty state. `ips` are the node's IPs.
    pub fn new(
        client: Client,
        node: &str,
        ips: Dual<IpAddr>,
        membership: &Membership,
        admitted: &[IpNet],
    ) -> Self {
        let service_cidrs = membership.service_cidr;
        let dns = membership.cluster_dns;
        let proxy = |(services, pods)| {
            Proxy::new(Ranges { services, pods, dns }).admitting(admitted.to_vec())
        };
        Serving {
            ips,
            service_cidrs,
            routed: None,
            proxies: service_cidrs.zip(membership.cluster_cidr).map(proxy).collect(),
            fronts: Frontends::default(),
            withdrawn: Withdrawn::default(),
            loopback: Loopback::except(dns),
            health: HealthPorts::default(),
            conflicts: PortConflicts::new(client, node),
            guards: Guards {
                proxy: Guard::of_families(service_cidrs.families(), proxy::NAME),
                loopback: Guard::of(loopback::TABLE),
                routes: RouteNotices::open(),
            },
        }
    }

    /// Syncs the node with the Services. Returns the delay until the next sync if nothing changes.
    pub async fn apply(
        &mut self,
        services: &RwLock<Services>,
        here: &NodeInfo,
        host_ports: &HostPortList,
    ) -> Result<Duration, NetError> {
        let changed = services.write().take_changed();
        self.proxies.iter_mut().for_each(|proxy| proxy.mark_changed(&changed));
        for proxy in &mut self.proxies {
            proxy.sync(services, here).await?;
        }
        let further = Vec::from_iter(self.proxies.iter().map(Proxy::further));
        if self.routed.as_ref() != Some(&further) {
            for ((range, ip), further) in self.service_cidrs.zip(self.ips).zip(&further) {
                routes::to_services(range, ip).await?;
                routes::to_service_addresses(further, ip).await?;
            }
            self.routed = Some(further);
        }
        // These read all Services, so they come after the rules.
        let (fronts, ways, ports, shared_ports, health) = {
            let services = services.read();
            let fronts = Frontends::new(&services, here, host_ports);
            let ways = joined(to_pods(host_ports), forwards(&services, here));
            (fronts, ways, balanced(&services, here), shared(&services), health(&services))
        };
        let withdrawn = services.read().withdrawn();
        self.clear_stale_conntrack(fronts, withdrawn, here).await;
        self.health.set(health);
        if let Err(error) = self.loopback.set(ways).await {
            tracing::warn!(%error, "failed to serve host ports and Service ports on this node's 127.0.0.1");
        }
        let needs = Needs { ports, shared: shared_ports, addresses: here.addresses.clone() };
        Ok(self.conflicts.check_if_due(needs).await)
    }

    /// Waits until another process removes rules or routes. The next `apply` restores them.
    pub async fn lost(&mut self) {
        tokio::select! {
            () = self.guards.proxy.lost() => self.proxies.iter_mut().for_each(Proxy::forget),
            () = self.guards.loopback.lost(), if self.loopback.has_table() => self.loopback.forget(),
            () = self.guards.routes.next() => self.routed = None,
        }
    }

    /// Deletes the conntrack entries that point to withdrawn endpoints, and the UDP entries that point to removed
    /// endpoints or were created while there was no endpoint.
    async fn clear_stale_conntrack(
        &mut self,
        fronts: Frontends,
        withdrawn: Withdrawn,
        here: &NodeInfo,
    ) {
        let before = std::mem::replace(&mut self.withdrawn, withdrawn.clone());
        if fronts == self.fronts && !withdrawn.exceeds(&before) {
            return;
        }
        let changed = fronts.since(&self.fronts);
        let here = here.clone();
        self.fronts = fronts;
        let families = self.service_cidrs.families();
        let forget = move || -> std::io::Result<usize> {
            let is_stale = |flow: &_| changed.is_stale(flow, &here) || withdrawn.is_stale(flow);
            families.iter().map(|family| conntrack::delete(family, is_stale)).sum()
        };
        match tokio::task::spawn_blocking(forget).await {
            Ok(Ok(0)) | Err(_) => {}
            Ok(Ok(count)) => tracing::debug!(count, "deleted stale conntrack entries"),
            Ok(Err(error)) => {
                tracing::warn!(%error, "failed to delete stale conntrack entries; clients may keep sending to removed \
                     endpoints");
            }
        }
    }
}

/// Merges both maps; the entries of `first` take precedence.
fn joined(mut first: Forwards, second: Forwards) -> Forwards {
    for (port, ways) in second {
        first.entry(port).or_default().extend(ways);
    }
    first
}

/// The health check responses, by `healthCheckNodePort`.
fn health(services: &Services) -> BTreeMap<u16, Health> {
    let checked = services.iter().filter_map(|(name, service)| Some((name, service.health_port?)));
    let responses = checked.map(|(name, port)| {
        let endpoints = services.local_endpoints(name);
        (port, Health { service: name.clone(), endpoints })
    });
    responses.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_net::loopback::Forward;
    use rkube_net::nft::Protocol;

    #[test]
    fn host_ports_take_precedence_over_service_ports() {
        let way = |to: &str| Forward { at: None, to: vec![to.parse().unwrap()], is_sticky: false };
        let ways = |to: &str| Forwards::from([((Protocol::Tcp, 80), vec![way(to)])]);
        let both = joined(ways("10.42.0.5:80"), ways("10.42.0.6:80"));
        assert_eq!(both[&(Protocol::Tcp, 80)], [way("10.42.0.5:80"), way("10.42.0.6:80")]);
    }
}
