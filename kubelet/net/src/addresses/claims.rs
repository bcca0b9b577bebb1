//! Which addresses this node has, of those that any of several nodes may have. Pure.
//!
//! There is no list of who has what: nodes ask the network. Who hears no answer three times takes the address and
//! says so to all; who hears another one ask leaves it at that. So an address moves within a second and a half,
//! also while no API server answers.

use super::message::{Mac, Message, Word};
use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// How long an answer is good.
const REST: Duration = Duration::from_millis(400);
/// Nodes wait differently long, so that one of them asks and the others hear it.
const SPREAD: Duration = Duration::from_millis(200);
/// How long an answer may take.
const STEP: Duration = Duration::from_millis(200);
/// So many questions without an answer mean that nobody has it.
const TRIES: u32 = 3;
/// How often who has an address says so: machines forget, and some words are lost.
const REPEAT: Duration = Duration::from_secs(5);
/// Who has an address and has not said so for this long is no node that runs.
const SILENCE: Duration = Duration::from_secs(16);

/// What is to be said or told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deed {
    /// Say this to all on the link.
    Say(Word, IpAddr),
    /// Tell this to people.
    Tell(News),
}

/// What people want to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum News {
    /// This node has it from now on, and nobody objects: two may have taken it in one moment.
    Took(IpAddr),
    /// A machine has it that is no node, or one without an agent.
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
    /// When there is something to do.
    at: Instant,
    /// So many words were said in a row: questions without an answer, or that it is ours.
    said: u32,
    is_held: bool,
    /// It was said that this node took it.
    is_known: bool,
    /// Who has it, and when that was last heard.
    holder: Option<Mac>,
    heard: Instant,
    /// When its holder last told all, or this node began to listen; None once it was found strange.
    told: Option<Instant>,
}

/// The addresses that this node may have on one link.
#[derive(Debug)]
pub struct Claims {
    own: Mac,
    all: BTreeMap<IpAddr, Claim>,
}

/// How long one node waits longer than others.
fn wait(own: Mac, ip: IpAddr) -> Duration {
    let mut hasher = DefaultHasher::new();
    (own, ip).hash(&mut hasher);
    SPREAD.mul_f64(f64::from(hasher.finish() as u16) / f64::from(u16::MAX))
}

impl Claims {
    /// None yet; `own` is the address of the node's device.
    pub fn new(own: Mac) -> Self {
        Claims { own, all: BTreeMap::new() }
    }

    /// The node may have these, and no others. It has `held` already, from before its agent started. Gives those
    /// that it leaves: who asks for them says so, and others needn't wait until they notice.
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

    /// Those that this node has.
    pub fn held(&self) -> impl Iterator<Item = IpAddr> {
        self.all.iter().filter(|(_, claim)| claim.is_held).map(|(ip, _)| *ip)
    }

    /// When there is something to do.
    pub fn next(&self) -> Option<Instant> {
        self.all.values().map(|claim| claim.at).min()
    }

    /// Takes in what somebody says.
    pub fn hear(&mut self, message: &Message, now: Instant) -> Option<Deed> {
        let (Message { from, word, ip }, own) = (*message, self.own);
        let claim = self.all.get_mut(&ip).filter(|_| from != own)?;
        let later = now + REST + wait(own, ip);
        match (word, claim.is_held) {
            (Word::Asks, true) => None,
            // Who had it asks because it has left it.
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
            // Two have it after the network was parted: one has to give way, and the other one says it once more.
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
                    // The other one has to know of it, to say it once more.
                    true => Some(Deed::Say(Word::Tells, ip)),
                    false => is_strange.then_some(Deed::Tell(News::Strange(ip, from))),
                }
            }
        }
    }

    /// Who answers for one address is alive for all that it has, for a while.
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

    /// Does what it is time for.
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

    /// Nodes on one link whose time is made up. Kernels answer for what their node has.
    struct Link {
        now: Instant,
        nodes: Vec<Claims>,
        /// Those whose words reach nobody.
        cut: BTreeSet<usize>,
        /// A machine with addresses of its own.
        stranger: BTreeSet<IpAddr>,
        questions: usize,
        /// Who said that it took an address.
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

        /// Who has an address, of those that can be heard.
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
            // Back again, it finds that others have them.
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
