//! Probes other nodes over the path of pod traffic, so that this node avoids a failed machine within two seconds, and
//! the control plane can distinguish one from a stopped or busy agent.

use super::NodeNetwork;
use crate::annotate::Annotation;
use futures::FutureExt;
use ipnet::IpNet;
use kube::Client;
use rkube_api::extensions::reachability::UNREACHABLE_NODES;
use rkube_net::echo::Echo;
use rkube_net::services::unreachable::Unreachable;
use rkube_process::backoff::RECONNECT;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::panic::resume_unwind;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

const PROBE_INTERVAL: Duration = Duration::from_millis(700);
/// The interval after a missed reply. Eight probes in a row must be lost before a node is avoided.
const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(70);
/// How long a node is silent before it gets no new connections.
const AVOID_DELAY: Duration = Duration::from_millis(1190);
/// How long a node is silent before its connections are reset, and it is reported to the control plane.
const REPORT_DELAY: Duration = Duration::from_secs(8);
/// The errors of a missing address or route, which is restored soon.
const TRANSIENT_ERRORS: [ErrorKind; 3] =
    [ErrorKind::AddrNotAvailable, ErrorKind::NetworkUnreachable, ErrorKind::HostUnreachable];

/// Another node that this node probes, or that the control plane has marked as unreachable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Neighbor {
    /// The source and the destination of probes; `None` if other nodes probe it.
    pub path: Option<[IpAddr; 2]>,
    /// The addresses of its endpoints.
    pub networks: Vec<IpNet>,
    /// Whether the control plane has marked it as unreachable.
    pub is_unknown: bool,
}

/// Neighbors by node name.
pub type Neighbors = BTreeMap<String, Neighbor>;

/// For how long a node's probes have had no reply; `None` until its first reply, because a firewall may drop them all.
///
/// This is the sum of the intended intervals rather than the elapsed time, so a delay of this process is never taken
/// for a failure of another machine.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Silence(Option<Duration>);

impl Silence {
    fn record(&mut self, has_reply: bool, interval: Duration) {
        self.0 = if has_reply { Some(Duration::ZERO) } else { self.0.map(|sum| sum + interval) };
    }

    fn has_lasted(self, limit: Duration) -> bool {
        self.0.is_some_and(|sum| sum >= limit)
    }

    fn next_interval(self) -> Duration {
        let is_doubtful = self.0.is_some_and(|sum| !sum.is_zero() && sum < AVOID_DELAY);
        if is_doubtful { CONFIRMATION_INTERVAL } else { PROBE_INTERVAL }
    }
}

/// The addresses to avoid, and the names to report.
fn judge(neighbors: &Neighbors, silence: impl Fn(&Neighbor) -> Silence) -> (Unreachable, String) {
    let mut unreachable = Unreachable::default();
    let mut names = Vec::new();
    for (name, neighbor) in neighbors {
        let silence = silence(neighbor);
        // The control plane's verdict applies unless this node has evidence of its own.
        if silence.has_lasted(AVOID_DELAY) || neighbor.is_unknown && silence.0.is_none() {
            unreachable.all.extend(&neighbor.networks);
        }
        if silence.has_lasted(REPORT_DELAY) {
            unreachable.lost.extend(&neighbor.networks);
            names.push(name.as_str());
        }
    }
    (unreachable, names.join(","))
}

/// Probes the neighbors forever. The results go to `unreachable` and to this Node's annotation. Without
/// `unreachable`, this only removes an earlier report.
pub async fn follow(
    client: Client,
    network: &NodeNetwork,
    unreachable: Option<&watch::Sender<Unreachable>>,
) -> ! {
    let names = watch::Sender::new(String::new());
    let annotation = Annotation::new(client, &network.name, UNREACHABLE_NODES);
    let report = report(annotation, &names, &network.reported);
    let Some(unreachable) = unreachable else { report.await };
    // In the caller's task, each round would poll all other futures of the node.
    let probing =
        tokio::spawn(probe(network.neighbors.subscribe(), unreachable.clone(), names.clone()));
    tokio::select! {
        Ok(panic) = AbortOnDropHandle::new(probing).map(|Err(error)| error.try_into_panic()) => resume_unwind(panic),
        never = report => never,
    }
}

/// Keeps the annotation equal to `wanted`. A write that timed out in an outage may take effect after a later one, and
/// would remain as evidence against a healthy node, so every change of the `stored` value is checked.
async fn report(
    mut annotation: Annotation,
    wanted: &watch::Sender<String>,
    stored: &watch::Sender<String>,
) -> ! {
    let mut wanted = wanted.subscribe();
    let mut stored = stored.subscribe();
    let mut failures = 0;
    annotation.observe(&stored.borrow_and_update());
    loop {
        let value = wanted.borrow_and_update().clone();
        failures = if annotation.set(&value).await { 0 } else { failures + 1 };
        tokio::select! {
            _ = wanted.changed() => failures = 0,
            _ = stored.changed() => annotation.observe(&stored.borrow_and_update()),
            () = tokio::time::sleep(RECONNECT.delay(failures)), if failures > 0 => {}
        }
    }
}

async fn probe(
    mut neighbors: watch::Receiver<Neighbors>,
    unreachable: watch::Sender<Unreachable>,
    names: watch::Sender<String>,
) -> ! {
    let mut probed = BTreeMap::<[IpAddr; 2], (Echo, Silence)>::new();
    let mut known = neighbors.borrow_and_update().clone();
    let mut has_warned = false;
    loop {
        let paths = || known.values().filter_map(|neighbor| neighbor.path);
        probed.retain(|path, _| paths().any(|wanted| wanted == *path));
        for path @ [from, to] in paths() {
            match (!probed.contains_key(&path)).then(|| Echo::open(from, to)) {
                Some(Ok(echo)) => drop(probed.insert(path, (echo, Silence::default()))),
                Some(Err(error)) if !TRANSIENT_ERRORS.contains(&error.kind()) && !has_warned => {
                    tracing::warn!(%error, "failed to probe other nodes, so their failure is detected late");
                    has_warned = true;
                }
                _ => {}
            }
        }
        let silence = |neighbor: &Neighbor| Some(probed.get(&neighbor.path?)?.1);
        let (networks, lost) = judge(&known, |neighbor| silence(neighbor).unwrap_or_default());
        if *unreachable.borrow() != networks {
            tracing::info!(avoided = ?networks.all, reported = lost, "the set of unreachable nodes has changed");
            unreachable.send_replace(networks);
        }
        names.send_if_modified(|old| std::mem::replace(old, lost) != *old);

        if known.is_empty() && neighbors.changed().await.is_ok() {
            known = neighbors.borrow_and_update().clone();
            continue;
        }
        let intervals = probed.values().map(|(_, silence)| silence.next_interval());
        let interval = intervals.min().unwrap_or(PROBE_INTERVAL);
        probed.values().for_each(|(echo, _)| echo.send());
        // Replies wait in their sockets, so that a round wakes this process only once.
        tokio::time::sleep(interval).await;
        probed.values_mut().for_each(|(echo, silence)| silence.record(echo.take_reply(), interval));
        if neighbors.has_changed().is_ok_and(|has_changed| has_changed) {
            known = neighbors.borrow_and_update().clone();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    /// Whether a node is avoided, reset and reported.
    fn verdict(silence: Silence, is_unknown: bool) -> [bool; 3] {
        let networks = vec!["10.42.1.0/24".parse().unwrap()];
        let neighbors = [("b".to_owned(), Neighbor { path: None, networks, is_unknown })].into();
        let (unreachable, names) = judge(&neighbors, |_| silence);
        [!unreachable.all.is_empty(), !unreachable.lost.is_empty(), names == "b"]
    }

    /// Probes for `total`, and returns when the node is first avoided and first reported.
    fn simulate(total: Duration, mut replies: impl FnMut(Duration) -> bool) -> [Option<u128>; 2] {
        let mut now = Duration::ZERO;
        let mut silence = Silence::default();
        let mut first = [None; 2];
        while now < total {
            let interval = silence.next_interval();
            silence.record(replies(now), interval);
            now += interval;
            for (first, limit) in first.iter_mut().zip([AVOID_DELAY, REPORT_DELAY]) {
                *first = first.or(silence.has_lasted(limit).then_some(now.as_millis()));
            }
        }
        first
    }

    #[test]
    fn failure_is_avoided_at_once_and_reported_if_it_lasts() {
        let minute = Duration::from_secs(60);
        assert_eq!(simulate(minute, |now| now.is_zero()), [Some(1890), Some(8890)]);
        let brief = |now: Duration| !(10..13).contains(&now.as_secs());
        assert_eq!(simulate(minute, brief), [Some(11_690), None]);
    }

    #[test]
    fn packet_loss_and_a_firewall_raise_no_alarm() {
        let day = Duration::from_secs(86_400);
        let mut random = StdRng::seed_from_u64(1);
        // 5 % are lost in each direction.
        assert_eq!(simulate(day, |_| random.random_bool(0.95 * 0.95)), [None, None]);
        assert_eq!(simulate(day, |_| false), [None, None]);
    }

    #[test]
    fn own_probes_override_the_control_plane() {
        let after = |seconds| Silence(Some(Duration::from_secs(seconds)));
        assert_eq!(verdict(Silence(None), false), [false, false, false]);
        assert_eq!(verdict(Silence(None), true), [true, false, false]);
        assert_eq!(verdict(after(0), true), [false, false, false]);
        assert_eq!(verdict(after(2), false), [true, false, false]);
        assert_eq!(verdict(after(8), false), [true, true, true]);
    }
}
