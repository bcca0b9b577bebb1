//! Publishes the addresses of this machine. Other nodes admit them to their pods, and a port on one of them needs this node.

use crate::annotate::Annotation;
use ipnet::IpNet;
use kube::Client;
use rkube_api::extensions::pod_network::{MACHINE_ADDRESSES, MAX_MACHINE_ADDRESSES};
use rkube_api::family::Dual;
use rkube_net::route_notices::AddressNotices;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::watch;

/// Each new pod causes a notification.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// `stored` has the annotation of the Node once that is known. Returns only if the kernel cannot be queried.
pub async fn publish(
    client: Client,
    node: &str,
    pods: Dual<IpNet>,
    mut stored: watch::Receiver<Option<String>>,
) -> std::io::Result<!> {
    let mut notices = AddressNotices::open()?;
    let mut annotation = Annotation::new(client, node, MACHINE_ADDRESSES);
    loop {
        let known = stored.borrow_and_update().clone();
        if let Some(known) = known {
            annotation.observe(&known);
            let is_published = annotation.set(&read(pods)?).await;
            tokio::time::sleep(MIN_INTERVAL).await;
            if !is_published {
                continue;
            }
        }
        tokio::select! {
            notice = notices.next() => notice?,
            // The sender outlives this function.
            _ = stored.changed() => {}
        }
    }
}

fn read(pods: Dual<IpNet>) -> std::io::Result<String> {
    let mut addresses = BTreeSet::new();
    for entry in nix::ifaddrs::getifaddrs()?.filter(|entry| entry.interface_name != "lo") {
        let Some(address) = entry.address else { continue };
        addresses.extend(address.as_sockaddr_in().map(|address| IpAddr::from(address.ip())));
        let routable = address.as_sockaddr_in6().filter(|own| !own.ip().is_unicast_link_local());
        addresses.extend(routable.map(|address| IpAddr::from(address.ip())));
    }
    addresses.retain(|address| pods.iter().all(|range| !range.contains(address)));
    let listed = addresses.iter().take(MAX_MACHINE_ADDRESSES).map(ToString::to_string);
    Ok(Vec::from_iter(listed).join(","))
}
