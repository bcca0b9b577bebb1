//! The transport between control plane members, over gRPC with mutual TLS: ordered links that carry the store's frames,
//! and status requests.
//!
//! Each member dials every other member and sends over that link; it receives over the links that the others dial. A
//! frame is delivered at most once, in order, and is never retried, so the sender must tolerate loss. A member's
//! certificate identifies the member and its cluster, and both ends verify it on every connection.
//!
//! A failed link is reported to the store at once, because the leader may have died. A link that is closed
//! deliberately, or replaced by a newer one from the same process, is not reported.

pub mod clock;
mod dial;
mod handshake;
mod inbox;
mod link;
mod name;
mod peers;
mod queue;
mod serve;
mod service;
mod state;
#[cfg(test)]
mod tests;
mod tls;

pub use dial::PeerError;
pub use inbox::{Inbox, Rejection};
pub use name::{parse_peer_name, peer_name};
pub use peers::{Links, PeerConfig, Peers};
pub use rkube_proto::peer::StatusReply as PeerStatus;
pub use state::PeerMetrics;
pub use tls::{PeerTls, TlsError};

/// The frame version that this release writes. A member interoperates with the previous and the next release.
pub const FRAME_VERSION: u32 = rkube_store::FRAME_VERSION as u32;
/// The oldest frame version that this release can still read and write.
pub const OLDEST_FRAME_VERSION: u32 = 1;
/// The maximum size of a frame.
pub const MAX_FRAME_BYTES: usize = 64 << 20;
/// The maximum size of a message: one frame and a small overhead.
const MAX_MESSAGE_BYTES: usize = MAX_FRAME_BYTES + (1 << 10);
