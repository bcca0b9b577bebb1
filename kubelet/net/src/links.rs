//! Pod interfaces: each pod has a separate veth pair, with a host route to its IP.

use crate::command::{NetError, add_address, ip_batch, ip_json, ip_routes, run, sysctl};
use crate::devices::{POD_VETH_PREFIX, addresses, entries};
use crate::route_notices::PROTO;
use ipnet::IpNet;
use rkube_api::family::{Dual, Family, nth};
use serde_json::Value;
use std::net::IpAddr;

/// Gives the route for unassigned pod IPs the lowest priority.
const LOWEST_PRIORITY: &str = "metric 4096";

/// The node's address within its pod CIDR: the network address, which no pod gets.
pub fn own_address(pod_cidr: IpNet) -> IpAddr {
    pod_cidr.network()
}

/// The default gateway of a node's pods, which the address allocator reserves. The node's Ingress proxy connects to
/// pods from this address. Other traffic to other nodes never has it as its source, so NetworkPolicies can identify the
/// proxy by it.
pub fn gateway(pod_cidr: IpNet) -> IpAddr {
    nth(pod_cidr, 1)
}

/// The address of the node's [`crate::probe_pod`]: the last one of its pod CIDR, which no pod gets.
pub fn probe_address(pod_cidr: IpNet) -> IpAddr {
    pod_cidr.broadcast()
}

/// Prepares the node for pods in these CIDRs. Idempotent.
///
/// Unassigned pod IPs are made unreachable: otherwise the default route would send the packet out of the node, and it
/// would come back.
pub async fn set_up(pod_cidrs: Dual<IpNet>) -> Result<(), NetError> {
    for old in ranges().await?.into_iter().filter(|old| pod_cidrs.iter().all(|new| new != *old)) {
        remove_range(old).await?;
    }
    let ready = |range| {
        format!(
            "route replace unreachable {range} proto {PROTO} {LOWEST_PRIORITY}\n{}{}",
            add_address(own_address(range), "lo"),
            add_address(gateway(range), "lo")
        )
    };
    ip_batch(&pod_cidrs.iter().map(ready).collect::<String>()).await?;
    if pod_cidrs.has(Family::V6) {
        // Duplicate address detection would make a new pod's gateway unreachable for two seconds.
        sysctl("net/ipv6/conf/default/accept_dad", "0")?;
    }
    Ok(())
}

/// Removes the interfaces of terminated pods, which the kernel would do a moment later, and the route for unassigned
/// pod IPs.
pub async fn remove() -> Result<(), NetError> {
    let ranges = ranges().await?;
    let all = ip_json(&["addr", "show"]).await?;
    for name in of_pods(&all, &ranges) {
        if let Err(error) = run("ip", &["link", "delete", name], "").await
            && has(&ip_json(&["link", "show"]).await?, name)
        {
            return Err(error);
        }
    }
    for range in ranges {
        remove_range(range).await?;
    }
    Ok(())
}

/// The largest MTU of the interfaces of the pods in these CIDRs.
pub async fn largest_pod_mtu(ranges: &[IpNet]) -> Result<Option<u32>, NetError> {
    let all = ip_json(&["addr", "show"]).await?;
    let names = of_pods(&all, ranges);
    let links = entries(&all).filter(|link| names.iter().any(|name| link["ifname"] == *name));
    Ok(links.filter_map(|link| link["mtu"].as_u64()?.try_into().ok()).max())
}

/// The pod CIDRs that the node was prepared for.
pub async fn ranges() -> Result<Vec<IpNet>, NetError> {
    let ours = PROTO.to_string();
    let rest = ip_routes(&["type", "unreachable", "proto", &ours]).await?;
    Ok(rest.iter().filter_map(|r| r["dst"].as_str()?.parse().ok()).collect())
}

async fn remove_range(range: IpNet) -> Result<(), NetError> {
    for address in [own_address(range), gateway(range)] {
        // Ignore errors: another program may have removed these addresses.
        let _ = run("ip", &["addr", "delete", &IpNet::from(address).to_string(), "dev", "lo"], "")
            .await;
    }
    ip_batch(&format!("route delete unreachable {range} proto {PROTO} {LOWEST_PRIORITY}\n")).await
}

/// The pod interfaces in the output of `ip addr`: the host side of each has an address in the pod CIDR.
fn of_pods<'a>(all: &'a Value, ranges: &[IpNet]) -> Vec<&'a str> {
    let links = all.as_array().into_iter().flatten().filter(|link| {
        addresses(link).any(|address| ranges.iter().any(|range| range.contains(&address.addr())))
    });
    let names = links.filter_map(|link| link["ifname"].as_str());
    names.filter(|name| name.starts_with(POD_VETH_PREFIX)).collect()
}

/// Whether the output of `ip link` has this interface.
pub fn has(links: &Value, name: &str) -> bool {
    links.as_array().into_iter().flatten().any(|link| link["ifname"] == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn pod_links_have_an_address_in_the_pod_cidr() {
        let link = |name: &str, ip: &str| json!({"ifname": name, "addr_info": [{"local": ip, "prefixlen": 32}]});
        let all = json!([
            link("veth1", "10.42.0.1"),
            link("veth2", "192.0.2.1"),
            link("eth0", "10.42.0.9"),
            {"ifname": "veth3"},
        ]);
        assert_eq!(of_pods(&all, &["10.42.0.0/24".parse().unwrap()]), ["veth1"]);
        assert!(of_pods(&all, &[]).is_empty());
    }
}
