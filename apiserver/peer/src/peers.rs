//! The entry point of the crate: one member's outgoing links and its gRPC service.

use crate::dial::{PeerError, connect};
use crate::inbox::Inbox;
use crate::queue::{Queue, amount};
use crate::state::{PeerMetrics, PeerState};
use crate::tls::PeerTls;
use crate::{MAX_FRAME_BYTES, PeerStatus, clock, link, serve};
use bytes::Bytes;
use futures::future::join_all;
use parking_lot::RwLock;
use rkube_process::Tasks;
use rkube_process::listener::{ConnectionLimits, LimitedListener};
use rkube_proto::peer::StatusRequest;
use rkube_store::{Identity, Member, Transport};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// The maximum number of incoming connections. Each peer has one, and occasionally a second for a status request.
const MAX_CONNECTIONS: usize = 256;
/// The least time that a linked member gets for its status. The link's pings show that it runs, and a request needs a
/// new connection, which takes seconds on a busy machine or a slow network.
const LINKED_STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The configuration of the peer transport.
#[derive(Clone)]
pub struct PeerConfig {
    /// This member's certificate and trusted CAs.
    pub tls: PeerTls,
    /// The rkube version. A peer that is more than one release behind it is rejected.
    pub version: String,
    /// The host and port advertised to other members. If empty, they use only the member list.
    pub address: String,
    /// The IDs of the clusters that were abandoned by recovering this one. Their members are rejected as removed, so
    /// that they stop.
    pub former_clusters: Vec<u64>,
    /// The maximum bytes queued for one peer.
    pub queue_bytes: usize,
    /// The maximum number of frames queued for one peer.
    pub queue_frames: usize,
    /// The supervisor of the long-running tasks.
    pub tasks: Tasks,
}

impl PeerConfig {
    /// A configuration with the default limits.
    pub fn new(tls: PeerTls, version: impl Into<String>) -> Self {
        let version = version.into();
        PeerConfig {
            tls,
            version,
            address: String::new(),
            former_clusters: Vec::new(),
            queue_bytes: MAX_FRAME_BYTES,
            queue_frames: 1 << 16,
            tasks: Tasks::default(),
        }
    }
}

/// The state shared by both directions and all peers.
pub(crate) struct Shared<I> {
    pub(crate) inbox: I,
    pub(crate) identity: Identity,
    pub(crate) version: String,
    pub(crate) address: String,
    pub(crate) former_clusters: Vec<u64>,
    pub(crate) tls: PeerTls,
    /// A random ID of this process.
    pub(crate) epoch: u64,
    links: AtomicU64,
    queue_bytes: usize,
    queue_frames: usize,
    tasks: Tasks,
    /// Every peer that was a member or was admitted since the start, by ID.
    peers: RwLock<BTreeMap<u64, Arc<PeerState>>>,
    runtime: Handle,
}

impl<I: Inbox> Shared<I> {
    pub(crate) fn peer(&self, id: u64) -> Arc<PeerState> {
        if let Some(peer) = self.peers.read().get(&id) {
            return Arc::clone(peer);
        }
        let new = || Arc::new(PeerState::new(id, Queue::new(self.queue_bytes, self.queue_frames)));
        Arc::clone(self.peers.write().entry(id).or_insert_with(new))
    }

    pub(crate) fn next_link(&self) -> u64 {
        self.links.fetch_add(1, Ordering::Relaxed)
    }

    /// Records that a link with this peer failed, and reports it unless it was just reported.
    pub(crate) fn broke(&self, peer: &PeerState) {
        if peer.broke(Instant::now()) {
            self.inbox.link_lost(peer.id);
        }
    }

    pub(crate) fn own_status(&self) -> PeerStatus {
        PeerStatus { version: self.version.clone(), clock: clock::now(), ..self.inbox.status() }
    }
}

/// One member's links to and from the others. Clones are cheap and share the state.
pub struct Peers<I> {
    shared: Arc<Shared<I>>,
}

impl<I> Clone for Peers<I> {
    fn clone(&self) -> Self {
        Peers { shared: Arc::clone(&self.shared) }
    }
}

impl<I: Inbox> Peers<I> {
    /// Creates the transport of the member that owns `inbox`. Nothing runs until [`Peers::serve`] and
    /// [`Peers::transport`] are called. Links run on `runtime`.
    ///
    /// The inbox is kept alive by every handle, including the transport.
    pub fn new(config: PeerConfig, inbox: I, runtime: Handle) -> Self {
        let shared = Shared {
            identity: inbox.identity(),
            inbox,
            version: config.version,
            address: config.address,
            former_clusters: config.former_clusters,
            tls: config.tls,
            epoch: rand::random(),
            links: AtomicU64::new(1),
            queue_bytes: config.queue_bytes,
            queue_frames: config.queue_frames,
            tasks: config.tasks,
            peers: RwLock::default(),
            runtime,
        };
        Peers { shared: Arc::new(shared) }
    }

    /// Returns the sending side, for [`rkube_store::Store::connect`]. Dropping it closes its links.
    pub fn transport(&self) -> Links<I> {
        let shared = Arc::clone(&self.shared);
        Links { shared, outgoing: BTreeMap::new(), tasks: JoinSet::new() }
    }

    /// Accepts links and status requests from other members until `stop`, and then closes the links within two seconds.
    pub async fn serve(&self, listener: TcpListener, stop: CancellationToken) {
        let limited = Arc::new(LimitedListener::new(
            listener,
            ConnectionLimits::share_of_descriptors(8, MAX_CONNECTIONS),
        ));
        let serve = || self.serve_once(Arc::clone(&limited), stop.clone());
        self.shared.tasks.finish("links", serve).await;
    }

    async fn serve_once(&self, listener: Arc<LimitedListener>, stop: CancellationToken) {
        let serving = serve::serve(Arc::clone(&self.shared), listener, stop);
        match AbortOnDropHandle::new(self.shared.runtime.spawn(serving)).await {
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // If the runtime has shut down, the links have ended too.
            _ => {}
        }
    }

    /// Queries the status of the members concurrently, waiting at most `timeout` for each one that has no link. The
    /// results are in the order of `members`. This member's own status needs no call.
    pub async fn statuses(
        &self,
        members: &[Member],
        timeout: Duration,
    ) -> Vec<(u64, Result<PeerStatus, PeerError>)> {
        let links = self.metrics();
        let query = |member: &Member| {
            let id = member.id;
            let address = member.info.peer_address.clone();
            let is_linked = links.get(&id).is_some_and(|link| link.sending);
            let timeout = if is_linked { timeout.max(LINKED_STATUS_TIMEOUT) } else { timeout };
            async move {
                let call = self.status(id, &address, StatusRequest::default());
                let result = tokio::time::timeout(timeout, call).await;
                (id, result.unwrap_or(Err(PeerError::Timeout(timeout))))
            }
        };
        join_all(members.iter().map(query)).await
    }

    /// Notifies a member that it is about to be removed, and waits until its in-flight writes have finished.
    ///
    /// # Errors
    ///
    /// If the member is unreachable.
    pub async fn drain(&self, member: &Member) -> Result<(), PeerError> {
        let request = StatusRequest { drain: true };
        self.status(member.id, &member.info.peer_address, request).await.map(drop)
    }

    async fn status(
        &self,
        id: u64,
        address: &str,
        request: StatusRequest,
    ) -> Result<PeerStatus, PeerError> {
        let local = self.shared.identity;
        if id == local.member_id {
            return Ok(self.shared.own_status());
        }
        let to = Identity { member_id: id, ..local };
        let mut connection = connect(&self.shared.tls, to, address).await?;
        Ok(connection.client.status(request).await?.into_inner())
    }

    /// The link statistics of each peer since the start, by ID.
    pub fn metrics(&self) -> BTreeMap<u64, PeerMetrics> {
        let peers = self.shared.peers.read();
        peers.iter().map(|(id, peer)| (*id, peer.metrics())).collect()
    }
}

/// A peer that frames are sent to.
struct Outgoing {
    peer: Arc<PeerState>,
    /// Dropping it ends the task that maintains the link.
    address: watch::Sender<String>,
}

/// The links to all other members.
pub struct Links<I: Inbox> {
    shared: Arc<Shared<I>>,
    outgoing: BTreeMap<u64, Outgoing>,
    tasks: JoinSet<()>,
}

impl<I: Inbox> Links<I> {
    fn add(&mut self, id: u64, address: String) {
        let peer = self.shared.peer(id);
        let (address, changes) = watch::channel(address);
        let shared = Arc::clone(&self.shared);
        let to = Arc::clone(&peer);
        let task = async move {
            let keep = || link::run(Arc::clone(&shared), Arc::clone(&to), changes.clone());
            shared.tasks.finish("link", keep).await;
        };
        self.tasks.spawn_on(task, &self.shared.runtime);
        self.outgoing.insert(id, Outgoing { peer, address });
    }
}

impl<I: Inbox> Transport for Links<I> {
    fn send(&mut self, to: u64, frame: Bytes) {
        let Some(outgoing) = self.outgoing.get(&to) else { return };
        let amount = amount(std::slice::from_ref(&frame));
        if frame.len() > MAX_FRAME_BYTES || !outgoing.peer.queue.push(frame) {
            outgoing.peer.dropped.add(amount);
        }
    }

    fn set_members(&mut self, members: &[Member]) {
        while self.tasks.try_join_next().is_some() {}
        self.outgoing.retain(|id, outgoing| {
            let stays = members.iter().any(|member| member.id == *id);
            if !stays {
                outgoing.peer.end_incoming();
            }
            stays
        });
        let local_id = self.shared.identity.member_id;
        for member in members.iter().filter(|member| member.id != local_id) {
            let address = &member.info.peer_address;
            match self.outgoing.get(&member.id) {
                Some(outgoing) => {
                    outgoing.address.send_if_modified(|now| {
                        let changed = now != address;
                        address.clone_into(now);
                        changed
                    });
                }
                None => self.add(member.id, address.clone()),
            }
        }
    }
}
