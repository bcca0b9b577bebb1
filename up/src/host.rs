//! The machine's side of the nodes' network: a bridge, a way out, routes to pods.

use crate::names::Names;
use anyhow::{Context, Result, bail};
use ipnet::IpNet;
use rkube_api::family::{Dual, OfFamily};
use rkube_net::command::{ip_batch, ip_routes, nft, run};
use rkube_net::family::Spelling;
use rkube_net::firewall::{self, Pass};
use rkube_net::forwarding;
use rkube_net::notices::Guard;
use std::convert::Infallible;
use std::net::IpAddr;
use tokio_util::task::AbortOnDropHandle;

/// What was changed on the machine and is put back at the end.
pub struct Host {
    names: Names,
    forwarding: forwarding::Changed,
    /// Keeps the rules and the way through the machine's firewall there, whoever writes others.
    keeper: AbortOnDropHandle<()>,
}

impl Host {
    /// Makes the bridge and the rules.
    pub async fn set_up(names: &Names, cluster_cidr: Dual<IpNet>) -> Result<Self> {
        refuse_taken_subnet(names).await?;
        let bridge = names.bridge();
        let (mark, families) = (names.table(), names.subnet.families());
        let pass = Vec::from_iter(families.iter().map(|family| Pass::By(bridge.clone(), family)));
        firewall::let_pass(&mark, &pass).await.context("failed to configure the host firewall")?;
        let rules: String =
            names.subnet.iter().map(|subnet| rules(names, subnet, cluster_cidr)).collect();
        let guard = Guard::of_families(families, &mark);
        let kept = rules.clone();
        let keeper = async move {
            tokio::select! {
                never = firewall::keep(&mark, &pass) => match never {},
                never = keep(&kept, guard) => match never {},
            }
        };
        let keeper = AbortOnDropHandle::new(tokio::spawn(keeper));
        let forwarding = forwarding::enable(families)?;
        let connect = connect(&bridge, names.gateway(), names.subnet);
        let add = format!("link add {bridge} type bridge\n{connect}");
        ip_batch(&add).await.context("failed to create the node bridge")?;
        nft(&rules).await.context("failed to apply nftables rules for the node network")?;
        Ok(Host { names: names.clone(), forwarding, keeper })
    }

    /// Leads a node's pod ranges through the node.
    pub async fn route(&self, pod_cidrs: Dual<IpNet>, node_ips: Dual<IpAddr>) -> Result<()> {
        let routes =
            pod_cidrs.zip(node_ips).map(|(to, via)| format!("route replace {to} via {via}\n"));
        Ok(ip_batch(&routes.collect::<String>()).await?)
    }

    /// Puts a node's cable between the bridge and the namespace of process `pid`.
    pub async fn plug(&self, index: u8, pid: i32) -> Result<()> {
        let veth = self.names.veth(index);
        // That of a node killed a moment ago may still be there.
        crate::leftovers::remove_link(&veth).await;
        ip_batch(&format!(
            "link add {veth} type veth peer name eth0 netns {pid}\n\
             link set {veth} master {} up\n",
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

    /// Puts the machine back as it was.
    pub async fn tear_down(self) {
        drop(self.keeper);
        self.forwarding.undo();
        if let Err(error) = crate::leftovers::remove(&self.names).await {
            tracing::warn!(%error, "failed to tear down the node network");
        }
    }
}

/// The commands of `ip` that put a device on the nodes' network. Its link-local address is given too: one that the
/// kernel makes is of no use for two seconds, in which nothing is forwarded.
fn connect(device: &str, ips: Dual<IpAddr>, subnets: Dual<IpNet>) -> String {
    let mut script = String::new();
    for (ip, subnet) in ips.zip(subnets) {
        script += &format!(
            "addr add {ip}/{} dev {device}{}\n",
            subnet.prefix_len(),
            ip.family().at_once()
        );
        if let IpAddr::V6(ip) = ip {
            script += &format!("addr add fe80::{:x}/64 dev {device} nodad\n", ip.segments()[7]);
        }
    }
    script + &format!("link set {device} up\n")
}

/// Writes the rules again whenever somebody has removed them.
async fn keep(rules: &str, mut guard: Guard) -> Infallible {
    loop {
        guard.lost().await;
        if let Err(error) = nft(rules).await {
            tracing::warn!(%error, "failed to restore nftables rules for the node network");
        }
    }
}

/// A way out for nodes and pods, and leave for their packets to pass.
fn rules(names: &Names, subnet: IpNet, cluster_cidr: Dual<IpNet>) -> String {
    let (family, bridge) = (subnet.family(), names.bridge());
    let (table, ip) = (family.table(&names.table()), family.word());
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
    oifname {bridge} accept
  }}
}}
"
    )
}

async fn refuse_taken_subnet(names: &Names) -> Result<()> {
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
