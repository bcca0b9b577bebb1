//! Tests the paths to other nodes' pods when this node starts and then periodically, and reports what blocks one. If the
//! network drops packets with pod IPs, the node falls back to VXLAN, unless the administrator chose a mode.

use super::path_test::{Obstacle, PathTest, Verdict};
use super::{NodeNetwork, Path, node_status};
use futures::future::join_all;
use kube::Client;
use rkube_net::routes::{vxlan, wireguard};
use rkube_net::{Mode, Transport, firewall};
use rkube_wire::node_conditions::POD_NETWORK_BLOCKED;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How many other nodes are tested in a round, in turn.
const SAMPLE_SIZE: usize = 2;
const ROUND_INTERVAL: Duration = Duration::from_secs(10);
/// The interval while a path is blocked, and how long a change of the mode may take.
const RETRY_DELAY: Duration = Duration::from_secs(5);
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(200);
/// How many tests in a row must fail. The other node may still be setting up its side, or repairing it.
const ATTEMPTS_AT_START: u32 = 10;
/// A node that starts thus falls back before the others report the path to it.
const LATER_ATTEMPTS: u32 = 15;
/// The attempt after which this node sets up its own side again.
const RESYNC_ATTEMPT: u32 = 3;

/// Whether this node has tried VXLAN since the paths last worked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fallback {
    Untried,
    /// It is revoked if it does not help, because the network may have failed only for a while.
    OnTrial,
    Revoked,
}

struct Checker<'a> {
    client: &'a Client,
    network: &'a NodeNetwork,
    kubelet_port: u16,
    /// Whether no path has worked since the start.
    is_starting: bool,
    fallback: Fallback,
    /// The node to which the reported path leads.
    blocked: Option<String>,
    /// Counts the paths that have had their turn.
    turn: usize,
}

/// Tests the paths forever. `kubelet_port` is that of the other nodes.
pub async fn check(client: &Client, network: &NodeNetwork, kubelet_port: u16) -> ! {
    let mut checker = Checker {
        client,
        network,
        kubelet_port,
        is_starting: true,
        fallback: Fallback::Untried,
        blocked: None,
        turn: 0,
    };
    let mut paths = network.paths.subscribe();
    loop {
        // A condition of an earlier process is cleared even if no other node remains.
        let _ =
            timeout(ROUND_INTERVAL, paths.wait_for(|paths| !paths.all.is_empty())).await.map(drop);
        let delay = checker.round().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to publish the transport of the pod network, will retry");
            RETRY_DELAY
        });
        sleep(delay).await;
    }
}

impl Checker<'_> {
    /// Returns the delay until the next round.
    async fn round(&mut self) -> kube::Result<Duration> {
        let sample = self.next_sample();
        let verdicts = join_all(sample.iter().map(|path| self.lasting_verdict(path))).await;
        let results = Vec::from_iter(sample.iter().zip(verdicts));
        let blocked = results.iter().filter_map(|(path, verdict)| match verdict {
            Verdict::Blocked(obstacle) => Some((*path, *obstacle)),
            Verdict::Open | Verdict::Unknown => None,
        });
        // A direct path comes first, because falling back to VXLAN can fix it.
        let Some((path, obstacle)) = blocked.min_by_key(|(path, _)| path.transport) else {
            if !proves_recovery(&results, self.blocked.as_deref()) {
                return Ok(RETRY_DELAY);
            }
            return Ok(self.report_open(sample.is_empty()));
        };
        // The mode applies to all paths, so a running node changes it only if none works.
        let is_isolated =
            results.iter().all(|(_, verdict)| *verdict == Verdict::Blocked(Obstacle::Network));
        if obstacle == Obstacle::Network && self.change_mode(path, is_isolated).await? {
            return Ok(Duration::ZERO);
        }
        let message = self.explain(path, obstacle).await;
        self.network.conditions.raise(POD_NETWORK_BLOCKED, "NoAnswer", message);
        self.blocked = Some(path.name.clone());
        Ok(RETRY_DELAY)
    }

    fn report_open(&mut self, is_alone: bool) -> Duration {
        let message = "pods of other nodes can be reached";
        self.network.conditions.clear(POD_NETWORK_BLOCKED, "Answers", message);
        self.blocked = None;
        self.fallback = Fallback::Untried;
        self.is_starting &= is_alone;
        if is_alone { Duration::ZERO } else { ROUND_INTERVAL }
    }

    /// The reported path, and those whose turn it is.
    fn next_sample(&mut self) -> Vec<Path> {
        let all = &self.network.paths.borrow().all;
        let is_reported = |path: &&Path| self.blocked.as_ref() == Some(&path.name);
        let mut sample = Vec::from_iter(all.iter().filter(is_reported).cloned());
        let in_turn =
            all.iter().cycle().skip(self.turn % all.len().max(1)).take(SAMPLE_SIZE.min(all.len()));
        sample.extend(in_turn.filter(|path| !is_reported(path)).cloned());
        self.turn = self.turn.wrapping_add(SAMPLE_SIZE);
        sample
    }

    /// Repeats the test for as long as the path is blocked, up to a limit.
    async fn lasting_verdict(&self, path: &Path) -> Verdict {
        let attempts = if self.is_starting { ATTEMPTS_AT_START } else { LATER_ATTEMPTS };
        let mut verdict = Verdict::Unknown;
        for attempt in 1..=attempts {
            let probe_pod = self.network.probe_pod.borrow().clone();
            let test =
                PathTest { path, probe_pod: probe_pod.as_deref(), kubelet_port: self.kubelet_port };
            verdict = test.run().await;
            if !matches!(verdict, Verdict::Blocked(_)) {
                return verdict;
            }
            let has_path_changed = !self.network.paths.borrow().all.contains(path);
            if has_path_changed {
                return Verdict::Unknown;
            }
            if attempt == RESYNC_ATTEMPT {
                self.network.resync.notify_one();
            }
            sleep(ATTEMPT_INTERVAL).await;
        }
        verdict
    }

    /// Falls back to VXLAN or revokes that, if it may help. Returns whether the mode has changed.
    async fn change_mode(&mut self, path: &Path, is_isolated: bool) -> kube::Result<bool> {
        let node = &self.network.name;
        let is_automatic = self.network.args.pod_network == Mode::Auto;
        let may_fall_back = is_automatic
            && path.transport == Transport::Direct
            && (self.is_starting || is_isolated);
        match self.fallback {
            Fallback::Untried if may_fall_back => {
                tracing::warn!(
                    to = path.name,
                    "the network drops packets with pod IPs; falling back to VXLAN"
                );
                node_status::announce_fallback(self.client, node).await?;
                if !self.is_starting {
                    self.fallback = Fallback::OnTrial;
                }
            }
            Fallback::OnTrial => {
                tracing::warn!(to = path.name, "VXLAN is blocked too; returning to direct routes");
                node_status::revoke_fallback(self.client, node).await?;
                self.fallback = Fallback::Revoked;
            }
            _ => return Ok(false),
        }
        let mut paths = self.network.paths.subscribe();
        let _ =
            timeout(RETRY_DELAY, paths.wait_for(|paths| !paths.all.contains(path))).await.map(drop);
        Ok(true)
    }

    async fn explain(&self, path: &Path, obstacle: Obstacle) -> String {
        let name = &path.name;
        match obstacle {
            Obstacle::Network => {
                let encryption_error = self.network.paths.borrow().encryption_error.clone();
                encryption_error.unwrap_or_else(|| explain_network(path))
            }
            Obstacle::OwnForwarding => format!(
                "this node does not forward the packets of its pods to {name}; accept traffic from and to the pod CIDR {} in \
                 its firewall{}",
                self.network.cluster_cidr,
                firewall_chains("forward").await
            ),
            Obstacle::RemoteForwarding => format!(
                "pods on {name} can't be reached, although the node responds: it does not forward packets to them; accept \
                 traffic from and to the pod CIDR {} in the firewall of {name}",
                self.network.cluster_cidr
            ),
            Obstacle::Size(mtu) => {
                let probe_pod = self.network.probe_pod.borrow().clone();
                let test = PathTest {
                    path,
                    probe_pod: probe_pod.as_deref(),
                    kubelet_port: self.kubelet_port,
                };
                explain_size(name, mtu, test.working_mtu(mtu).await)
            }
        }
    }
}

/// Whether a round without a blocked path shows that pods can be reached. The path to the `reported` node must be open, or
/// gone with its node. Without such a path, any open one suffices.
fn proves_recovery(results: &[(&Path, Verdict)], reported: Option<&str>) -> bool {
    let of_reported = results.iter().find(|(path, _)| reported == Some(path.name.as_str()));
    match of_reported {
        Some((_, verdict)) => *verdict == Verdict::Open,
        None => results.is_empty() || results.iter().any(|(_, verdict)| *verdict == Verdict::Open),
    }
}

/// A clause that names the chains of other programs at a hook; empty if there are none.
pub async fn firewall_chains(hook: &str) -> String {
    let chains = firewall::foreign_chains(hook).await.unwrap_or_default();
    if chains.is_empty() {
        return String::new();
    }
    format!(", which has the nftables chain `{}`", chains.join("` and `"))
}

fn explain_size(name: &str, mtu: u32, working: Option<u32>) -> String {
    let working = working.map_or("BYTES".into(), |mtu| mtu.to_string());
    format!(
        "the network to {name} silently drops packets at the pods' MTU of {mtu} bytes, so large transfers hang; correct \
         the MTU of that network, or set --pod-mtu {working} on all nodes and recreate the pods"
    )
}

fn explain_network(Path { name, nodes: [own, other], transport, .. }: &Path) -> String {
    let closed = |tunnel: &str, port: u16| {
        format!(
            "{tunnel} (UDP port {port}) is blocked between {own} and {other}; allow it on both machines \
             (`ufw allow {port}/udp`) and in the network between them"
        )
    };
    let cause = match transport {
        Transport::Vxlan => closed("VXLAN", vxlan::PORT),
        Transport::Wireguard => {
            closed("WireGuard", wireguard::PORT) + "; both need wireguard-tools"
        }
        Transport::Direct => format!(
            "the network between {own} and {other} drops packets with pod IPs; allow the pod CIDRs in that network and \
             in the machines' firewalls, or allow UDP port {} and start the agents with --pod-network vxlan",
            vxlan::PORT
        ),
    };
    format!("pods on {name} can't be reached: {cause}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(name: &str, transport: Transport) -> Path {
        Path {
            name: name.into(),
            nodes: ["10.0.0.1", "10.0.1.2"].map(|ip| ip.parse().unwrap()),
            inner: ["10.42.0.0", "10.42.1.0"].map(|ip| ip.parse().unwrap()),
            transport,
            probe_pods: ["10.42.0.255", "10.42.1.255"].map(|ip| ip.parse().unwrap()),
            mtu: Some(1450),
        }
    }

    #[test]
    fn explanation_gives_the_remedy_for_each_transport() {
        assert!(explain_network(&path("n2", Transport::Vxlan)).contains("ufw allow 8472/udp"));
        assert!(explain_network(&path("n2", Transport::Direct)).contains("--pod-network vxlan"));
    }

    #[test]
    fn inconclusive_test_clears_no_report() {
        let down = (&path("down", Transport::Direct), Verdict::Unknown);
        let open = (&path("open", Transport::Direct), Verdict::Open);
        assert!(!proves_recovery(&[down], None));
        assert!(!proves_recovery(&[down, open], Some("down")));
        assert!(proves_recovery(&[down, open], Some("open")));
        assert!(proves_recovery(&[down, open], Some("deleted")));
        assert!(proves_recovery(&[], Some("deleted")));
    }
}
