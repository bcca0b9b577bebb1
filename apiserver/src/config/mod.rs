//! The startup configuration of an API server.

pub(crate) mod access;
pub(crate) mod file;

use access::{AuditConfig, Limits, UsersConfig};
use ipnet::IpNet;
use rkube_api::family::{Dual, nth};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The settings of one API server. `ApiServerConfig::new(data_dir)` gives the documented defaults.
#[derive(Clone, Debug)]
pub struct ApiServerConfig {
    /// State lives in `<data_dir>/server/`, the admin's kubeconfig in `<data_dir>/admin.kubeconfig`.
    pub data_dir: PathBuf,
    /// The address to listen on.
    pub bind_address: IpAddr,
    /// The port to listen on.
    pub secure_port: u16,
    /// The address at which nodes and pods reach this server. It is also the endpoint of the `kubernetes` Service.
    pub advertise_address: IpAddr,
    /// The human-readable name of this control plane member.
    pub member_name: String,
    /// The port at which the other members reach this one.
    pub peer_port: u16,
    /// The Raft election timeout; `None` uses the value stored in the cluster.
    pub election_timeout: Option<Duration>,
    /// The file that holds the store's encryption key, or `None` to keep the key in the data directory.
    pub encryption_key: Option<PathBuf>,
    /// The virtual IP of the API, which one member at a time holds.
    pub api_address: Option<IpAddr>,
    /// Additional DNS names and IP addresses for the serving certificate.
    pub extra_sans: Vec<String>,
    /// The default seconds for which a pod tolerates a node that is not ready.
    pub default_not_ready_toleration_seconds: i64,
    /// The default seconds for which a pod tolerates an unreachable node.
    pub default_unreachable_toleration_seconds: i64,
    /// How long a node counts as alive after its last lease renewal.
    pub node_grace: Duration,
    /// The pod CIDR.
    pub cluster_cidr: Dual<IpNet>,
    /// The Service CIDR.
    pub service_cidr: Dual<IpNet>,
    /// The cluster's DNS domain.
    pub cluster_domain: String,
    /// The inclusive range of node ports.
    pub node_ports: (u16, u16),
    /// A watch without `timeoutSeconds` times out after one to two times this duration.
    pub min_request_timeout: Duration,
    /// How far back lists, continue tokens and watches may read.
    pub watch_history: Duration,
    /// How long the history of changes is kept. Zero disables it.
    pub history_max_age: Duration,
    /// The disk space for the history of changes.
    pub history_max_bytes: u64,
    /// The timeout of requests other than watches.
    pub request_timeout: Duration,
    /// How long an Event is kept.
    pub event_ttl: Duration,
    /// How long a shutdown waits for requests in flight.
    pub shutdown_grace: Duration,
    /// The maximum number of concurrent connections. Further ones wait in the listen queue.
    pub max_connections: usize,
    pub limits: Limits,
    /// The external authenticators.
    pub users: UsersConfig,
    /// The audit settings; `None` disables auditing.
    pub audit: Option<AuditConfig>,
}

impl ApiServerConfig {
    /// Returns the default settings, with state stored under `data_dir`.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        ApiServerConfig {
            data_dir: data_dir.into(),
            bind_address: IpAddr::from([0, 0, 0, 0]),
            secure_port: 6443,
            advertise_address: IpAddr::from([127, 0, 0, 1]),
            member_name: "rkube".into(),
            peer_port: 2380,
            election_timeout: None,
            encryption_key: None,
            api_address: None,
            extra_sans: Vec::new(),
            default_not_ready_toleration_seconds: rkube_api::toleration::DEFAULT_SECONDS,
            default_unreachable_toleration_seconds: rkube_api::toleration::DEFAULT_SECONDS,
            node_grace: Duration::from_secs(50),
            cluster_cidr: IpNet::new_assert([10, 42, 0, 0].into(), 16).into(),
            service_cidr: IpNet::new_assert([10, 43, 0, 0].into(), 16).into(),
            cluster_domain: "cluster.local".into(),
            node_ports: (30000, 32767),
            min_request_timeout: Duration::from_secs(1800),
            watch_history: Duration::from_secs(300),
            history_max_age: rkube_store::Retention::default().max_age,
            history_max_bytes: rkube_store::Retention::default().max_bytes,
            request_timeout: Duration::from_secs(60),
            event_ttl: Duration::from_secs(3600),
            shutdown_grace: Duration::from_secs(10),
            max_connections: 32_000,
            limits: Limits::DEFAULT,
            users: UsersConfig::default(),
            audit: None,
        }
    }

    /// Returns the cluster IP of the `kubernetes` Service.
    pub fn service_address(&self) -> IpAddr {
        nth(self.service_cidr.primary(), 1)
    }

    /// The IP of cluster DNS. For IPv4 it is fixed whatever the Service CIDR, because nodes and pods retain it.
    pub fn cluster_dns(&self) -> IpAddr {
        match self.service_cidr.primary() {
            IpNet::V4(_) => [10, 43, 0, 10].into(),
            range => nth(range, 10),
        }
    }

    /// The directory of the keys and certificates.
    pub fn pki_dir(&self) -> PathBuf {
        self.data_dir.join("server").join("pki")
    }

    /// The directory of the store.
    pub fn store_dir(&self) -> PathBuf {
        self.data_dir.join("server")
    }
}
