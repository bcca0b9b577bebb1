//! Word of the kernel that routes of ours may be gone: systemd-networkd removes those that it doesn't know, and
//! the kernel itself all those of a device that goes down, without a word about them.

use crate::netlink::{Listener, messages};
use netlink_sys::protocols::NETLINK_ROUTE;

/// The routing protocol number that marks our routes (`ip route … proto 142`).
pub const PROTO: u8 = 142;
/// The kernel's groups for devices, for routes of IPv4, and for addresses and routes of IPv6, as bits.
const GROUPS: u32 = 1 | 1 << 6 | 1 << 8 | 1 << 10;
const NEW_LINK: u16 = 16;
const ADDRESS_GONE: u16 = 21;
const ROUTE_GONE: u16 = 25;
/// The flag of an address from which the machine does not speak.
const DEPRECATED: u8 = 0x20;
/// An attribute that is a device's name, and where the first attribute of a device stands.
const NAME: u16 = 3;
const FIRST: usize = 32;

/// Listens for it.
pub struct RouteNotices(Option<Listener>);

impl RouteNotices {
    /// From now on.
    pub fn open() -> Self {
        let listener = Listener::open(NETLINK_ROUTE, GROUPS).inspect_err(|error| {
            tracing::warn!(%error, "failed to subscribe to route notifications");
        });
        RouteNotices(listener.ok())
    }

    /// Waits until a route or an address of ours has been removed, or a device has changed that is no pod's.
    pub async fn next(&mut self) {
        let Some(listener) = &mut self.0 else { return std::future::pending().await };
        loop {
            match listener.next().await {
                Ok(Some(told)) if !messages(&told).any(concerns) => {}
                Ok(_) => return,
                Err(error) => {
                    tracing::warn!(%error, "failed to receive route notifications");
                    return std::future::pending().await;
                }
            }
        }
    }
}

fn concerns(message: &[u8]) -> bool {
    match u16::from_ne_bytes([message[4], message[5]]) {
        ROUTE_GONE => message.get(21) == Some(&PROTO),
        // As those of load balancers are.
        ADDRESS_GONE => message[17] == 128 && message[18] & DEPRECATED != 0,
        NEW_LINK => !is_of_pod(message),
        _ => false,
    }
}

fn is_of_pod(message: &[u8]) -> bool {
    let attribute = message.get(FIRST..).unwrap_or_default();
    let is_name = attribute.get(2..4) == Some(&NAME.to_ne_bytes());
    is_name && attribute[4..].starts_with(crate::devices::PODS.as_bytes())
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
        body.extend(NAME.to_ne_bytes());
        body.extend(name.as_bytes());
        message(NEW_LINK, &body)
    }

    #[test]
    fn pods_that_come_and_go_and_routes_of_others_mean_nothing() {
        let route = |protocol: u8| message(ROUTE_GONE, &[2, 24, 0, 0, 254, protocol, 0, 1]);
        let concerns = |told: &[u8]| messages(told).any(concerns);
        let quiet = [device("veth1234"), route(4), message(24, &[0; 12])].concat();
        assert!(!concerns(&quiet));
        assert!(concerns(&[quiet.clone(), route(PROTO)].concat()));
        assert!(concerns(&[quiet.clone(), device("eth0")].concat()));
        for end in 0..quiet.len() {
            assert!(!concerns(&quiet[..end]));
        }
    }
}
