//! A complete node: it joins a cluster, manages containerd, the pod network and the cluster's Services on its machine,
//! and runs the kubelet.

mod addresses;
mod annotate;
mod certificate;
mod clear;
mod clock;
mod clone;
mod cluster_dns;
mod conditions;
mod containerd;
mod external_runtime;
mod files;
mod halt;
mod health;
pub mod host;
mod ingress;
mod join;
mod network;
mod node;
mod other_cluster;
mod own_address;
mod pod_network;
mod policies;
mod port_conflicts;
mod renewal;
mod restart;
mod self_test;
mod servers;
mod service_events;
mod services;
mod serving;

pub use clear::clear_node;
pub use clone::ensure_original;
pub use halt::Halt;
pub use ingress::{LOG_FLAGS, PROXY_COMMAND};
pub use node::{Node, NodeArgs};
pub use rkube_ingress::process as proxy;
