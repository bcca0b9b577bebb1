//! Writes that take effect only while their client holds a Lease.
//!
//! A client that was paused cannot know that it has lost its Lease before its next write arrives. So the store checks the
//! Lease in the same command as the write.

use std::fmt;

/// The request header with a [`Fence`].
pub const HEADER: &str = "rkube-fence";

/// A Lease, and the `holderIdentity` that it must have.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Fence {
    pub namespace: String,
    pub lease: String,
    pub holder: String,
}

impl Fence {
    /// Parses the header. A malformed value names no Lease, so that it permits no write.
    pub fn parse(text: &str) -> Self {
        let mut parts = text.splitn(3, '/').map(String::from);
        Fence {
            namespace: parts.next().unwrap_or_default(),
            lease: parts.next().unwrap_or_default(),
            holder: parts.next().unwrap_or_default(),
        }
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}/{}", self.namespace, self.lease, self.holder)
    }
}
