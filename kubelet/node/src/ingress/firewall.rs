//! Reports that the host's firewall blocks a port on which the Ingress proxy listens.

use super::RunningProxy;
use crate::conditions::Conditions;
use rkube_net::NetError;
use rkube_net::firewall::{Changes, blocked};
use rkube_wire::node_conditions::PROXY_FIREWALLED;
use std::time::Duration;
use tokio::sync::watch;

/// The rules of `iptables-legacy` change without a notification.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The cause, a semicolon and the remedy; `None` if all these ports are open.
pub async fn problem(ports: &[u16]) -> Result<Option<String>, NetError> {
    let blocked = if ports.is_empty() { Vec::new() } else { blocked::find(ports).await? };
    Ok(blocked::explain(&blocked).map(|(cause, remedy)| format!("{cause}; {remedy}")))
}

/// Keeps the node's condition up to date, forever.
pub async fn follow(proxy: &watch::Sender<Option<RunningProxy>>, conditions: &Conditions) -> ! {
    loop {
        let Err(error) = follow_once(proxy.subscribe(), conditions).await;
        tracing::warn!(%error, "failed to read the host's firewall, will retry");
        tokio::time::sleep(RECHECK_INTERVAL).await;
    }
}

async fn follow_once(
    mut proxy: watch::Receiver<Option<RunningProxy>>,
    conditions: &Conditions,
) -> Result<!, NetError> {
    let ports_of = |proxy: &Option<RunningProxy>| {
        proxy.as_ref().map(|proxy| proxy.open_ports.clone()).unwrap_or_default()
    };
    let is_foreign = |table: &str| !table.contains(rkube_net::nft::NAME);
    loop {
        let ports = ports_of(&proxy.borrow());
        let mut changes = (!ports.is_empty()).then(Changes::open).transpose()?;
        match problem(&ports).await? {
            Some(message) => conditions.raise(PROXY_FIREWALLED, "PortBlocked", message),
            None => {
                conditions.clear(PROXY_FIREWALLED, "PortsOpen", "no port of the proxy is blocked")
            }
        }
        let changed = async {
            let Some(changes) = &mut changes else { return std::future::pending().await };
            tokio::time::timeout(RECHECK_INTERVAL, changes.next(is_foreign)).await.unwrap_or(Ok(()))
        };
        tokio::select! {
            result = changed => result?,
            // The sender outlives this function.
            () = async { drop(proxy.wait_for(|proxy| ports_of(proxy) != ports).await) } => {}
        }
    }
}
