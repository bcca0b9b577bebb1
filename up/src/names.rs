//! The names of what a `rkube up` makes on the machine, told apart by its data directory.

use crate::welcome::quoted;
use ipnet::IpNet;
use rkube_admin::args::DATA_DIR;
use rkube_api::family::{Dual, nth};
use sha2::{Digest, Sha256};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// Names and addresses.
#[derive(Clone, Debug)]
pub struct Names {
    /// Eight hex digits that stand for the data directory.
    id: String,
    data_dir: PathBuf,
    /// The nodes' network, first in the cluster's primary family.
    pub subnet: Dual<IpNet>,
}

impl Names {
    pub fn new(data_dir: &Path, subnet: Dual<IpNet>) -> Self {
        let hash = Sha256::digest(data_dir.as_os_str().as_encoded_bytes());
        let id = hash.iter().take(4).map(|byte| format!("{byte:02x}")).collect();
        Names { id, data_dir: data_dir.to_owned(), subnet }
    }

    /// The folder that all of it belongs to.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The bridge that the nodes hang on.
    pub fn bridge(&self) -> String {
        format!("rk-{}", self.id)
    }

    /// The machine's end of a node's cable.
    pub fn veth(&self, index: u8) -> String {
        format!("rk-{}-{index}", self.id)
    }

    /// The table of rules on the machine.
    pub fn table(&self) -> String {
        format!("rkube_up_{}", self.id)
    }

    /// The cgroup below which all pods of a node run, or those of all nodes.
    pub fn cgroup(&self, node: Option<&str>) -> String {
        match node {
            Some(node) => format!("/rkube-{}/{node}", self.id),
            None => format!("/rkube-{}", self.id),
        }
    }

    /// The machine's address on the bridge.
    pub fn gateway(&self) -> Dual<IpAddr> {
        self.address(1)
    }

    /// The address of node `index` (from 1).
    pub fn node_ip(&self, index: u8) -> Dual<IpAddr> {
        self.address(10 + u32::from(index))
    }

    fn address(&self, offset: u32) -> Dual<IpAddr> {
        self.subnet.map(|subnet| nth(subnet, offset))
    }

    /// A command of rkube for this cluster, to be typed as it is.
    pub fn command(&self, words: &str) -> String {
        match self.data_dir == Path::new(DATA_DIR) {
            true => format!("rkube {words}"),
            false => format!("rkube {words} --data-dir {}", quoted(&self.data_dir)),
        }
    }

    /// A node's data directory.
    pub fn node_dir(&self, node: &str) -> PathBuf {
        self.data_dir.join("nodes").join(node)
    }

    /// Where a child writes what it says.
    pub fn log(&self, child: &str) -> PathBuf {
        self.data_dir.join("logs").join(format!("{child}.log"))
    }

    /// Where `rkube node` reaches us.
    pub fn control_socket(&self) -> PathBuf {
        control_socket(&self.data_dir)
    }
}

/// Where the `rkube up` of a data directory listens.
pub fn control_socket(data_dir: &Path) -> PathBuf {
    data_dir.join("up.sock")
}
