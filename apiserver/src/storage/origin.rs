//! On whose behalf a write is proposed. The store's journal records it with the write.

use crate::identity::Identity;
use rkube_api::extensions::fence::Fence;
use rkube_store::Author;

/// The user of the server's own writes.
pub const SERVER_USER: &str = "rkube-apiserver";
/// Longer names are truncated, because a user who may impersonate chooses them.
const MAX_USER_BYTES: usize = 512;

/// The leader term and the author of a write.
pub struct Origin {
    /// The write is rejected once this term has ended.
    pub term: Option<u64>,
    /// The write is rejected once its client has lost this Lease.
    pub fence: Option<Box<Fence>>,
    pub author: Author,
}

impl Origin {
    /// A write that a user has requested.
    pub fn user(identity: &Identity, client: String, verb: &str, subresource: &str) -> Self {
        let bounded = |name: &str| name[..name.floor_char_boundary(MAX_USER_BYTES)].to_owned();
        let author = Author {
            user: bounded(&identity.user),
            impersonator: bounded(&identity.impersonator),
            client,
            verb: verb.into(),
            subresource: subresource.into(),
        };
        Self { term: None, fence: None, author }
    }

    /// A write of one of the server's own tasks.
    pub fn task(name: &str, verb: &str) -> Self {
        let user = SERVER_USER.into();
        let client = name.into();
        let author = Author { user, client, verb: verb.into(), ..Author::default() };
        Self { term: None, fence: None, author }
    }

    /// Sets the leader term.
    pub fn in_term(self, term: Option<u64>) -> Self {
        Self { term, ..self }
    }
}
