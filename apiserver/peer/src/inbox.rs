//! The interface that peer links need from the store.

use crate::PeerStatus;
use bytes::Bytes;
use rkube_store::{Identity, Store};
use std::future::Future;

/// Why a peer is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The peer was removed from the cluster. Its ID is never reused.
    Removed,
    /// The peer is not in this member's member list. It may have been added very recently, so it should retry.
    Unknown,
}

/// The receiver of everything that arrives over links. Only [`Inbox::receive`] may block or wait.
pub trait Inbox: Send + Sync + 'static {
    /// This member's identity.
    fn identity(&self) -> Identity;

    /// Checks whether a member may send frames to this one.
    fn admit(&self, id: u64) -> Result<(), Rejection>;

    /// Delivers a frame from a member, in the order in which it was sent. The next frame is delivered once this future
    /// completes, which gives backpressure. If the future is dropped, the frame is either delivered already or never
    /// will be.
    fn receive(&self, from: u64, frame: Bytes) -> impl Future<Output = ()> + Send;

    /// Reports that a link from or to a member failed. Links that fail together are reported once.
    fn link_lost(&self, peer: u64);

    /// Called when a peer reports that this member was removed from the cluster.
    fn reported_removed(&self, by: u64);

    /// Prepares for this member's removal: accepts no new writes for a while, and completes when the in-flight ones
    /// have finished.
    fn drain(&self) -> impl Future<Output = ()> + Send;

    /// This member's status. The caller fills in the version and the clock.
    fn status(&self) -> PeerStatus;
}

impl Inbox for Store {
    fn identity(&self) -> Identity {
        Store::identity(self)
    }

    fn admit(&self, id: u64) -> Result<(), Rejection> {
        if self.was_removed(id) {
            return Err(Rejection::Removed);
        }
        let known = self.members().iter().any(|member| member.id == id);
        if known { Ok(()) } else { Err(Rejection::Unknown) }
    }

    fn receive(&self, from: u64, frame: Bytes) -> impl Future<Output = ()> + Send {
        Store::receive(self, from, frame)
    }

    fn link_lost(&self, peer: u64) {
        Store::link_lost(self, peer);
    }

    fn reported_removed(&self, by: u64) {
        tracing::error!(by = %format_args!("{by:016x}"), "this member was removed from its cluster");
        Store::notify_removed(self);
    }

    fn drain(&self) -> impl Future<Output = ()> + Send {
        Store::drain(self)
    }

    fn status(&self) -> PeerStatus {
        let identity = Store::identity(self);
        let status = Store::status(self);
        PeerStatus {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            term: status.term,
            leader: status.leader,
            commit: status.commit,
            applied_index: status.applied_index,
            last_index: status.last_index,
            revision: status.revision,
            state_hash: status.state_hash,
            version: String::new(),
            disk_full: status.disk_full,
            clock: 0,
        }
    }
}
