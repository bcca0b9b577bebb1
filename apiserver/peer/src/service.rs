//! The gRPC service: authenticates callers and implements the receiving end of a link.

use crate::handshake::{Versions, check_hello, same_cluster};
use crate::inbox::{Inbox, Rejection};
use crate::peers::Shared;
use crate::queue::amount;
use crate::state::{LinkId, LinkOrder, PeerState};
use crate::{FRAME_VERSION, OLDEST_FRAME_VERSION, clock};
use futures::{StreamExt, future, stream};
use rkube_proto::peer::peer_server::Peer;
use rkube_proto::peer::{Hello, LinkReply, LinkRequest, StatusReply, StatusRequest};
use rkube_store::Identity;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};
use tracing::info;

/// The timeout for the first message of a link.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves the calls of one connection.
pub(crate) struct PeerService<I> {
    pub(crate) shared: Arc<Shared<I>>,
    /// The member that the client's certificate identifies, or why it is rejected.
    pub(crate) caller: Result<Identity, &'static str>,
    /// Cancelled when the server stops.
    pub(crate) stop: CancellationToken,
}

impl<I: Inbox> PeerService<I> {
    fn caller(&self) -> Result<Identity, Status> {
        let caller = self.caller.map_err(Status::unauthenticated)?;
        if self.shared.former_clusters.contains(&caller.cluster_id) {
            return Err(Rejection::Removed.status(caller.member_id));
        }
        same_cluster(self.shared.identity, caller)?;
        Ok(caller)
    }
}

#[tonic::async_trait]
impl<I: Inbox> Peer for PeerService<I> {
    type LinkStream = stream::BoxStream<'static, Result<LinkReply, Status>>;

    async fn link(
        &self,
        request: Request<Streaming<LinkRequest>>,
    ) -> Result<Response<Self::LinkStream>, Status> {
        let caller = self.caller()?;
        let mut requests = request.into_inner();
        let late = |_| Status::deadline_exceeded("timed out waiting for the hello message");
        let hello = tokio::time::timeout(HELLO_TIMEOUT, hello(&mut requests)).await;
        let hello = hello.map_err(late)??;
        let shared = &self.shared;
        let supported = Versions {
            program: &shared.version,
            oldest: OLDEST_FRAME_VERSION,
            newest: FRAME_VERSION,
        };
        let frame_version = check_hello(shared.identity, supported, caller, &hello)?;
        shared.inbox.admit(caller.member_id).map_err(|r| r.status(caller.member_id))?;
        let link = IncomingLink::enter(shared, &self.stop, &hello).await?;
        let accepted = LinkReply { version: shared.version.clone(), frame_version };
        // Frames are received while the reply stream is polled, so the link needs no separate task.
        let end = stream::once(link.run(requests)).filter_map(|end| future::ready(end.err()));
        let replies = stream::once(future::ready(Ok(accepted))).chain(end.map(Err));
        Ok(Response::new(replies.boxed()))
    }

    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusReply>, Status> {
        self.caller()?;
        if request.into_inner().drain {
            self.shared.inbox.drain().await;
        }
        Ok(Response::new(self.shared.own_status()))
    }
}

async fn hello(requests: &mut Streaming<LinkRequest>) -> Result<Hello, Status> {
    let first = requests.message().await?;
    first
        .and_then(|r| r.hello)
        .ok_or_else(|| Status::invalid_argument("the first message of a link must be a hello"))
}

/// The receiving end of a link. While it exists, no other link from the same peer delivers frames.
struct IncomingLink<I: Inbox> {
    shared: Arc<Shared<I>>,
    peer: Arc<PeerState>,
    /// Cancelled when a newer link takes over or the peer is no longer a member.
    end: CancellationToken,
    stop: CancellationToken,
    /// Whether dropping the link now counts as a failure.
    broken: bool,
    _turn: OwnedSemaphorePermit,
}

impl<I: Inbox> IncomingLink<I> {
    /// Takes over from the peer's previous link, once that link has stopped receiving.
    async fn enter(
        shared: &Arc<Shared<I>>,
        stop: &CancellationToken,
        hello: &Hello,
    ) -> Result<Self, Status> {
        let peer = shared.peer(hello.sender_id);
        let id: LinkId = (hello.epoch, hello.link);
        let (newcomer, end) = peer.replace_incoming(id);
        match newcomer {
            LinkOrder::Stale => return Err(Status::aborted("a newer link already exists")),
            LinkOrder::Restarted if peer.metrics().receiving => shared.broke(&peer),
            LinkOrder::Restarted | LinkOrder::Next => {}
        }
        let turn = Arc::clone(&peer.turn).acquire_owned().await;
        let turn = turn.map_err(|_| Status::unavailable("stopping"))?;
        peer.set_advertised(&hello.address);
        peer.receiving();
        clock::compare(peer.id, hello.clock);
        info!(
            peer = %format_args!("{:016x}", peer.id), version = hello.version,
            "peer connected"
        );
        let shared = Arc::clone(shared);
        let stop = stop.clone();
        Ok(IncomingLink { shared, peer, end, stop, broken: true, _turn: turn })
    }

    /// Delivers frames until the link ends, and returns the status for the peer. A link that is dropped before that
    /// counts as failed.
    async fn run(mut self, requests: Streaming<LinkRequest>) -> Result<(), Status> {
        let end = self.end.clone();
        let stop = self.stop.clone();
        let result = tokio::select! {
            biased;
            () = end.cancelled() => Err(self.why_ended()),
            () = stop.cancelled() => Err(Status::unavailable("stopping")),
            result = self.receive(requests) => result,
        };
        let intended = end.is_cancelled() || stop.is_cancelled();
        if let (Err(status), false) = (&result, intended) {
            let peer = format_args!("{:016x}", self.peer.id);
            info!(%peer, why = status.message(), "link from peer failed");
        }
        self.broken = result.is_err() && !intended;
        result
    }

    fn why_ended(&self) -> Status {
        match self.shared.inbox.admit(self.peer.id) {
            Err(rejection) => rejection.status(self.peer.id),
            Ok(()) => Status::aborted("replaced by a newer link"),
        }
    }

    async fn receive(&self, mut requests: Streaming<LinkRequest>) -> Result<(), Status> {
        while let Some(request) = requests.message().await? {
            if request.hello.is_some() {
                return Err(Status::invalid_argument("unexpected second hello message"));
            }
            for frame in request.frames {
                // Check here too, because a busy link would otherwise not notice in time that it must end.
                if self.end.is_cancelled() {
                    return Err(self.why_ended());
                }
                let amount = amount(std::slice::from_ref(&frame));
                self.shared.inbox.receive(self.peer.id, frame).await;
                self.peer.received.add(amount);
            }
        }
        Ok(())
    }
}

impl<I: Inbox> Drop for IncomingLink<I> {
    fn drop(&mut self) {
        self.peer.not_receiving();
        if self.broken {
            self.shared.broke(&self.peer);
        }
    }
}
