//! Removes the pod network of a deleted node from the machine.

use crate::command::{NetError, ip_json, nft, run, tables};
use crate::devices::{CLIENTS, VXLAN, WIREGUARD};
use crate::family::FamilyKeywords;
use crate::firewall::Allow;
use crate::links::{self, has};
use crate::{
    addresses, client_tunnel, firewall, loopback, nft as node_rules, policy, routes, services,
};
use ipnet::IpNet;
use rkube_api::family::{Dual, Family};
use std::net::IpAddr;

/// Removes rules, interfaces, routes and the cluster DNS address, and returns a description of each. `pods` is the
/// cluster's pod CIDR.
pub async fn remove(
    cluster_dns: IpAddr,
    pods: Option<Dual<IpNet>>,
) -> Result<Vec<String>, NetError> {
    let mut done = Vec::new();
    let tables = tables().await?;
    let of_family =
        |family: Family| [node_rules::NAME, services::proxy::NAME].map(|name| family.table(name));
    let mut ours = Family::ALL.map(of_family).concat();
    ours.extend([loopback::TABLE, policy::kernel::TABLE].map(String::from));
    ours.retain(|table| tables.contains(table));
    let links = ip_json(&["link", "show"]).await?;
    for tunnel in [VXLAN, WIREGUARD].into_iter().filter(|tunnel| has(&links, tunnel)) {
        run("ip", &["link", "delete", tunnel], "").await?;
        done.push(format!("device {tunnel}"));
    }
    if client_tunnel::remove().await? {
        done.push(format!("device {CLIENTS}"));
    }
    links::remove().await?;
    let moving = addresses::remove_all().await?;
    done.extend((moving > 0).then(|| format!("{moving} load balancer IPs")));
    let left = routes::remove_all().await?;
    done.extend((left > 0).then(|| format!("{left} routes to other nodes' pods")));
    for table in ours {
        nft(&format!("delete table {table}\n")).await?;
        done.push(format!("rules of table {table}"));
    }
    let mut allowed = Vec::from_iter(pods.into_iter().flat_map(Dual::iter).map(Allow::Through));
    allowed.push(Allow::Clients(Family::V4));
    if firewall::revoke(firewall::NODE_MARK, &allowed).await? {
        done.push("rkube's rules from the host firewall".into());
    }
    let loopback = ip_json(&["addr", "show", "dev", "lo"]).await?;
    if loopback.to_string().contains(&format!("\"{cluster_dns}\"")) {
        let address = IpNet::from(cluster_dns).to_string();
        run("ip", &["addr", "delete", &address, "dev", "lo"], "").await?;
        done.push(format!("cluster DNS address {cluster_dns}"));
    }
    Ok(done)
}
