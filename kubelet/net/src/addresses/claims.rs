//! Decides which virtual IPs this node holds, of those that several nodes may hold. Pure.
//!
//! There is no registry of owners: nodes probe the network. A node that gets no reply to three probes claims the
//! address and announces it; a node that sees another node's probe skips its own. An address therefore fails over
//! within 1.5 seconds, even while no API server is reachable.

use super::message::{Mac, Message, Word};
use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// How long a reply stays valid before the next probe.
const REST: Duration = Duration::from_millis(400);
/// The maximum per-node jitter, so that one node probes and the others observe the probe.
const SPREAD: Duration = Duration::from_millis(200);
/// How long to wait for a reply.
const STEP: Duration = Duration::from_millis(200);
/// After this many unanswered probes the address is considered free.
const TRIES: u32 = 3;
/// How often the holder announces an address: neighbor caches expire, and frames get lost.
const REPEAT: Duration = Duration::from_secs(5);
/// A holder that has not announced its address for this long is not a running node.
const SILENCE: Duration = Duration::from_secs(16);

/// An action for the caller to execute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deed {
    /// Broadcast this message on the link.
    Say(Word, IpAddr),
    /// Report this to the user.
    Tell(News),
}

/// A change that is reported to the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum News {
    /// This node has claimed the address, and no other node has contested it. Two may claim it at the same moment.
    Took(IpAddr),
    /// The address is in use by a machine that is not a node, or whose agent is not running.
    Strange(IpAddr, Mac),
}

impl std::fmt::Display for News {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            News::Took(ip) => write!(f, "this machine now announces {ip}"),
            News::Strange(ip, mac) => {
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
    said: u32,
    is_held: bool,
    /// Whether the claim has been reported.
    is_known: bool,
    /// The current holder, and when it was last seen.
    holder: Option<Mac>,
    heard: Instant,
    /// When the holder last announced the address, or when this node began to listen. `None` once a conflict has been
    /// reported.
    told: Option<Instant>,
}

/// The addresses that this node may claim on one link.
#[derive(Debug)]
pub struct Claims {
    own: Mac,
    all: BTreeMap<IpAddr, Claim>,
}

/// This node's jitter for an address.
fn wait(own: Mac, ip: IpAddr) -> Duration {
    let mut hasher = DefaultHasher::new();
    (own, ip).hash(&mut hasher);
    SPREAD.mul_f64(f64::from(hasher.finish() as u16) / f64::from(u16::MAX))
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
            let at = if is_held { now } else { now + wait(self.own, *ip) };
            let (said, is_known, holder) = (0, is_held, None);
            let claim = Claim { at, said, is_held, is_known, holder, heard: now, told: Some(now) };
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
    pub fn hear(&mut self, message: &Message, now: Instant) -> Option<Deed> {
        let (Message { from, word, ip }, own) = (*message, self.own);
        let claim = self.all.get_mut(&ip).filter(|_| from != own)?;
        let later = now + REST + wait(own, ip);
        match (word, claim.is_held) {
            (Word::Asks, true) => None,
            // A probe from the holder means that it has released the address.
            (Word::Asks, false) if claim.holder == Some(from) => {
                (claim.holder, claim.said, claim.at) = (None, TRIES - 1, now + wait(own, ip));
                None
            }
            (Word::Asks, false) => {
                if claim.said == 0 || from < own {
                    (claim.said, claim.at) = (0, later);
                    let holder = claim.holder;
                    self.rest(holder, now);
                }
                None
            }
            // Two nodes hold the address after a network partition. The one with the lower MAC keeps it and announces
            // it again.
            (_, true) if own < from => {
                (claim.is_known, claim.said, claim.at) = (false, 0, now);
                None
            }
            (_, was_held) => {
                if word == Word::Tells || was_held {
                    claim.told = Some(now);
                }
                (claim.is_held, claim.holder, claim.heard) = (false, Some(from), now);
                (claim.said, claim.at) = (0, later);
                let is_strange = claim.told.is_some_and(|told| now > told + SILENCE);
                if is_strange {
                    claim.told = None;
                }
                self.rest(Some(from), now);
                match was_held {
                    // Notify the other holder, so that it announces the address again.
                    true => Some(Deed::Say(Word::Tells, ip)),
                    false => is_strange.then_some(Deed::Tell(News::Strange(ip, from))),
                }
            }
        }
    }

    /// A holder that replies for one address is alive, so this postpones the probes for its other addresses, up to a
    /// limit.
    fn rest(&mut self, holder: Option<Mac>, now: Instant) {
        if holder.is_none() {
            return;
        }
        let theirs = |claim: &Claim| !claim.is_held && claim.said == 0 && claim.holder == holder;
        for (ip, claim) in self.all.iter_mut().filter(|(_, claim)| theirs(claim)) {
            let later = now + REST + wait(self.own, *ip);
            claim.at = claim.at.max(later.min(claim.heard + REPEAT + REST));
        }
    }

    /// Returns the actions that are due.
    pub fn due(&mut self, now: Instant) -> Vec<Deed> {
        let mut deeds = Vec::new();
        for (ip, claim) in self.all.iter_mut().filter(|(_, claim)| claim.at <= now) {
            if !claim.is_held && claim.said < TRIES {
                deeds.push(Deed::Say(Word::Asks, *ip));
                (claim.said, claim.at) = (claim.said + 1, now + STEP);
                continue;
            }
            if !claim.is_held {
                (claim.is_held, claim.is_known, claim.holder, claim.said) = (true, false, None, 0);
            }
            deeds.push(Deed::Say(Word::Tells, *ip));
            claim.said = (claim.said + 1).min(TRIES);
            claim.at = now + if claim.said < TRIES { STEP } else { REPEAT };
            if claim.said == TRIES && !std::mem::replace(&mut claim.is_known, true) {
                deeds.push(Deed::Tell(News::Took(*ip)));
            }
        }
        deeds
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
        stranger: BTreeSet<IpAddr>,
        questions: usize,
        /// The reported claims, each with its node.
        took: Vec<(IpAddr, usize)>,
        strange: Vec<IpAddr>,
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
                stranger: BTreeSet::new(),
                questions: 0,
                took: Vec::new(),
                strange: Vec::new(),
            };
            (0..link.nodes.len()).for_each(|node| link.want(node, addresses));
            link
        }

        fn want(&mut self, node: usize, addresses: u8) {
            let wanted = (1..=addresses).map(ip).collect();
            let left = self.nodes[node].set(&wanted, &BTreeSet::new(), self.now);
            left.into_iter().for_each(|ip| self.say(node, Word::Asks, ip));
        }

        fn carry_out(&mut self, node: usize, deeds: Vec<Deed>) {
            for deed in deeds {
                match deed {
                    Deed::Say(word, ip) => self.say(node, word, ip),
                    Deed::Tell(News::Took(ip)) => self.took.push((ip, node)),
                    Deed::Tell(News::Strange(ip, _)) => self.strange.push(ip),
                }
            }
        }

        fn say(&mut self, node: usize, word: Word, ip: IpAddr) {
            self.questions += usize::from(word == Word::Asks);
            if word == Word::Asks && self.stranger.contains(&ip) {
                self.tell(node, Message { from: mac(99), word: Word::Has, ip });
            }
            for other in 0..self.nodes.len() {
                if other == node || self.cut.contains(&node) || self.cut.contains(&other) {
                    continue;
                }
                let has_it = self.nodes[other].held().any(|held| held == ip);
                self.tell(other, Message { from: mac(node), word, ip });
                if has_it && word == Word::Asks {
                    self.tell(node, Message { from: mac(other), word: Word::Has, ip });
                }
            }
        }

        fn tell(&mut self, node: usize, message: Message) {
            let answer = self.nodes[node].hear(&message, self.now);
            self.carry_out(node, answer.into_iter().collect());
        }

        fn pass(&mut self, time: Duration) {
            let end = self.now + time;
            while self.now < end {
                self.now += TICK;
                for node in 0..self.nodes.len() {
                    let deeds = self.nodes[node].due(self.now);
                    self.carry_out(node, deeds);
                }
            }
        }

        /// The reachable nodes that hold an address.
        fn holders(&self, ip: IpAddr) -> Vec<usize> {
            let heard = (0..self.nodes.len()).filter(|node| !self.cut.contains(node));
            heard.filter(|node| self.nodes[*node].held().any(|held| held == ip)).collect()
        }

        fn holder(&self, ip: IpAddr) -> usize {
            let [holder] = self.holders(ip)[..] else { panic!("{ip}: {:?}", self.holders(ip)) };
            holder
        }
    }

    #[test]
    fn one_node_has_each_address_and_keeps_it() {
        for nodes in [1, 2, 3, 10] {
            let mut link = Link::with(nodes, 20);
            link.pass(2 * SECOND);
            let first: Vec<usize> = (1..=20).map(|n| link.holder(ip(n))).collect();
            link.took.sort_unstable();
            assert!(
                link.took.iter().copied().eq((1..=20).map(|n| (ip(n), first[usize::from(n) - 1])))
            );
            let used: BTreeSet<_> = first.iter().collect();
            assert!(used.len() > nodes / 2, "{first:?}");
            link.pass(60 * SECOND);
            assert_eq!((1..=20).map(|n| link.holder(ip(n))).collect::<Vec<_>>(), first);
            assert!(link.strange.is_empty());
        }
    }

    #[test]
    fn a_dead_nodes_addresses_move_at_once() {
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
                let last = link.took.iter().rfind(|(took, _)| *took == ip);
                assert_eq!(last, Some(&(ip, link.holder(ip))));
            }
        }
    }

    #[test]
    fn who_may_no_longer_have_an_address_hands_it_over() {
        let mut link = Link::with(3, 1);
        link.pass(2 * SECOND);
        let first = link.holder(ip(1));
        link.want(first, 0);
        link.pass(SECOND / 2);
        assert_ne!(link.holder(ip(1)), first);
    }

    #[test]
    fn the_network_hears_few_questions() {
        let mut link = Link::with(10, 20);
        link.pass(5 * SECOND);
        link.questions = 0;
        link.pass(60 * SECOND);
        let holders: BTreeSet<_> = (1..=20).map(|n| link.holder(ip(n))).collect();
        let a_second = link.questions as f64 / 60.0;
        assert!(a_second < 5.0 * holders.len() as f64, "{a_second} probes per second");
        assert!(a_second > 0.5, "no node probes");
    }

    #[test]
    fn a_strangers_address_is_left_alone_and_told() {
        let mut link = Link::with(3, 2);
        link.stranger.insert(ip(2));
        link.pass(SECOND);
        assert_eq!((link.holders(ip(1)).len(), link.holders(ip(2)).len()), (1, 0));
        assert!(link.strange.is_empty());
        link.pass(60 * SECOND);
        assert!(link.strange.contains(&ip(2)) && !link.strange.contains(&ip(1)));
        assert!(link.strange.len() <= 3, "reported repeatedly");
        assert_eq!(link.holders(ip(2)).len(), 0);
    }
}
