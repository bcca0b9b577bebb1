//! Allows cluster traffic through the host firewall.
//!
//! A packet that one table drops cannot be accepted by another. Docker, ufw and firewalld drop unknown traffic, so
//! rkube adds rules to them: as few as possible, none where nothing is dropped, and all are removed with the cluster.

pub mod blocked;
mod firewalld;
mod iptables;

use crate::command::NetError;
use crate::notices::{Notice, Notices};
use ipnet::IpNet;
use rkube_api::family::{Family, OfFamily};
use serde_json::Value;
use std::net::IpAddr;
use std::time::Duration;

/// The comment that identifies a node's rules.
pub const NODE_MARK: &str = "rkube";
/// The delays before the firewall is checked after a change, and after a failure.
const SETTLE_DELAY: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Traffic to allow.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Allow {
    /// Input or forwarded traffic on this interface.
    By(String, Family),
    /// Forwarded traffic from or to this range.
    Through(IpNet),
    /// Input traffic to this address.
    To(IpAddr),
    /// Input traffic that a Service has translated.
    ByService(Family),
    /// The traffic of the [tunnel for outside clients](crate::client_tunnel).
    Clients(Family),
}

impl Allow {
    fn family(&self) -> Family {
        match self {
            Allow::By(_, family) | Allow::ByService(family) | Allow::Clients(family) => *family,
            Allow::Through(net) => net.family(),
            Allow::To(ip) => ip.family(),
        }
    }
}

/// Allows this traffic. `mark` identifies the owner of the rules; its other rules are removed. Returns whether the
/// iptables rules changed.
pub async fn allow(mark: &str, wanted: &[Allow]) -> Result<bool, NetError> {
    let changed = iptables::allow(mark, wanted).await?;
    firewalld::allow(wanted).await?;
    Ok(changed)
}

/// Removes the rules for this traffic. Returns whether anything changed.
pub async fn revoke(mark: &str, given: &[Allow]) -> Result<bool, NetError> {
    let changed = iptables::allow(mark, &[]).await?;
    Ok(firewalld::revoke(given).await? || changed)
}

/// The arguments of `nft` that produce the listing for [`listed_chains`].
pub const LIST_CHAINS: [&str; 3] = ["--json", "list", "chains"];

/// The chains in a listing of `nft`.
pub fn listed_chains(listing: &Value) -> impl Iterator<Item = &Value> {
    crate::devices::entries(&listing["nftables"]).map(|item| &item["chain"])
}

/// The family, the table and the name of a listed chain.
pub fn chain_name(chain: &Value) -> [&str; 3] {
    ["family", "table", "name"].map(|key| chain[key].as_str().unwrap_or_default())
}

/// The nftables chains of other programs that filter at a hook, such as `inet filter forward`.
pub async fn foreign_chains(hook: &str) -> Result<Vec<String>, NetError> {
    let output = crate::command::run("nft", &LIST_CHAINS, "").await?;
    let listing: Value = serde_json::from_str(&output).unwrap_or_default();
    let chains = listed_chains(&listing);
    let filters = chains.filter(|chain| chain["hook"] == hook && chain["type"] == "filter");
    let names = filters.map(chain_name);
    let foreign = names.filter(|[_, table, _]| !table.starts_with(crate::nft::NAME));
    Ok(foreign.map(|name| name.join(" ")).collect())
}

/// Keeps this traffic allowed for as long as it is polled, even if another process rewrites the firewall.
pub async fn keep(mark: &str, wanted: &[Allow]) -> ! {
    loop {
        let Err(error) = keep_once(mark, wanted).await;
        tracing::warn!(%error, "failed to configure the host firewall, which may block cluster traffic; will retry");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn keep_once(mark: &str, wanted: &[Allow]) -> Result<!, NetError> {
    let mut changes = Changes::open()?;
    loop {
        if allow(mark, wanted).await? {
            tracing::info!(
                "the host firewall drops traffic by default; added rules that allow cluster traffic"
            );
        }
        changes
            .next(|table| iptables::TABLES.contains(&table) || table == firewalld::TABLE)
            .await?;
    }
}

/// A subscription to the changes of nftables tables.
pub struct Changes(Notices);

impl Changes {
    pub fn open() -> Result<Self, NetError> {
        Notices::open().map(Changes).map_err(Self::error)
    }

    /// Waits until a table may have changed whose family and name are `is_watched`.
    pub async fn next(&mut self, is_watched: fn(&str) -> bool) -> Result<(), NetError> {
        let concerns = |notice: &Notice| match notice {
            Notice::Gone(table) | Notice::Changed(table) => is_watched(table),
            Notice::Missed => true,
        };
        while !self.0.next().await.map_err(Self::error)?.iter().any(concerns) {}
        // Firewall tools write their rules in many steps, so wait for them to finish.
        tokio::time::sleep(SETTLE_DELAY).await;
        Ok(())
    }

    fn error(source: std::io::Error) -> NetError {
        NetError::File { path: "nftables notifications".into(), source }
    }
}
