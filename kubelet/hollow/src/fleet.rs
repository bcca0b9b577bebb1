//! The set of simulated nodes, addressed by index and by name.

use crate::HollowConfig;
use crate::volumes::{DISK_CAPACITY_BYTES, Volumes};
use kube::Client;
use parking_lot::Mutex;
use rkube_api::claims::LOCAL_FREE;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU32, Ordering};

/// The first address of the pod CIDR 100.64.0.0/10, which is not publicly routed.
const POD_RANGE: u32 = 0x6440_0000;
const POD_RANGE_SIZE: u32 = 1 << 22;

/// All simulated nodes of this process.
pub struct Fleet {
    pub config: HollowConfig,
    pub client: Client,
    /// The port on which all nodes serve volume requests.
    pub port: u16,
    /// The volumes of the nodes that have any, by node index.
    volumes: Mutex<HashMap<usize, Volumes>>,
    /// The number of pod IPs allocated so far.
    addresses: AtomicU32,
}

impl Fleet {
    pub fn new(config: HollowConfig, client: Client, port: u16) -> Self {
        Fleet { config, client, port, volumes: Mutex::default(), addresses: AtomicU32::new(0) }
    }

    /// Reads or changes a node's volumes.
    pub fn with_volumes<T>(&self, index: usize, work: impl FnOnce(&mut Volumes) -> T) -> T {
        work(self.volumes.lock().entry(index).or_default())
    }

    /// A node's annotations.
    pub fn annotations(&self, index: usize) -> Value {
        let free = self.volumes.lock().get(&index).map_or(DISK_CAPACITY_BYTES, Volumes::free);
        json!({(LOCAL_FREE): free.to_string()})
    }

    /// The name of the node with this index.
    pub fn name(&self, index: usize) -> String {
        format!("{}{index}", self.config.prefix)
    }

    /// The index of a node, if it is one of the simulated ones.
    pub fn index(&self, name: &str) -> Option<usize> {
        let digits = name.strip_prefix(&self.config.prefix)?;
        let index: usize = digits.parse().ok()?;
        // "+7" and "007" parse as numbers, but are not names of simulated nodes.
        (self.config.nodes.contains(&index) && self.name(index) == name).then_some(index)
    }

    /// Continues the allocation of pod IPs after an address that an earlier run allocated.
    pub fn reserve_address(&self, address: Ipv4Addr) {
        let offset = u32::from(address).wrapping_sub(POD_RANGE);
        if offset < POD_RANGE_SIZE {
            self.addresses.fetch_max(offset + 1, Ordering::Relaxed);
        }
    }

    /// Allocates a pod IP. Addresses wrap around after four million.
    pub fn next_address(&self) -> Ipv4Addr {
        let next = self.addresses.fetch_add(1, Ordering::Relaxed) % POD_RANGE_SIZE;
        Ipv4Addr::from(POD_RANGE + next)
    }
}

/// A node's IP: a distinct loopback address.
pub fn node_address(index: usize) -> Ipv4Addr {
    let [_, b, c, d] = (index as u32 + 1).to_be_bytes();
    Ipv4Addr::new(127, b.saturating_add(1), c, d)
}

/// The IP of a node's pods on the host network. It is in 198.18.0.0/15, which is reserved for tests, because the node's
/// own loopback address is not a valid endpoint of a Service.
pub fn host_network_address(index: usize) -> Ipv4Addr {
    let [_, b, c, d] = (index as u32 + 1).to_be_bytes();
    Ipv4Addr::new(198, 18 + b % 2, c, d)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fleet(nodes: usize) -> Fleet {
        let service = tower::service_fn(|_: http::Request<kube::client::Body>| async {
            Ok::<_, std::io::Error>(http::Response::new(kube::client::Body::empty()))
        });
        Fleet::new(HollowConfig::new(0..nodes, "hollow-"), Client::new(service, "default"), 1)
    }

    #[tokio::test]
    async fn only_simulated_node_names_have_an_index() {
        let fleet = fleet(10);
        assert_eq!(fleet.index("hollow-0"), Some(0));
        assert_eq!(fleet.index("hollow-9"), Some(9));
        for other in ["hollow-10", "hollow-", "hollow-+1", "hollow-01", "node-1", ""] {
            assert_eq!(fleet.index(other), None, "{other}");
        }
    }

    #[tokio::test]
    async fn pod_and_node_addresses_are_distinct() {
        let fleet = fleet(1);
        assert_eq!(fleet.next_address(), Ipv4Addr::new(100, 64, 0, 0));
        assert_eq!(fleet.next_address(), Ipv4Addr::new(100, 64, 0, 1));
        fleet.reserve_address(Ipv4Addr::new(100, 64, 1, 7));
        fleet.reserve_address(Ipv4Addr::new(100, 64, 0, 9));
        fleet.reserve_address(Ipv4Addr::new(10, 42, 0, 1));
        assert_eq!(fleet.next_address(), Ipv4Addr::new(100, 64, 1, 8));
        assert_eq!(host_network_address(0), Ipv4Addr::new(198, 18, 0, 1));
        assert_eq!(node_address(0), Ipv4Addr::new(127, 1, 0, 1));
        assert_eq!(node_address(255), Ipv4Addr::new(127, 1, 1, 0));
    }
}
