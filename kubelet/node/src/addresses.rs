//! Claims and announces the virtual IPs of LoadBalancer Services and Ingresses that no other machine holds, and emits
//! events about them.

use crate::words::Words;
use parking_lot::RwLock;
use rkube_api::family::Dual;
use rkube_net::addresses::{Addresses, News};
use rkube_net::services::ways::own_addresses;
use rkube_net::services::{Here, Name, Services};
use rkube_runtime::EventType;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::watch;

/// The delay before a retry, unless an update arrives first.
const RETRY: Duration = Duration::from_secs(5);

/// Manages the virtual IPs forever. `updates` signals that Services or this node have changed.
pub async fn keep(
    node: &str,
    services: &RwLock<Services>,
    here: &watch::Receiver<Here>,
    mut news: watch::Receiver<()>,
    mut of_ingresses: watch::Receiver<Option<Dual<IpAddr>>>,
    mut words: Words,
) -> Infallible {
    let mut addresses = Addresses::default();
    let mut known = BTreeMap::new();
    let mut patience = Duration::MAX;
    loop {
        let event = tokio::select! {
            // The sender outlives this function.
            _ = news.changed() => None,
            _ = of_ingresses.changed() => None,
            event = addresses.wait() => Some(event),
            () = tokio::time::sleep(patience) => None,
        };
        let outcome = match event {
            Some(event) => addresses.act(event).await,
            None => {
                known = own_addresses(&services.read(), &here.borrow());
                let shared = *of_ingresses.borrow_and_update();
                let wanted = known.keys().copied().chain(shared.into_iter().flat_map(Dual::iter));
                addresses.set(wanted.collect()).await.map(|()| Vec::new())
            }
        };
        patience = if outcome.is_ok() { Duration::MAX } else { RETRY };
        match outcome {
            Ok(news) => {
                for news in news {
                    tell(&mut words, node, &known, news).await;
                }
            }
            Err(error) => {
                tracing::error!(%error, "failed to manage load balancer IPs on this node")
            }
        }
    }
}

async fn tell(words: &mut Words, node: &str, known: &BTreeMap<IpAddr, Name>, news: News) {
    let (ip, kind, reason, message) = match news {
        News::Took(ip) => {
            (ip, EventType::Normal, "AddressTaken", format!("{ip} is now announced by node {node}"))
        }
        News::Strange(ip, _) => (ip, EventType::Warning, "AddressConflict", news.to_string()),
    };
    match known.get(&ip) {
        Some(service) => words.tell(service, kind, reason, &message).await,
        None => words.tell_of_node(kind, reason, &format!("Ingresses: {message}")),
    }
}
