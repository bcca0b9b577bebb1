//! The names of the host resources of `rkube up`. They are derived from the data directory, so that several clusters
//! can coexist.

use crate::welcome::quoted;
use ipnet::IpNet;
use rkube_api::family::{Dual, nth};
use sha2::{Digest, Sha256};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// The start of a node's name, which its index follows.
pub const NODE_PREFIX: &str = "node-";

/// The names and addresses of one cluster.
#[derive(Clone, Debug)]
pub struct Names {
    /// Eight hex digits of the data directory's hash.
    id: String,
    data_dir: PathBuf,
    /// Whether commands find the data directory without `--data-dir`.
    pub is_default: bool,
    /// The node subnets, starting with the cluster's primary family.
    pub subnet: Dual<IpNet>,
}

impl Names {
    pub fn new(data_dir: &Path, subnet: Dual<IpNet>) -> Self {
        let hash = Sha256::digest(data_dir.as_os_str().as_encoded_bytes());
        let id = rkube_api::hex(&hash[..4]);
        Names { id, data_dir: data_dir.to_owned(), is_default: false, subnet }
    }

    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The bridge that connects the nodes.
    pub fn bridge(&self) -> String {
        format!("rk-{}", self.id)
    }

    /// The host end of a node's veth pair.
    pub fn veth(&self, index: u8) -> String {
        format!("rk-{}-{index}", self.id)
    }

    /// A symbolic link to the network namespace of a running node.
    pub fn netns(&self, node: &str) -> PathBuf {
        self.node_dir(node).join("netns")
    }

    /// The nftables table on the host.
    pub fn table(&self) -> String {
        format!("rkube_up_{}", self.id)
    }

    /// The parent cgroup of a node's pods, or of all nodes if `node` is `None`.
    pub fn cgroup(&self, node: Option<&str>) -> String {
        match node {
            Some(node) => format!("/rkube-{}/{node}", self.id),
            None => format!("/rkube-{}", self.id),
        }
    }

    /// The host's address on the bridge.
    pub fn gateway(&self) -> Dual<IpAddr> {
        self.address(1)
    }

    /// The address of node `index`, counted from 1.
    pub fn node_ip(&self, index: u8) -> Dual<IpAddr> {
        self.address(10 + u32::from(index))
    }

    fn address(&self, offset: u32) -> Dual<IpAddr> {
        self.subnet.map(|subnet| nth(subnet, offset))
    }

    /// Returns an rkube command line for this cluster that can be pasted into a shell.
    pub fn command(&self, words: &str) -> String {
        if self.is_default {
            format!("rkube {words}")
        } else {
            format!("rkube {words} --data-dir {}", quoted(&self.data_dir))
        }
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.data_dir.join("admin.kubeconfig")
    }

    /// A node's data directory.
    pub fn node_dir(&self, node: &str) -> PathBuf {
        self.data_dir.join("nodes").join(node)
    }

    /// The log file of a child process.
    pub fn log(&self, child: &str) -> PathBuf {
        self.data_dir.join("logs").join(format!("{child}.log"))
    }

    /// The socket that `rkube node` connects to.
    pub fn control_socket(&self) -> PathBuf {
        control_socket(&self.data_dir)
    }
}

/// The control socket of the `rkube up` that uses `data_dir`.
pub fn control_socket(data_dir: &Path) -> PathBuf {
    data_dir.join("up.sock")
}
