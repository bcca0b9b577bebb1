//! Leave for the cluster's packets to pass the machine's own firewall.
//!
//! What one table drops, no other can save. Docker, ufw and firewalld drop whatever they don't know, so they
//! get rules of ours: as few as will do, none where nothing is dropped, and all of them go when the cluster
//! does.

mod firewalld;
mod iptables;

use crate::command::NetError;
use crate::notices::{Notice, Notices};
use ipnet::IpNet;
use rkube_api::family::{Family, OfFamily};
use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;

/// Marks the rules of a node.
pub const OF_NODE: &str = "rkube";
/// How long after a change the firewall is looked at, and after a failure.
const SETTLED: Duration = Duration::from_millis(200);
const RETRY: Duration = Duration::from_secs(10);

/// Packets that are to pass.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pass {
    /// To the machine itself or through it, by this device.
    By(String, Family),
    /// Through the machine, from or to these addresses.
    Through(IpNet),
    /// To the machine itself at this address.
    To(IpAddr),
    /// To the machine itself by way of a Service.
    ByService(Family),
}

impl Pass {
    fn family(&self) -> Family {
        match self {
            Pass::By(_, family) | Pass::ByService(family) => *family,
            Pass::Through(net) => net.family(),
            Pass::To(ip) => ip.family(),
        }
    }
}

/// Lets these pass. `mark` tells whose rules they are: others under it go. Says whether anything has changed.
///
/// # Errors
/// When the machine's firewall refuses.
pub async fn let_pass(mark: &str, wanted: &[Pass]) -> Result<bool, NetError> {
    let changed = iptables::let_pass(mark, wanted).await?;
    firewalld::let_pass(wanted).await?;
    Ok(changed)
}

/// Takes back the leave of these.
///
/// # Errors
/// When the machine's firewall refuses.
pub async fn take_back(mark: &str, given: &[Pass]) -> Result<bool, NetError> {
    let changed = iptables::let_pass(mark, &[]).await?;
    Ok(firewalld::take_back(given).await? || changed)
}

/// Keeps their leave as long as it is polled, whoever writes the firewall anew.
pub async fn keep(mark: &str, wanted: &[Pass]) -> Infallible {
    loop {
        let Err(error) = keep_once(mark, wanted).await;
        tracing::warn!(%error, "failed to configure the host firewall, which may block cluster traffic; will retry");
        tokio::time::sleep(RETRY).await;
    }
}

async fn keep_once(mark: &str, wanted: &[Pass]) -> Result<Infallible, NetError> {
    let told = |source| NetError::File { path: "nftables notifications".into(), source };
    let mut notices = Notices::open().map_err(told)?;
    loop {
        if let_pass(mark, wanted).await? {
            tracing::info!(
                "the host firewall drops traffic by default; added rules that allow cluster traffic"
            );
        }
        let concerns = |notice: &Notice| match notice {
            Notice::Gone(table) | Notice::Changed(table) => {
                iptables::TABLES.contains(&table.as_str()) || table == firewalld::TABLE
            }
            Notice::Missed => true,
        };
        while !notices.next().await.map_err(told)?.iter().any(concerns) {}
        // Firewalls are written in many steps.
        tokio::time::sleep(SETTLED).await;
    }
}
