//! Claims and announces the virtual IPs of LoadBalancer Services and Ingresses that no other machine holds, and emits
//! events about them.

use crate::service_events::ServiceEvents;
use parking_lot::RwLock;
use rkube_api::family::Dual;
use rkube_net::addresses::{Addresses, ClaimEvent};
use rkube_net::services::node_ports::own_addresses;
use rkube_net::services::{Name, NodeInfo, Services};
use rkube_runtime::EventType;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::watch;

/// The delay before a retry, unless an update arrives first.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Manages the virtual IPs forever. `updates` signals that Services or this node have changed.
pub async fn keep(
    node: &str,
    services: &RwLock<Services>,
    here: &watch::Receiver<NodeInfo>,
    mut updates: watch::Receiver<()>,
    mut ingress_ips: watch::Receiver<Option<Dual<IpAddr>>>,
    mut events: ServiceEvents,
) -> ! {
    let mut addresses = Addresses::default();
    let mut known = BTreeMap::new();
    let mut retry_delay = Duration::MAX;
    loop {
        let event = tokio::select! {
            // The sender outlives this function.
            _ = updates.changed() => None,
            _ = ingress_ips.changed() => None,
            event = addresses.wait() => Some(event),
            () = tokio::time::sleep(retry_delay) => None,
        };
        let outcome = match event {
            Some(event) => addresses.act(event).await,
            None => {
                known = own_addresses(&services.read(), &here.borrow());
                let shared = *ingress_ips.borrow_and_update();
                let wanted = known.keys().copied().chain(shared.into_iter().flat_map(Dual::iter));
                addresses.set(wanted.collect()).await.map(|()| Vec::new())
            }
        };
        retry_delay = if outcome.is_ok() { Duration::MAX } else { RETRY_DELAY };
        match outcome {
            Ok(reports) => {
                for report in reports {
                    record_event(&mut events, node, &known, report).await;
                }
            }
            Err(error) => {
                tracing::error!(%error, "failed to manage load balancer IPs on this node")
            }
        }
    }
}

async fn record_event(
    events: &mut ServiceEvents,
    node: &str,
    known: &BTreeMap<IpAddr, Name>,
    report: ClaimEvent,
) {
    let (ip, kind, reason, message) = match report {
        ClaimEvent::Claimed(ip) => {
            (ip, EventType::Normal, "AddressTaken", format!("{ip} is now announced by node {node}"))
        }
        ClaimEvent::Conflict(ip, _) => {
            (ip, EventType::Warning, "AddressConflict", report.to_string())
        }
    };
    match known.get(&ip) {
        Some(service) => events.record(service, kind, reason, &message).await,
        None => events.record_for_node(kind, reason, &format!("Ingresses: {message}")),
    }
}
