//! The sending end of links: one task per peer dials, holds the link until it fails, and redials.

use crate::dial::{PeerError, connect};
use crate::inbox::{Inbox, Rejection};
use crate::peers::Shared;
use crate::queue::{Amount, Outbound};
use crate::state::PeerState;
use crate::{FRAME_VERSION, OLDEST_FRAME_VERSION, clock};
use rand::RngExt;
use rkube_process::backoff::{Backoff, Exponential};
use rkube_proto::peer::{Hello, LinkReply};
use rkube_store::Identity;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::{Status, Streaming};
use tracing::{info, warn};

/// The timeout for connecting and receiving the response to the hello.
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// The backoff for redialling a peer.
const REDIAL_BACKOFF: Exponential =
    Exponential { base: Duration::from_millis(50), max: Duration::from_secs(1) };
/// How long to wait for the peer to confirm a graceful close.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// The reason why a connection attempt or an established link ended.
enum LinkEnd {
    /// An established link failed.
    Broke(PeerError),
    /// No link was established.
    Failed(PeerError),
    /// The address changed, or the peer is no longer a member.
    Changed,
}

/// Maintains a link to a peer until the sender of its address is dropped.
///
/// A peer that has moved cannot update the member list until a leader reaches it. So after a failure, attempts
/// alternate between the listed address and the one that the peer advertised on its own link.
pub(crate) async fn run<I: Inbox>(
    shared: Arc<Shared<I>>,
    peer: Arc<PeerState>,
    mut address: watch::Receiver<String>,
) {
    let mut backoff = Backoff::new(REDIAL_BACKOFF);
    let mut last_error = String::new();
    let mut as_listed = true;
    let name = format!("{:016x}", peer.id);
    loop {
        let listed = address.borrow_and_update().clone();
        let target = if as_listed { listed } else { peer.advertised().unwrap_or(listed) };
        let end = attempt(&shared, &peer, &target, &mut address).await;
        peer.dropped.add(peer.queue.close());
        let error = match end {
            LinkEnd::Changed => {
                backoff = Backoff::new(REDIAL_BACKOFF);
                as_listed = true;
                if address.has_changed().is_err() {
                    return;
                }
                continue;
            }
            LinkEnd::Broke(error) => {
                warn!(peer = name, address = target, %error, "link to peer failed, will reconnect");
                backoff = Backoff::new(REDIAL_BACKOFF);
                error
            }
            LinkEnd::Failed(error) => {
                as_listed = !as_listed;
                // Log each distinct error once, not on every attempt.
                let why = error.to_string();
                if why != last_error {
                    info!(peer = name, address = target, %error, "cannot connect to peer, will retry");
                    last_error = why;
                }
                error
            }
        };
        let removed = matches!(error, PeerError::Call { rejection: Some(Rejection::Removed), .. });
        if removed {
            shared.inbox.reported_removed(peer.id);
        }
        let delay = backoff.next_delay(rand::rng().random());
        let changed = tokio::select! {
            changed = address.changed() => changed,
            // A removed ID is never readmitted, so retry only if the address changes.
            () = tokio::time::sleep(delay), if !removed => continue,
            () = peer.alive.notified(), if !removed => continue,
        };
        if changed.is_err() {
            return;
        }
        backoff = Backoff::new(REDIAL_BACKOFF);
    }
}

/// Dials, and holds the link until it fails or the address changes.
async fn attempt<I: Inbox>(
    shared: &Arc<Shared<I>>,
    peer: &Arc<PeerState>,
    target: &str,
    address: &mut watch::Receiver<String>,
) -> LinkEnd {
    let number = shared.next_link();
    peer.queue.prepare(number);
    let dialled = tokio::select! {
        dialled = tokio::time::timeout(DIAL_TIMEOUT, dial(shared, peer, target, number)) => dialled,
        _ = address.changed() => return LinkEnd::Changed,
    };
    let mut link = match dialled {
        Ok(Ok(link)) => link,
        Ok(Err(error)) => return LinkEnd::Failed(error),
        Err(_) => return LinkEnd::Failed(PeerError::Timeout(DIAL_TIMEOUT)),
    };
    info!(
        peer = %format_args!("{:016x}", peer.id), address = target, version = link.version,
        "connected to peer"
    );
    peer.sending();
    peer.queue.open(number);
    let broke = tokio::select! {
        ended = link.replies.message() => Some(ended.err()),
        _ = address.changed() => None,
    };
    peer.not_sending();
    match broke {
        Some(status) => {
            shared.broke(peer);
            LinkEnd::Broke(
                status.unwrap_or_else(|| Status::unavailable("the peer closed the link")).into(),
            )
        }
        None => {
            // Close gracefully, so that the peer does not treat this member as dead.
            peer.dropped.add(peer.queue.close());
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, link.replies.message()).await;
            LinkEnd::Changed
        }
    }
}

/// The sending end of a link. Dropping it closes the connection.
struct Link {
    replies: Streaming<LinkReply>,
    /// The peer's rkube version.
    version: String,
    _connection: crate::dial::Connection,
}

async fn dial<I: Inbox>(
    shared: &Arc<Shared<I>>,
    peer: &Arc<PeerState>,
    target: &str,
    number: u64,
) -> Result<Link, PeerError> {
    let local = shared.identity;
    let to = Identity { cluster_id: local.cluster_id, member_id: peer.id };
    let mut connection = connect(&shared.tls, to, target).await?;
    let hello = Hello {
        cluster_id: local.cluster_id,
        sender_id: local.member_id,
        receiver_id: peer.id,
        epoch: shared.epoch,
        link: number,
        version: shared.version.clone(),
        address: shared.address.clone(),
        oldest_frame_version: OLDEST_FRAME_VERSION,
        frame_version: FRAME_VERSION,
        clock: clock::now(),
    };
    let counted = Arc::clone(peer);
    let sent = move |amount: Amount| counted.sent.add(amount);
    let outbound = Outbound::new(Arc::clone(&peer.queue), number, hello, sent);
    let mut replies = connection.client.link(outbound).await?.into_inner();
    let accepted = replies.message().await?;
    let accepted = accepted
        .ok_or_else(|| Status::unavailable("the peer closed the link before accepting it"))?;
    crate::handshake::check_release(&shared.version, &accepted.version)?;
    Ok(Link { replies, version: accepted.version, _connection: connection })
}
