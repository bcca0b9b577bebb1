//! Kernel notifications that our routes may be gone. systemd-networkd removes routes that it does not know, and the
//! kernel removes all routes of an interface that goes down, without a notification for the routes.

use crate::netlink::{Listener, messages};
use nix::libc::NETLINK_ROUTE;

/// The routing protocol number that marks our routes (`ip route … proto 142`).
pub const PROTO: u8 = 142;
/// The bits of the netlink groups for links, IPv4 routes, IPv6 addresses and IPv6 routes.
const GROUPS: u32 = 1 | 1 << 6 | 1 << 8 | 1 << 10;
/// The bits of the groups for IPv4 and IPv6 addresses.
const ADDRESS_GROUPS: u32 = 1 << 4 | 1 << 8;
/// The bits of the groups for IPv4 and IPv6 routing rules, and for their forwarding sysctls.
const RULE_AND_SYSCTL_GROUPS: u32 = 1 << 7 | 1 << 18 | 1 << 23 | 1 << 24;
const RTM_NEWLINK: u16 = 16;
const RTM_DELLINK: u16 = 17;
const RTM_DELADDR: u16 = 21;
const RTM_DELROUTE: u16 = 25;
/// The flag of an address that is not used as a source address.
const IFA_F_DEPRECATED: u8 = 0x20;
/// The attribute type of an interface's name, and the offset of a link message's first attribute.
const IFLA_IFNAME: u16 = 3;
const FIRST_ATTRIBUTE_OFFSET: usize = 32;

/// A subscription to route notifications.
pub struct RouteNotices(Option<Listener>);

impl RouteNotices {
    /// Subscribes.
    pub fn open() -> Self {
        let listener = Listener::open(NETLINK_ROUTE, GROUPS).inspect_err(|error| {
            tracing::warn!(%error, "failed to subscribe to route notifications");
        });
        RouteNotices(listener.ok())
    }

    /// Waits until one of our routes or addresses is removed, or an interface other than a pod's changes.
    pub async fn next(&mut self) {
        let Some(listener) = &mut self.0 else { return std::future::pending().await };
        loop {
            match listener.next().await {
                Ok(Some(batch)) if !messages(&batch).any(concerns) => {}
                Ok(_) => return,
                Err(error) => {
                    tracing::warn!(%error, "failed to receive route notifications");
                    return std::future::pending().await;
                }
            }
        }
    }
}

/// A subscription to the changes of this machine's IP addresses.
pub struct AddressNotices(Listener);

impl AddressNotices {
    pub fn open() -> std::io::Result<Self> {
        Listener::open(NETLINK_ROUTE, ADDRESS_GROUPS).map(AddressNotices)
    }

    /// Waits until an address is added or removed.
    pub async fn next(&mut self) -> std::io::Result<()> {
        self.0.next().await.map(drop)
    }
}

/// A subscription to all changes of interfaces, addresses, routes, routing rules and forwarding.
pub struct ChangeNotices(Listener);

impl ChangeNotices {
    pub fn open() -> std::io::Result<Self> {
        Listener::open(NETLINK_ROUTE, GROUPS | ADDRESS_GROUPS | RULE_AND_SYSCTL_GROUPS)
            .map(ChangeNotices)
    }

    /// Whether anything has changed since the last call.
    pub fn take_change(&mut self) -> bool {
        self.0.discard_pending()
    }
}

fn concerns(message: &[u8]) -> bool {
    match u16::from_ne_bytes([message[4], message[5]]) {
        RTM_DELROUTE => message.get(21) == Some(&PROTO),
        // Load balancer IPs are deprecated /128 addresses.
        RTM_DELADDR => message[17] == 128 && message[18] & IFA_F_DEPRECATED != 0,
        RTM_NEWLINK | RTM_DELLINK => !is_of_pod(message),
        _ => false,
    }
}

fn is_of_pod(message: &[u8]) -> bool {
    let attribute = message.get(FIRST_ATTRIBUTE_OFFSET..).unwrap_or_default();
    let is_name = attribute.get(2..4) == Some(&IFLA_IFNAME.to_ne_bytes());
    is_name && attribute[4..].starts_with(crate::devices::POD_VETH_PREFIX.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u16, body: &[u8]) -> Vec<u8> {
        let mut out = (16 + body.len() as u32).to_ne_bytes().to_vec();
        out.extend(kind.to_ne_bytes());
        out.resize(16, 0);
        out.extend(body);
        out
    }

    fn device(name: &str) -> Vec<u8> {
        let mut body = vec![0; 16];
        body.extend((4 + name.len() as u16).to_ne_bytes());
        body.extend(IFLA_IFNAME.to_ne_bytes());
        body.extend(name.as_bytes());
        message(RTM_NEWLINK, &body)
    }

    #[test]
    fn pod_interfaces_and_foreign_routes_are_ignored() {
        let route = |protocol: u8| message(RTM_DELROUTE, &[2, 24, 0, 0, 254, protocol, 0, 1]);
        let concerns = |batch: &[u8]| messages(batch).any(concerns);
        let quiet = [device("veth1234"), route(4), message(24, &[0; 12])].concat();
        assert!(!concerns(&quiet));
        assert!(concerns(&[quiet.clone(), route(PROTO)].concat()));
        assert!(concerns(&[quiet.clone(), device("eth0")].concat()));
        for end in 0..quiet.len() {
            assert!(!concerns(&quiet[..end]));
        }
    }
}
