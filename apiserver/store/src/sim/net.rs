//! The simulated network: one link for each direction between two members, which delivers frames in order or loses
//! them.

use super::plan::MS;
use super::random::Random;
use std::collections::BTreeMap;

/// All links, by sender and receiver.
#[derive(Default)]
pub(super) struct Net {
    links: BTreeMap<(u64, u64), Link>,
}

#[derive(Clone, Default)]
struct Link {
    /// Frames are dropped silently.
    cut: bool,
    /// The connection's generation. Frames in flight on an earlier connection are lost.
    epoch: u64,
    /// The connection is down until this time.
    down_until: u64,
    /// Until this time, every frame is delayed by `extra`.
    slow_until: u64,
    extra: u64,
    /// When the last frame arrives.
    last: u64,
}

impl Net {
    fn link(&mut self, from: u64, to: u64) -> &mut Link {
        self.links.entry((from, to)).or_default()
    }

    /// When a frame sent now arrives, and on which connection; None if it is lost.
    pub(super) fn send(
        &mut self,
        (from, to): (u64, u64),
        now: u64,
        mean: u64,
        reordered: bool,
        random: &mut Random,
    ) -> Option<(u64, u64)> {
        let link = self.link(from, to);
        if link.cut || now < link.down_until {
            return None;
        }
        let extra =
            if now < link.slow_until { link.extra / 2 + random.below(link.extra) } else { 0 };
        let mut at = now + random.around(mean) + extra;
        if !reordered {
            at = at.max(link.last);
            link.last = at;
        }
        Some((at, link.epoch))
    }

    /// True if a frame that was sent on this connection arrives.
    pub(super) fn arrives(&mut self, from: u64, to: u64, epoch: u64) -> bool {
        let link = self.link(from, to);
        !link.cut && link.epoch == epoch
    }

    pub(super) fn passes(&mut self, from: u64, to: u64) -> bool {
        !self.link(from, to).cut
    }

    /// Breaks the connection between two members, in both directions.
    pub(super) fn break_link(&mut self, a: u64, b: u64, until: u64) {
        for (from, to) in [(a, b), (b, a)] {
            let link = self.link(from, to);
            link.epoch += 1;
            link.down_until = until;
            link.last = 0;
        }
    }

    pub(super) fn cut(&mut self, from: u64, to: u64, cut: bool) {
        self.link(from, to).cut = cut;
    }

    pub(super) fn delay(&mut self, from: u64, to: u64, extra: u64, until: u64) {
        let link = self.link(from, to);
        link.extra = extra.max(MS);
        link.slow_until = until;
    }

    /// Heals all links. Connections with an active delay are re-established.
    pub(super) fn heal(&mut self, now: u64) {
        for link in self.links.values_mut() {
            link.epoch += u64::from(link.slow_until > now);
            *link = Link { epoch: link.epoch, ..Link::default() };
        }
    }
}
