//! Test helpers: members with real TLS on loopback and a fake store.

mod links;
mod rejections;
mod status;

use crate::dial::{Connection, connect};
use crate::{Inbox, Links, PeerConfig, PeerStatus, PeerTls, Peers, Rejection, peer_name};
use bytes::Bytes;
use parking_lot::Mutex;
use rkube_proto::peer::{Hello, LinkReply, LinkRequest};
use rkube_store::{Identity, Member, MemberInfo, Role, Transport};
use rkube_testing::{ca::TestCa, within};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, Streaming};

const CLUSTER_ID: u64 = 0xc1;
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn member(member_id: u64) -> Identity {
    Identity { cluster_id: CLUSTER_ID, member_id }
}

/// The CA of a cluster.
#[derive(Default)]
struct Ca(TestCa);

impl Ca {
    fn certificate(&self) -> &CertificateDer<'static> {
        self.0.certificate().der()
    }

    fn pair(
        &self,
        common_name: &str,
        sans: &[String],
    ) -> (CertificateDer<'static>, PrivateKeyDer<'static>) {
        let (certificate, key) = self.0.issue("test", common_name, sans);
        (certificate.der().clone(), PrivateKeyDer::try_from(key.serialize_der()).unwrap())
    }

    /// A TLS configuration whose certificate has these names.
    fn named(&self, common_name: &str, sans: &[String]) -> PeerTls {
        let (certificate, key) = self.pair(common_name, sans);
        PeerTls::new(self.certificate(), vec![certificate], key).unwrap()
    }

    fn member(&self, identity: Identity) -> PeerTls {
        self.named("rkube-member", &[peer_name(identity)])
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Event {
    Frame(u64, Bytes),
    Lost(u64),
    ReportedRemoved(u64),
}

/// A fake store that forwards every call to the test as an event.
struct FakeStore {
    identity: Identity,
    rejected: Mutex<HashMap<u64, Rejection>>,
    events: mpsc::UnboundedSender<Event>,
    /// One permit for each frame that may still be delivered.
    gate: Semaphore,
}

impl Inbox for Arc<FakeStore> {
    fn identity(&self) -> Identity {
        self.identity
    }

    fn admit(&self, id: u64) -> Result<(), Rejection> {
        self.rejected.lock().get(&id).map_or(Ok(()), |rejection| Err(*rejection))
    }

    async fn receive(&self, from: u64, frame: Bytes) {
        self.gate.acquire().await.unwrap().forget();
        let _ = self.events.send(Event::Frame(from, frame));
    }

    fn link_lost(&self, peer: u64) {
        let _ = self.events.send(Event::Lost(peer));
    }

    fn reported_removed(&self, by: u64) {
        let _ = self.events.send(Event::ReportedRemoved(by));
    }

    async fn drain(&self) {}

    fn status(&self) -> PeerStatus {
        let Identity { cluster_id, member_id } = self.identity;
        PeerStatus { cluster_id, member_id, revision: 42, ..PeerStatus::default() }
    }
}

/// A running member.
struct Node {
    address: String,
    fake: Arc<FakeStore>,
    events: mpsc::UnboundedReceiver<Event>,
    peers: Peers<Arc<FakeStore>>,
    links: Links<Arc<FakeStore>>,
    stop: CancellationToken,
    serving: AbortOnDropHandle<()>,
}

impl Node {
    async fn start(ca: &Ca, id: u64) -> Self {
        Self::with(member(id), ca.member(member(id)), |_| {}).await
    }

    async fn with(identity: Identity, tls: PeerTls, change: impl FnOnce(&mut PeerConfig)) -> Self {
        let (sender, events) = mpsc::unbounded_channel();
        let gate = Semaphore::new(Semaphore::MAX_PERMITS);
        let fake =
            Arc::new(FakeStore { identity, rejected: Mutex::default(), events: sender, gate });
        let mut config = PeerConfig::new(tls, "1.2.3");
        change(&mut config);
        let peers = Peers::new(config, Arc::clone(&fake), Handle::current());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let stop = CancellationToken::new();
        let serve = peers.clone();
        let stopped = stop.clone();
        let serving = tokio::spawn(async move { serve.serve(listener, stopped).await });
        let serving = AbortOnDropHandle::new(serving);
        let links = peers.transport();
        Node { address, fake, events, peers, links, stop, serving }
    }

    /// Sets the member list to exactly these members.
    fn set_members(&mut self, others: &[(u64, &str)]) {
        let members: Vec<_> = others.iter().map(|(id, address)| listed(*id, address)).collect();
        self.links.set_members(&members);
    }

    fn send(&mut self, to: u64, frame: impl Into<Vec<u8>>) {
        self.links.send(to, Bytes::from(frame.into()));
    }

    async fn event(&mut self) -> Event {
        tokio::time::timeout(TEST_TIMEOUT, self.events.recv())
            .await
            .expect("something happens")
            .unwrap()
    }

    async fn frame(&mut self, from: u64) -> Bytes {
        match self.event().await {
            Event::Frame(sender, frame) if sender == from => frame,
            other => panic!("no frame of {from}: {other:?}"),
        }
    }

    fn metrics(&self, peer: u64) -> crate::PeerMetrics {
        self.peers.metrics().get(&peer).copied().unwrap_or_default()
    }

    /// Waits until there is a link to a peer.
    async fn linked(&self, peer: u64) {
        within(TEST_TIMEOUT, "the link sends", || self.metrics(peer).sending).await;
    }
}

fn listed(id: u64, address: &str) -> Member {
    let peer_address = address.to_owned();
    Member { id, role: Role::Voter, info: MemberInfo { peer_address, ..MemberInfo::default() } }
}

/// Starts two members and links them in both directions.
async fn pair(ca: &Ca) -> (Node, Node) {
    let mut one = Node::start(ca, 1).await;
    let mut two = Node::start(ca, 2).await;
    one.set_members(&[(1, &one.address.clone()), (2, &two.address)]);
    two.set_members(&[(1, &one.address), (2, &two.address.clone())]);
    one.linked(2).await;
    two.linked(1).await;
    (one, two)
}

/// A hello from a member to member 1.
fn hello(sender_id: u64, epoch: u64, link: u64) -> Hello {
    Hello {
        cluster_id: CLUSTER_ID,
        sender_id,
        receiver_id: 1,
        epoch,
        link,
        version: "9.9.9".into(),
        address: String::new(),
        oldest_frame_version: 1,
        frame_version: 1,
        clock: 0,
    }
}

/// A link that the test drives directly.
struct RawLink {
    requests: mpsc::UnboundedSender<LinkRequest>,
    replies: Streaming<LinkReply>,
    _connection: Connection,
}

impl RawLink {
    /// Dials member 1 and waits until the link is accepted.
    async fn dial(tls: &PeerTls, address: &str, hello: Hello) -> Result<RawLink, Status> {
        let mut connection = connect(tls, member(1), address)
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let (requests, mut sent) = mpsc::unbounded_channel();
        requests.send(LinkRequest { hello: Some(hello), frames: Vec::new() }).unwrap();
        let stream = futures::stream::poll_fn(move |cx| sent.poll_recv(cx));
        let mut replies = connection.client.link(stream).await?.into_inner();
        replies.message().await?.expect("a first reply");
        Ok(RawLink { requests, replies, _connection: connection })
    }

    fn send(&self, frame: &'static [u8]) {
        let frames = vec![Bytes::from_static(frame)];
        self.requests.send(LinkRequest { hello: None, frames }).unwrap();
    }

    /// Waits for the link to end and returns its status.
    async fn end(mut self) -> Status {
        let end = tokio::time::timeout(TEST_TIMEOUT, self.replies.message()).await.expect("an end");
        end.expect_err("a reason")
    }
}
