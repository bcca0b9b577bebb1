//! The host side of the node network: a bridge, outbound NAT, and routes to pods.

use crate::names::Names;
use anyhow::{Context, Result, bail};
use ipnet::IpNet;
use rkube_api::family::{Dual, OfFamily};
use rkube_net::command::{ip_batch, ip_routes, nft, run};
use rkube_net::family::FamilyKeywords;
use rkube_net::firewall::{self, Allow};
use rkube_net::forwarding;
use rkube_net::notices::Guard;
use std::net::IpAddr;
use tokio_util::task::AbortOnDropHandle;

/// The changes made to the host, which are reverted on shutdown.
pub struct Host {
    names: Names,
    forwarding: forwarding::Changed,
    /// Restores the nftables rules and the firewall exceptions if another program removes them.
    keeper: AbortOnDropHandle<()>,
}

impl Host {
    /// Creates the bridge and the nftables rules.
    pub async fn set_up(names: &Names, cluster_cidr: Dual<IpNet>) -> Result<Self> {
        ensure_subnet_is_free(names).await?;
        let bridge = names.bridge();
        let mark = names.table();
        let families = names.subnet.families();
        let pass = Vec::from_iter(families.iter().map(|family| Allow::By(bridge.clone(), family)));
        firewall::allow(&mark, &pass).await.context("failed to configure the host firewall")?;
        let rules: String =
            names.subnet.iter().map(|subnet| rules(names, subnet, cluster_cidr)).collect();
        let guard = Guard::of_families(families, &mark);
        let kept = rules.clone();
        let keeper = async move {
            tokio::select! {
                never = firewall::keep(&mark, &pass) => never,
                never = maintain_rules(&kept, guard) => never,
            }
        };
        let keeper = AbortOnDropHandle::new(tokio::spawn(keeper));
        let forwarding = forwarding::enable(families)?;
        let connect = connect(&bridge, names.gateway(), names.subnet);
        let address = hardware_address(0);
        let add =
            format!("link set lo up\nlink add {bridge} address {address} type bridge\n{connect}");
        ip_batch(&add).await.context("failed to create the node bridge")?;
        nft(&rules).await.context("failed to apply nftables rules for the node network")?;
        Ok(Host { names: names.clone(), forwarding, keeper })
    }

    /// Routes a node's pod CIDRs through the node.
    pub async fn route(&self, pod_cidrs: Dual<IpNet>, node_ips: Dual<IpAddr>) -> Result<()> {
        let routes =
            pod_cidrs.zip(node_ips).map(|(to, via)| format!("route replace {to} via {via}\n"));
        Ok(ip_batch(&routes.collect::<String>()).await?)
    }

    /// Creates a veth pair between the bridge and the network namespace of process `pid`.
    pub async fn attach_node(&self, index: u8, pid: i32) -> Result<()> {
        let veth = self.names.veth(index);
        // The veth of a recently killed node may still exist.
        crate::leftovers::remove_link(&veth).await;
        ip_batch(&format!(
            "link add {veth} type veth peer name eth0 address {} netns {pid}\n\
             link set {veth} master {} up\n",
            hardware_address(index),
            self.names.bridge()
        ))
        .await
        .context("failed to create the node's veth pair")?;
        let connect = connect("eth0", self.names.node_ip(index), self.names.subnet);
        let mut inside = format!("link set lo up\n{connect}");
        inside.extend(
            self.names.gateway().iter().map(|via| format!("route add default via {via}\n")),
        );
        let pid = pid.to_string();
        run("nsenter", &["--net", "--target", &pid, "ip", "-batch", "-"], &inside)
            .await
            .context("failed to configure the node's network")?;
        Ok(())
    }

    /// Reverts the changes to the host.
    pub async fn tear_down(self) {
        drop(self.keeper);
        self.forwarding.undo();
        if let Err(error) = crate::leftovers::remove(&self.names).await {
            tracing::warn!(%error, "failed to tear down the node network");
        }
    }
}

/// The MAC address of a node, or of the bridge for the index 0. The kernel would choose a new one when a node is started
/// again, for the bridge too, and the others would send to the old one for up to half a minute.
fn hardware_address(index: u8) -> String {
    format!("02:72:6b:00:00:{index:02x}")
}

/// Returns the `ip` commands that configure a device for the node network. The link-local address is set explicitly:
/// one that the kernel generates is unusable for two seconds, during which nothing is forwarded.
fn connect(device: &str, ips: Dual<IpAddr>, subnets: Dual<IpNet>) -> String {
    let mut script = String::new();
    for (ip, subnet) in ips.zip(subnets) {
        script +=
            &format!("addr add {ip}/{} dev {device}{}\n", subnet.prefix_len(), ip.family().nodad());
        if let IpAddr::V6(ip) = ip {
            script += &format!("addr add fe80::{:x}/64 dev {device} nodad\n", ip.segments()[7]);
        }
    }
    script + &format!("link set {device} up\n")
}

/// Rewrites the rules whenever another program removes them.
async fn maintain_rules(rules: &str, mut guard: Guard) -> ! {
    loop {
        guard.lost().await;
        if let Err(error) = nft(rules).await {
            tracing::warn!(%error, "failed to restore nftables rules for the node network");
        }
    }
}

/// Returns the rules that masquerade outbound traffic from nodes and pods, and forward only the responses to them. Any
/// neighbor could add a route to the nodes, whose addresses are the same on every machine.
fn rules(names: &Names, subnet: IpNet, cluster_cidr: Dual<IpNet>) -> String {
    let family = subnet.family();
    let bridge = names.bridge();
    let table = family.table(&names.table());
    let ip = family.word();
    let pods = cluster_cidr.get(family).map(|pods| format!(", {pods}")).unwrap_or_default();
    format!(
        "table {table} {{ }}
flush table {table}
table {table} {{
  chain postrouting {{
    type nat hook postrouting priority srcnat;
    {ip} saddr {subnet} {ip} daddr != {{ {subnet}{pods} }} masquerade
  }}
  chain forward {{
    type filter hook forward priority filter;
    iifname {bridge} accept
    oifname {bridge} ct state established,related accept
    oifname {bridge} drop
  }}
}}
"
    )
}

async fn ensure_subnet_is_free(names: &Names) -> Result<()> {
    for route in ip_routes(&[]).await? {
        let taken: Option<IpNet> = route["dst"].as_str().and_then(|d| d.parse().ok());
        if let Some(taken) = taken
            && let Some(subnet) = names.subnet.get(taken.family())
            && (taken.contains(&subnet) || subnet.contains(&taken))
        {
            bail!(
                "the nodes' network {subnet} is in use on this machine ({taken} on {}): choose another with \
                 --node-subnet",
                route["dev"].as_str().unwrap_or("?")
            );
        }
    }
    Ok(())
}
