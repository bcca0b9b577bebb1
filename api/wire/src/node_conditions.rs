//! The conditions that rkube's agent adds to its Node. Each is `True` while there is a fault, and its message has the
//! cause, a semicolon and the remedy. A Node has such a condition only if it has had the fault.

/// The machine lacks an address of the node.
pub const NODE_IP_MISSING: &str = "NodeIPMissing";
/// The host lacks something that the node needs and cannot repair.
pub const HOST_MISCONFIGURED: &str = "HostMisconfigured";
/// The file system of the data directory rejects writes, although it is not full.
pub const DISK_FAILED: &str = "DiskFailed";
/// A disk of the node has little space or few inodes left.
pub const DISK_ALMOST_FULL: &str = "DiskAlmostFull";
/// The machine's clock differs from that of the API server.
pub const CLOCK_SKEW: &str = "ClockSkew";
/// Packets of this node's pods do not reach the pods of another node.
pub const POD_NETWORK_BLOCKED: &str = "PodNetworkBlocked";
/// The node's own DNS server or Ingress proxy does not respond.
pub const NOT_SERVING: &str = "NotServing";
/// The host's firewall drops the connections to a port on which the Ingress proxy listens.
pub const PROXY_FIREWALLED: &str = "ProxyFirewalled";
/// Another machine acts as this node.
pub const DUPLICATE_AGENT: &str = "DuplicateAgent";

/// The conditions with which requests fail or pods cannot start. The others are warnings.
pub const ERRORS: [&str; 6] = [
    NODE_IP_MISSING,
    HOST_MISCONFIGURED,
    DISK_FAILED,
    POD_NETWORK_BLOCKED,
    NOT_SERVING,
    DUPLICATE_AGENT,
];
