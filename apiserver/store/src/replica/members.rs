//! Automatic membership changes: a member publishes its own info, and a leader promotes learners and hands over before
//! it stops or is removed.

use super::{MAX_PROMOTION_LAG, Replica};
use crate::codec::change_item;
use crate::member::MemberChange;
use bytes::Bytes;

/// How long a member that is about to be removed rejects new writes.
const DRAIN_TICKS: u64 = 100;

impl<T> Replica<T> {
    /// Drains this member before it is removed: afterwards it gets no more of the log, and would
    /// never learn the outcome of a write that it has forwarded.
    pub(crate) fn drain(&mut self) {
        self.draining_until = self.now + DRAIN_TICKS;
        self.transfer_leadership();
    }

    pub(crate) fn has_pending_writes(&self) -> bool {
        !self.pending_writes.is_empty()
    }

    /// Proposes this member's info if it differs from the info in the log.
    pub(super) fn publish_member_info(&mut self) {
        let local_id = self.config.identity.member_id;
        let known = self.core.state().roster.info(local_id);
        let listed = self.core.members().iter().any(|member| member.id == local_id);
        if listed && known != Some(&self.config.info) && self.core.leader() != 0 {
            let info = self.config.info.clone();
            self.propose_own(&MemberChange::Update { id: local_id, info });
        }
    }

    /// Publishes this member's info and promotes a learner that has caught up.
    pub(super) fn maintain_members(&mut self) {
        if self.core.is_leader() && self.closing {
            return self.transfer_leadership();
        }
        self.publish_member_info();
        let ready = self.core.progress().into_iter().find(|progress| {
            self.core.conf_state().learners.contains(&progress.id)
                && progress.active
                // Raft counts a new member as active before it has responded.
                && progress.matched > 0
                && progress.matched + MAX_PROMOTION_LAG >= self.core.last_index()
        });
        if let Some(ready) = ready {
            self.propose_own(&MemberChange::Promote(ready.id));
        }
    }

    /// Proposes a change that no caller waits for; if it gets lost, the next maintenance retries
    /// it.
    fn propose_own(&mut self, change: &MemberChange) {
        if self.core.check_change(change).is_err() {
            return;
        }
        let id = self.fresh_id();
        let item = Bytes::from(change_item(id, change));
        if self.core.is_leader() {
            let under_way = self.queue.changes.iter().any(|(_, queued, _)| queued == change);
            if !under_way && self.queue.items.is_empty() {
                self.enqueue(item);
            }
        } else {
            self.forward.push(item);
        }
    }

    /// The most up-to-date voter that is reachable.
    pub(super) fn successor(&self) -> Option<u64> {
        let local_id = self.config.identity.member_id;
        let voters = &self.core.conf_state().voters;
        let others = self.core.progress().into_iter();
        others
            .filter(|p| p.id != local_id && p.active && voters.contains(&p.id))
            .max_by_key(|progress| progress.matched)
            .map(|progress| progress.id)
    }

    pub(super) fn transfer_leadership(&mut self) {
        if let Some(successor) = self.successor()
            && self.core.is_leader()
        {
            self.core.transfer_to(successor);
        }
    }
}
