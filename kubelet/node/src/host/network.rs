//! The requirements on the host's network. They apply once the pod network has been set up.

use super::Host;
use crate::own_address::is_missing;
use anyhow::{Result, bail, ensure};
use ipnet::IpNet;
use rkube_net::command::{add_address, ip_batch, ip_json, sysctl};
use rkube_net::{Links, NetError, devices, forwarding, links, pod_links, probe_pod};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The share of the conntrack table from which it counts as full.
const FULL_CONNTRACK_PERCENT: u64 = 98;

fn pod_cidrs(host: &Host) -> Vec<IpNet> {
    host.pod_cidrs.borrow().iter().flat_map(|cidrs| cidrs.iter()).collect()
}

pub fn resync(host: &Host) -> Result<()> {
    host.network_resync.notify_one();
    Ok(())
}

/// Requests for pods arrive on the interface of the node IP, and on that of the default route.
async fn disabled_forwarding(host: &Host) -> Result<Vec<String>> {
    if pod_cidrs(host).is_empty() {
        return Ok(Vec::new());
    }
    let node_ip = host.config.node_ip.map(|ips| ips.primary());
    let mut outer = Vec::new();
    for ip in BTreeSet::from_iter(node_ip.into_iter().chain([rkube_process::host::address()])) {
        outer.extend(unless_ip_is_missing(devices::name_with(ip).await)?);
    }
    Ok(forwarding::disabled(host.families, &outer))
}

/// The check of the programs reports a missing `ip`.
fn unless_ip_is_missing<T: Default>(result: Result<T, NetError>) -> Result<T, NetError> {
    match result {
        Err(NetError::Start { .. }) => Ok(T::default()),
        result => result,
    }
}

pub async fn check_forwarding(host: &Host) -> Result<()> {
    if let Some(name) = disabled_forwarding(host).await?.first() {
        let name = name.replace('/', ".");
        bail!(
            "the sysctl {name} is 0, so no request reaches the node's pods; set it to 1, also in /etc/sysctl.d"
        );
    }
    Ok(())
}

pub async fn enable_forwarding(host: &Host) -> Result<()> {
    forwarding::enable(host.families)?;
    for name in disabled_forwarding(host).await? {
        sysctl(&name, "1")?;
    }
    Ok(())
}

/// The addresses that the node has on its loopback interface.
fn own_addresses(host: &Host) -> Vec<IpAddr> {
    let ranges = pod_cidrs(host);
    let mut all = Vec::from_iter(
        ranges.iter().flat_map(|range| [links::own_address(*range), links::gateway(*range)]),
    );
    if !ranges.is_empty() {
        all.extend(&host.config.cluster_dns);
    }
    all
}

pub fn check_addresses(host: &Host) -> Result<()> {
    if let Some(ip) = own_addresses(host).into_iter().find(|ip| is_missing(*ip)) {
        bail!(
            "the node's address {ip} has been removed from the loopback interface; restart rkube"
        );
    }
    Ok(())
}

pub async fn add_addresses(host: &Host) -> Result<()> {
    let script: String = own_addresses(host).into_iter().map(|ip| add_address(ip, "lo")).collect();
    ip_batch(&script).await?;
    // The kernel has removed the routes that needed them.
    resync(host)
}

async fn disconnected_pods(host: &Host) -> Result<Vec<pod_links::PodLink>, NetError> {
    let ranges = pod_cidrs(host);
    if ranges.is_empty() {
        return Ok(Vec::new());
    }
    unless_ip_is_missing(pod_links::disconnected(&ranges).await)
}

pub async fn check_pod_routes(host: &Host) -> Result<()> {
    if let Some(pod) = disconnected_pods(host).await?.first() {
        bail!(
            "the route to the pod {} through {} has been removed; exclude the interfaces veth* from the host's network \
             manager, and delete the pod",
            pod.ip,
            pod.interface
        );
    }
    Ok(())
}

pub async fn connect_pods(host: &Host) -> Result<()> {
    for pod in disconnected_pods(host).await? {
        pod_links::connect(&pod).await?;
    }
    Ok(())
}

/// A pod keeps the MTU with which it started, and requests packets of that size.
pub async fn check_mtu(host: &Host) -> Result<()> {
    let Some(node_ips) = host.config.node_ip else { return Ok(()) };
    let ranges = pod_cidrs(host);
    if ranges.is_empty() {
        return Ok(());
    }
    let largest = unless_ip_is_missing(links::largest_pod_mtu(&ranges).await)?;
    let Some(of_pods) = largest else { return Ok(()) };
    // Another condition reports a missing node IP, and a node on loopback has no network.
    if is_missing(node_ips.primary()) || node_ips.primary().is_loopback() {
        return Ok(());
    }
    let of_network = Links::read(node_ips.primary()).await?.mtu;
    ensure!(
        of_pods <= of_network,
        "pods have the MTU {of_pods}, which exceeds the MTU {of_network} of the node's interface, so large transfers may \
         hang; recreate the node's pods, after correcting --pod-mtu if it is set"
    );
    Ok(())
}

/// Finds a rule, such as that of a VPN, that overrides the main table's route to the probe pod.
pub async fn check_routing_rules(host: &Host) -> Result<()> {
    for range in pod_cidrs(host) {
        let address = links::probe_address(range).to_string();
        // The lookup fails without a probe pod.
        let Ok(routes) = ip_json(&["route", "get", &address]).await else { continue };
        let route = &routes[0];
        if let Some(table) =
            route["table"].as_str().filter(|table| !["main", "local"].contains(table))
        {
            ensure!(
                route["dev"] == probe_pod::INTERFACE,
                "a routing rule sends the packets for pods to table {table}; exempt the cluster's pod CIDR with `ip rule \
                 add to CIDR lookup main`"
            );
        }
    }
    Ok(())
}

pub fn check_conntrack() -> Result<()> {
    let read = |name: &str| {
        let text =
            std::fs::read_to_string(format!("/proc/sys/net/netfilter/nf_conntrack_{name}")).ok()?;
        text.trim().parse::<u64>().ok()
    };
    let Some(count) = read("count") else { return Ok(()) };
    let Some(limit) = read("max") else { return Ok(()) };
    let is_unlimited = limit == 0;
    ensure!(
        is_unlimited || count * 100 < limit * FULL_CONNTRACK_PERCENT,
        "the conntrack table is full at {limit} entries, so new connections are dropped; raise the sysctl \
         net.netfilter.nf_conntrack_max"
    );
    Ok(())
}
