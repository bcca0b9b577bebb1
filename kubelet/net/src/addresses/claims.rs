//! Decides which virtual IPs this node holds, of those that several nodes may hold. Pure.
//!
//! There is no registry of owners: nodes probe the network. A node that gets no reply to three probes claims the
//! address and announces it; a node that sees another node's probe skips its own. An address therefore fails over
//! within 1.5 seconds, even while no API server is reachable.

use super::message::{Mac, Message, MessageKind};
use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// How long a reply stays valid before the next probe.
const PROBE_INTERVAL: Duration = Duration::from_millis(400);
/// The maximum per-node jitter, so that one node probes and the others observe the probe.
const MAX_JITTER: Duration = Duration::from_millis(200);
/// How long to wait for a reply.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);
/// After this many unanswered probes the address is considered free.
const MAX_PROBES: u32 = 3;
/// How often the holder announces an address: neighbor caches expire, and frames get lost.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);
/// A holder that has not announced its address for this long is not a running node.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(16);

/// An action for the caller to execute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Broadcast this message on the link.
    Send(MessageKind, IpAddr),
    /// Report this to the user.
    Report(ClaimEvent),
}

/// A change that is reported to the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimEvent {
    /// This node has claimed the address, and no other node has contested it. Two may claim it at the same moment.
    Claimed(IpAddr),
    /// The address is in use by a machine that is not a node, or whose agent is not running.
    Conflict(IpAddr, Mac),
}

impl std::fmt::Display for ClaimEvent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ClaimEvent::Claimed(ip) => write!(f, "this machine now announces {ip}"),
            ClaimEvent::Conflict(ip, mac) => {
                let mac = mac.map(|byte| format!("{byte:02x}")).join(":");
                write!(
                    f,
                    "address conflict: {ip} is in use by {mac}, which is not a running rkube node; remove \
                     the address from that host or choose another"
                )
            }
        }
    }
}

#[derive(Clone, Debug)]
struct Claim {
    /// When the next action is due.
    at: Instant,
    /// The number of consecutive unanswered probes, or of announcements.
    sent: u32,
    is_held: bool,
    /// Whether the claim has been reported.
    is_reported: bool,
    /// The current holder, and when it was last seen.
    holder: Option<Mac>,
    last_seen: Instant,
    /// When the holder last announced the address, or when this node began to listen. `None` once a conflict has been
    /// reported.
    last_announced: Option<Instant>,
}

/// The addresses that this node may claim on one link.
#[derive(Debug)]
pub struct Claims {
    own: Mac,
    all: BTreeMap<IpAddr, Claim>,
}

/// This node's jitter for an address.
fn jitter(own: Mac, ip: IpAddr) -> Duration {
    let mut hasher = DefaultHasher::new();
    (own, ip).hash(&mut hasher);
    MAX_JITTER.mul_f64(f64::from(hasher.finish() as u16) / f64::from(u16::MAX))
}

impl Claims {
    /// `own` is the MAC address of the node's interface.
    pub fn new(own: Mac) -> Self {
        Claims { own, all: BTreeMap::new() }
    }

    /// Sets the addresses that this node may claim. It already holds `held`, from before the agent started. Returns the
    /// addresses that it releases: the caller probes for them, so that other nodes take over without waiting for a
    /// timeout.
    pub fn set(
        &mut self,
        wanted: &BTreeSet<IpAddr>,
        held: &BTreeSet<IpAddr>,
        now: Instant,
    ) -> Vec<IpAddr> {
        let left = self.held().filter(|ip| !wanted.contains(ip)).collect();
        self.all.retain(|ip, _| wanted.contains(ip));
        for ip in wanted {
            let is_held = held.contains(ip);
            let at = if is_held { now } else { now + jitter(self.own, *ip) };
            let probes_sent = 0;
            let is_known = is_held;
            let holder = None;
            let claim = Claim {
                at,
                sent: probes_sent,
                is_held,
                is_reported: is_known,
                holder,
                last_seen: now,
                last_announced: Some(now),
            };
            self.all.entry(*ip).or_insert(claim);
        }
        left
    }

    /// The addresses that this node holds.
    pub fn held(&self) -> impl Iterator<Item = IpAddr> {
        self.all.iter().filter(|(_, claim)| claim.is_held).map(|(ip, _)| *ip)
    }

    /// When the next action is due.
    pub fn next(&self) -> Option<Instant> {
        self.all.values().map(|claim| claim.at).min()
    }

    /// Processes a message from another machine.
    pub fn receive(&mut self, message: &Message, now: Instant) -> Option<Action> {
        let Message { from, kind, ip } = *message;
        let own = self.own;
        if from == own {
            return None;
        }
        let claim = self.all.get_mut(&ip)?;
        let later = now + PROBE_INTERVAL + jitter(own, ip);
        match (kind, claim.is_held) {
            (MessageKind::Probe, true) => None,
            // A probe from the holder means that it has released the address.
            (MessageKind::Probe, false) if claim.holder == Some(from) => {
                claim.holder = None;
                claim.sent = MAX_PROBES - 1;
                claim.at = now + jitter(own, ip);
                None
            }
            (MessageKind::Probe, false) => {
                if claim.sent == 0 || from < own {
                    claim.sent = 0;
                    claim.at = later;
                    let holder = claim.holder;
                    self.postpone(holder, now);
                }
                None
            }
            // Two nodes hold the address after a network partition. The one with the lower MAC keeps it and announces
            // it again.
            (_, true) if own < from => {
                claim.is_reported = false;
                claim.sent = 0;
                claim.at = now;
                None
            }
            (_, was_held) => {
                if kind == MessageKind::Announce || was_held {
                    claim.last_announced = Some(now);
                }
                claim.is_held = false;
                claim.holder = Some(from);
                claim.last_seen = now;
                claim.sent = 0;
                claim.at = later;
                let is_conflict = claim
                    .last_announced
                    .is_some_and(|announced_at| now > announced_at + CONFLICT_TIMEOUT);
                if is_conflict {
                    claim.last_announced = None;
                }
                self.postpone(Some(from), now);
                if was_held {
                    // Notify the other holder, so that it announces the address again.
                    Some(Action::Send(MessageKind::Announce, ip))
                } else {
                    is_conflict.then_some(Action::Report(ClaimEvent::Conflict(ip, from)))
                }
            }
        }
    }

    /// A holder that replies for one address is alive, so this postpones the probes for its other addresses, up to a
    /// limit.
    fn postpone(&mut self, holder: Option<Mac>, now: Instant) {
        if holder.is_none() {
            return;
        }
        let theirs = |claim: &Claim| !claim.is_held && claim.sent == 0 && claim.holder == holder;
        for (ip, claim) in self.all.iter_mut().filter(|(_, claim)| theirs(claim)) {
            let later = now + PROBE_INTERVAL + jitter(self.own, *ip);
            claim.at =
                claim.at.max(later.min(claim.last_seen + ANNOUNCE_INTERVAL + PROBE_INTERVAL));
        }
    }

    /// Returns the actions that are due.
    pub fn due(&mut self, now: Instant) -> Vec<Action> {
        let mut actions = Vec::new();
        for (ip, claim) in self.all.iter_mut().filter(|(_, claim)| claim.at <= now) {
            if !claim.is_held && claim.sent < MAX_PROBES {
                actions.push(Action::Send(MessageKind::Probe, *ip));
                claim.sent += 1;
                claim.at = now + PROBE_TIMEOUT;
                continue;
            }
            if !claim.is_held {
                claim.is_held = true;
                claim.is_reported = false;
                claim.holder = None;
                claim.sent = 0;
            }
            actions.push(Action::Send(MessageKind::Announce, *ip));
            claim.sent = (claim.sent + 1).min(MAX_PROBES);
            claim.at =
                now + if claim.sent < MAX_PROBES { PROBE_TIMEOUT } else { ANNOUNCE_INTERVAL };
            if claim.sent == MAX_PROBES && !std::mem::replace(&mut claim.is_reported, true) {
                actions.push(Action::Report(ClaimEvent::Claimed(*ip)));
            }
        }
        actions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(10);
    const SECOND: Duration = Duration::from_secs(1);

    /// Simulated nodes on one link, with a fake clock. Each node's kernel replies for the addresses that the node
    /// holds.
    struct Link {
        now: Instant,
        nodes: Vec<Claims>,
        /// The nodes that are partitioned from the others.
        cut: BTreeSet<usize>,
        /// The addresses of a machine that is not a node.
        foreign: BTreeSet<IpAddr>,
        probes: usize,
        /// The reported claims, each with its node.
        claimed: Vec<(IpAddr, usize)>,
        conflicts: Vec<IpAddr>,
    }

    fn mac(node: usize) -> Mac {
        [2, 0, 0, 0, 0, node as u8]
    }

    fn ip(last: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, last])
    }

    impl Link {
        fn with(nodes: usize, addresses: u8) -> Self {
            let all = (0..nodes).map(|node| Claims::new(mac(node)));
            let mut link = Link {
                now: Instant::now(),
                nodes: all.collect(),
                cut: BTreeSet::new(),
                foreign: BTreeSet::new(),
                probes: 0,
                claimed: Vec::new(),
                conflicts: Vec::new(),
            };
            (0..link.nodes.len()).for_each(|node| link.want(node, addresses));
            link
        }

        fn want(&mut self, node: usize, addresses: u8) {
            let wanted = (1..=addresses).map(ip).collect();
            let left = self.nodes[node].set(&wanted, &BTreeSet::new(), self.now);
            left.into_iter().for_each(|ip| self.broadcast(node, MessageKind::Probe, ip));
        }

        fn execute(&mut self, node: usize, actions: Vec<Action>) {
            for action in actions {
                match action {
                    Action::Send(kind, ip) => self.broadcast(node, kind, ip),
                    Action::Report(ClaimEvent::Claimed(ip)) => self.claimed.push((ip, node)),
                    Action::Report(ClaimEvent::Conflict(ip, _)) => self.conflicts.push(ip),
                }
            }
        }

        fn broadcast(&mut self, node: usize, kind: MessageKind, ip: IpAddr) {
            self.probes += usize::from(kind == MessageKind::Probe);
            if kind == MessageKind::Probe && self.foreign.contains(&ip) {
                self.deliver(node, Message { from: mac(99), kind: MessageKind::Reply, ip });
            }
            for other in 0..self.nodes.len() {
                if other == node || self.cut.contains(&node) || self.cut.contains(&other) {
                    continue;
                }
                let has_it = self.nodes[other].held().any(|held| held == ip);
                self.deliver(other, Message { from: mac(node), kind, ip });
                if has_it && kind == MessageKind::Probe {
                    self.deliver(node, Message { from: mac(other), kind: MessageKind::Reply, ip });
                }
            }
        }

        fn deliver(&mut self, node: usize, message: Message) {
            let action = self.nodes[node].receive(&message, self.now);
            self.execute(node, action.into_iter().collect());
        }

        fn pass(&mut self, time: Duration) {
            let end = self.now + time;
            while self.now < end {
                self.now += TICK;
                for node in 0..self.nodes.len() {
                    let actions = self.nodes[node].due(self.now);
                    self.execute(node, actions);
                }
            }
        }

        /// The reachable nodes that hold an address.
        fn holders(&self, ip: IpAddr) -> Vec<usize> {
            let reachable = (0..self.nodes.len()).filter(|node| !self.cut.contains(node));
            reachable.filter(|node| self.nodes[*node].held().any(|held| held == ip)).collect()
        }

        fn holder(&self, ip: IpAddr) -> usize {
            let [holder] = self.holders(ip)[..] else { panic!("{ip}: {:?}", self.holders(ip)) };
            holder
        }
    }

    #[test]
    fn each_address_has_one_stable_holder() {
        for nodes in [1, 2, 3, 10] {
            let mut link = Link::with(nodes, 20);
            link.pass(2 * SECOND);
            let first: Vec<usize> = (1..=20).map(|n| link.holder(ip(n))).collect();
            link.claimed.sort_unstable();
            assert!(
                link.claimed
                    .iter()
                    .copied()
                    .eq((1..=20).map(|n| (ip(n), first[usize::from(n) - 1])))
            );
            let used: BTreeSet<_> = first.iter().collect();
            assert!(used.len() > nodes / 2, "{first:?}");
            link.pass(60 * SECOND);
            assert_eq!((1..=20).map(|n| link.holder(ip(n))).collect::<Vec<_>>(), first);
            assert!(link.conflicts.is_empty());
        }
    }

    #[test]
    fn addresses_of_a_dead_node_fail_over_immediately() {
        for nodes in [2, 3, 10] {
            let mut link = Link::with(nodes, 20);
            link.pass(7 * SECOND);
            let dead = link.holder(ip(1));
            link.cut.insert(dead);
            link.pass(SECOND * 3 / 2);
            assert!((1..=20).all(|n| link.holder(ip(n)) != dead));
            // After the partition heals, the node finds that others hold its addresses.
            link.cut.clear();
            link.pass(6 * SECOND);
            for ip in (1..=20).map(ip) {
                let last = link.claimed.iter().rfind(|(took, _)| *took == ip);
                assert_eq!(last, Some(&(ip, link.holder(ip))));
            }
        }
    }

    #[test]
    fn released_address_moves_to_another_node() {
        let mut link = Link::with(3, 1);
        link.pass(2 * SECOND);
        let first = link.holder(ip(1));
        link.want(first, 0);
        link.pass(SECOND / 2);
        assert_ne!(link.holder(ip(1)), first);
    }

    #[test]
    fn probe_rate_stays_low() {
        let mut link = Link::with(10, 20);
        link.pass(5 * SECOND);
        link.probes = 0;
        link.pass(60 * SECOND);
        let holders: BTreeSet<_> = (1..=20).map(|n| link.holder(ip(n))).collect();
        let a_second = link.probes as f64 / 60.0;
        assert!(a_second < 5.0 * holders.len() as f64, "{a_second} probes per second");
        assert!(a_second > 0.5, "no node probes");
    }

    #[test]
    fn foreign_address_is_not_claimed_and_is_reported() {
        let mut link = Link::with(3, 2);
        link.foreign.insert(ip(2));
        link.pass(SECOND);
        assert_eq!((link.holders(ip(1)).len(), link.holders(ip(2)).len()), (1, 0));
        assert!(link.conflicts.is_empty());
        link.pass(60 * SECOND);
        assert!(link.conflicts.contains(&ip(2)) && !link.conflicts.contains(&ip(1)));
        assert!(link.conflicts.len() <= 3, "reported repeatedly");
        assert_eq!(link.holders(ip(2)).len(), 0);
    }
}
