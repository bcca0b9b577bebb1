//! Loopback clusters of etcd or of rkube's store. They are cleaned up on drop.

use super::client::Client;
use super::tls::Certificates;
use super::{BoxError, PREFIX};
use crate::ports::free_port;
use crate::process::cpu_all_us;
use futures::StreamExt;
use futures::future::{join_all, try_join_all};
use futures::stream::FuturesUnordered;
use rkube_etcd_api::StatusResponse;
use rkube_testing::process::{KillOnDrop, append_to_log, spawn_with_log};
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

/// Timeout for any cluster operation.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How often a request is resent until one succeeds.
const RESEND_INTERVAL: Duration = Duration::from_millis(5);
/// How often a refused connection is retried.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(1);

/// The store implementation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Etcd,
    Rkube,
}

/// The configuration of a member's process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Spec {
    /// The member's index in `addresses`.
    pub index: usize,
    /// The data directory, which the member creates.
    pub dir: PathBuf,
    pub certificates: Certificates,
    /// The addresses of all members.
    pub addresses: Vec<Address>,
}

/// Ports of a member on 127.0.0.1.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Address {
    pub client: u16,
    pub peer: u16,
}

struct Member {
    spec: Spec,
    child: KillOnDrop,
}

/// A running cluster.
pub struct Cluster {
    members: Vec<Member>,
    tls: Arc<ClientConfig>,
    // Declared after the members, so that they exit before their directory is removed.
    dir: tempfile::TempDir,
}

impl Cluster {
    /// Starts a new cluster and waits until all members serve requests.
    pub async fn start(kind: Kind) -> Result<Self, BoxError> {
        let count = match kind {
            Kind::Etcd => 3,
            Kind::Rkube => super::server::MEMBERS,
        };
        let dir = tempfile::Builder::new().prefix("rkube-bench-kv-").tempdir()?;
        let certificates = Certificates::generate(dir.path().join("tls"), count)?;
        let ports: Vec<u16> = (0..2 * count).map(|_| free_port()).collect();
        let addresses: Vec<Address> =
            ports.chunks(2).map(|pair| Address { client: pair[0], peer: pair[1] }).collect();
        let member = |index: usize| {
            let spec = Spec {
                index,
                dir: dir.path().join(format!("member-{index}")),
                certificates: certificates.clone(),
                addresses: addresses.clone(),
            };
            let log = append_to_log(&dir.path().join(format!("member-{index}.log")));
            let child = KillOnDrop(spawn_with_log(&mut member_command(kind, &spec), log));
            Member { spec, child }
        };
        let members = (0..count).map(member).collect();
        let cluster = Cluster { members, tls: certificates.client()?, dir };
        join_all((0..count).map(|index| cluster.serves(index))).await;
        Ok(cluster)
    }

    pub fn len(&self) -> usize {
        self.members.len()
    }

    pub async fn connect(&self, index: usize) -> Result<Client, BoxError> {
        Client::connect(self.members[index].spec.addresses[index].client, &self.tls).await
    }

    /// Waits until the member serves a linearizable read.
    async fn serves(&self, index: usize) {
        let serving = async {
            let client = loop {
                match self.connect(index).await {
                    Ok(client) => break client,
                    Err(_) => sleep(RECONNECT_INTERVAL).await,
                }
            };
            let read = || {
                let mut client = client.clone();
                async move { client.count(PREFIX.as_bytes()).await.ok() }
            };
            first_success(read).await;
        };
        let result = timeout(TIMEOUT, serving).await;
        assert!(result.is_ok(), "member {index} does not serve: {}", self.log(index));
    }

    /// Waits until all members agree on a leader, and returns its index.
    pub async fn leader(&self) -> usize {
        let agreed = async {
            loop {
                if let Some(leader) = self.statuses().await.ok().as_deref().and_then(leader_of) {
                    return leader;
                }
                sleep(RESEND_INTERVAL).await;
            }
        };
        timeout(TIMEOUT, agreed).await.expect("a leader")
    }

    async fn statuses(&self) -> Result<Vec<StatusResponse>, BoxError> {
        let status_of = async |index| Ok(self.connect(index).await?.status().await?);
        try_join_all((0..self.len()).map(status_of)).await
    }

    /// The total CPU time of all members since they started, in microseconds.
    pub fn cpu_us(&self) -> f64 {
        self.members.iter().map(|member| cpu_all_us(member.child.id())).sum()
    }

    /// The tail of a member's log.
    fn log(&self, index: usize) -> String {
        let log = self.dir.path().join(format!("member-{index}.log"));
        let text = std::fs::read_to_string(log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }
}

/// The index of the leader, if all members agree on it.
fn leader_of(statuses: &[StatusResponse]) -> Option<usize> {
    let leader = statuses.first()?.leader;
    if statuses.iter().any(|status| status.leader != leader) {
        return None;
    }
    let is_leader = |status: &StatusResponse| {
        status.header.as_ref().is_some_and(|header| header.member_id == leader)
    };
    statuses.iter().position(is_leader)
}

/// A member's command. The member is killed when this process exits for any reason.
fn member_command(kind: Kind, spec: &Spec) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]);
    match kind {
        Kind::Etcd => etcd(&mut command, spec),
        Kind::Rkube => {
            let own = std::env::current_exe().expect("a path of this program");
            let spec = serde_json::to_string(spec).expect("JSON");
            command.arg(own).args(["kv-server", &spec]);
        }
    }
    command
}

/// Configures etcd with its defaults, except for names, ports and TLS on all of them.
fn etcd(command: &mut Command, spec: &Spec) {
    let url = |port: u16| format!("https://127.0.0.1:{port}");
    let name = |index: usize| format!("member-{index}");
    let own = spec.addresses[spec.index];
    let all = spec.addresses.iter().enumerate();
    let cluster: Vec<String> =
        all.map(|(index, a)| format!("{}={}", name(index), url(a.peer))).collect();
    let ca = spec.certificates.ca();
    let certificates = &spec.certificates;
    command.args(["etcd", "--logger=zap", "--log-level=warn", "--name", &name(spec.index)]);
    command.arg("--data-dir").arg(&spec.dir);
    command.args(["--listen-client-urls", &url(own.client)]);
    command.args(["--advertise-client-urls", &url(own.client)]);
    command.args(["--listen-peer-urls", &url(own.peer)]);
    command.args(["--initial-advertise-peer-urls", &url(own.peer)]);
    command.args(["--initial-cluster", &cluster.join(",")]);
    for prefix in ["--", "--peer-"] {
        command.arg(format!("{prefix}client-cert-auth"));
        command.arg(format!("{prefix}trusted-ca-file")).arg(&ca);
        command.arg(format!("{prefix}cert-file"));
        command.arg(certificates.member_certificate(spec.index));
        command.arg(format!("{prefix}key-file")).arg(certificates.member_key(spec.index));
    }
}

/// etcd's version.
///
/// # Panics
/// If etcd is not installed.
pub fn etcd_version() -> String {
    let output = Command::new("etcd").arg("--version").output();
    let output = output.unwrap_or_else(|e| panic!("etcd: {e}; apt-get install etcd-server"));
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().next().unwrap_or_default().replace("Version: ", "")
}

/// Starts an attempt every few milliseconds without waiting for earlier ones, and returns the first success. A request
/// that a member accepted while it had no leader may hang for seconds.
async fn first_success<T, F: Future<Output = Option<T>>>(attempt: impl Fn() -> F) -> T {
    let mut begun = FuturesUnordered::new();
    let mut ticks = interval(RESEND_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => begun.push(attempt()),
            Some(Some(success)) = begun.next() => return success,
        }
    }
}
