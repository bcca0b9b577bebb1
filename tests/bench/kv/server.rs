//! `kv-server SPEC`: a member of rkube's store that serves etcd's API.

use super::BoxError;
use super::cluster::Spec;
use hyper::server::conn::http2::Builder;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use rkube_etcd_api::kv_server::{Kv, KvServer};
use rkube_etcd_api::maintenance_server::{Maintenance, MaintenanceServer};
use rkube_etcd_api::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader, StatusRequest,
    StatusResponse,
};
use rkube_peer::{PeerConfig, PeerTls, Peers, peer_name};
use rkube_store::{
    Bootstrap, Command, Header, Identity, Key, Member, MemberChange, MemberInfo, NewObject, Object,
    Outcome, Role, Scope, Store, StoreConfig, StoreError, Write,
};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use tower::Service;

/// The number of members in the rkube store cluster.
pub const MEMBERS: usize = 3;

const RESOURCE: &str = "kv";
/// Maximum concurrent requests per connection; more than any client here sends.
const MAX_STREAMS: u32 = 16_384;

/// Runs one member until it is killed or the store fails.
pub fn main(args: &[String]) {
    let spec: Spec = serde_json::from_str(&args[0]).expect("a member's description");
    // The etcd API layer is not what is measured, so it runs on one thread to avoid cross-thread wakeups.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let store = open_member(&spec).await.expect("the store");
        tokio::select! {
            failure = store.failed() => panic!("the store: {failure}"),
            served = serve(&spec, store.clone()) => served.expect("a port"),
        }
    });
}

/// Written by the first member for the others: the cluster ID, and the member IDs in address order.
#[derive(Serialize, Deserialize)]
struct JoinInfo {
    cluster_id: u64,
    member_ids: Vec<u64>,
}

/// Opens a member and connects it to the others. The first member bootstraps the cluster and adds the rest, which wait
/// for its [`JoinInfo`] file.
async fn open_member(spec: &Spec) -> Result<Store, BoxError> {
    let file = spec.dir.with_file_name("word");
    let mut config = StoreConfig { info: info(spec, spec.index), ..StoreConfig::new(&spec.dir) };
    if spec.index > 0 {
        let JoinInfo { cluster_id, member_ids } = wait_for(&file).await?;
        config.bootstrap =
            Bootstrap::Join(Identity { cluster_id, member_id: member_ids[spec.index] });
        let seed = |(index, id): (usize, &u64)| Member {
            id: *id,
            role: Role::Voter,
            info: info(spec, index),
        };
        config.seeds = member_ids.iter().enumerate().map(seed).collect();
    }
    let store = Store::open(config)?;
    let (chain, key) = spec.certificates.peer(&peer_name(store.identity()))?;
    let tls = PeerTls::new(&spec.certificates.authority()?, chain, key)?;
    let config = PeerConfig::new(tls, env!("CARGO_PKG_VERSION"));
    let peers = Peers::new(config, store.clone(), store.runtime().clone());
    store.connect(Box::new(peers.transport()));
    let listener = TcpListener::bind(("127.0.0.1", spec.addresses[spec.index].peer)).await?;
    tokio::spawn(async move { peers.serve(listener, CancellationToken::new()).await });
    if spec.index == 0 {
        add_the_others(spec, &store, &file).await?;
    }
    Ok(store)
}

fn info(spec: &Spec, index: usize) -> MemberInfo {
    MemberInfo {
        name: format!("member-{index}"),
        peer_address: format!("127.0.0.1:{}", spec.addresses[index].peer),
        ..MemberInfo::default()
    }
}

async fn wait_for(file: &Path) -> Result<JoinInfo, BoxError> {
    loop {
        match std::fs::read(file) {
            Ok(text) => return Ok(serde_json::from_slice(&text)?),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

async fn add_the_others(spec: &Spec, store: &Store, file: &Path) -> Result<(), BoxError> {
    let Identity { cluster_id, member_id } = store.identity();
    let mut member_ids = vec![member_id];
    for index in 1..spec.addresses.len() {
        let id = index as u64;
        store.change_members(MemberChange::Add { id, info: info(spec, index) }).await?;
        member_ids.push(id);
    }
    let part = file.with_extension("part");
    std::fs::write(&part, serde_json::to_vec(&JoinInfo { cluster_id, member_ids })?)?;
    std::fs::rename(&part, file)?;
    let votes = |members: &Vec<Member>| members.iter().all(|m| m.role == Role::Voter);
    store.watch_members().wait_for(votes).await?;
    Ok(())
}

async fn serve(spec: &Spec, store: Store) -> Result<(), BoxError> {
    let port = spec.addresses[spec.index].client;
    let acceptor = TlsAcceptor::from(spec.certificates.server(spec.index)?);
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    loop {
        let (tcp, _) = listener.accept().await?;
        let acceptor = acceptor.clone();
        let member = Served(store.clone());
        tokio::spawn(async move {
            if let Err(error) = connection(tcp, acceptor, member).await {
                // Usually a client that was killed.
                eprintln!("connection: {error}");
            }
        });
    }
}

async fn connection(tcp: TcpStream, acceptor: TlsAcceptor, member: Served) -> Result<(), BoxError> {
    tcp.set_nodelay(true)?;
    let stream = TokioIo::new(acceptor.accept(tcp).await?);
    let kv = KvServer::new(member.clone());
    let maintenance = MaintenanceServer::new(member);
    let service = tower::service_fn(move |request: http::Request<hyper::body::Incoming>| {
        if request.uri().path().starts_with("/etcdserverpb.KV/") {
            kv.clone().call(request)
        } else {
            maintenance.clone().call(request)
        }
    });
    let mut server = Builder::new(TokioExecutor::new());
    server.max_concurrent_streams(MAX_STREAMS);
    server.serve_connection(stream, TowerToHyperService::new(service)).await?;
    Ok(())
}

/// The etcd API service. Values are stored as received; the store prepends the revision.
#[derive(Clone)]
struct Served(Store);

impl Served {
    fn header(&self, revision: u64) -> Option<ResponseHeader> {
        let status = self.0.status();
        Some(ResponseHeader {
            cluster_id: self.0.identity().cluster_id,
            member_id: status.node_id,
            revision: revision as i64,
            raft_term: status.term,
        })
    }
}

fn store_key(key: &[u8]) -> Result<Key, Status> {
    let name = str::from_utf8(key).map_err(|_| Status::invalid_argument("the key is no text"))?;
    Ok(Key::new(RESOURCE, "", name))
}

fn unavailable(error: StoreError) -> Status {
    Status::unavailable(error.to_string())
}

#[tonic::async_trait]
impl Kv for Served {
    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let PutRequest { key, value } = request.into_inner();
        let object = NewObject { json: value, splice_at: 0, header: Header::default() };
        let writes = vec![Write::Put(store_key(&key)?, object)];
        let outcome = self.0.propose(Command::unconditional(rand::random(), writes)).await;
        match outcome.map_err(unavailable)? {
            Outcome::Applied { revision, .. } => {
                Ok(Response::new(PutResponse { header: self.header(revision) }))
            }
            other => Err(Status::internal(format!("{other:?}"))),
        }
    }

    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let RangeRequest { key, range_end, .. } = request.into_inner();
        let revision = self.0.read_barrier().await.map_err(unavailable)?;
        let view = self.0.view();
        let scope = Scope::all(RESOURCE);
        let inside = |object: &Arc<Object>| {
            let name = object.key.name.as_bytes();
            *key <= *name && *name < *range_end
        };
        let count = view.range(&scope, None).filter(inside).count() as i64;
        Ok(Response::new(RangeResponse { header: self.header(revision), count }))
    }
}

#[tonic::async_trait]
impl Maintenance for Served {
    async fn status(
        &self,
        _request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        let status = self.0.status();
        Ok(Response::new(StatusResponse {
            header: self.header(status.revision),
            version: env!("CARGO_PKG_VERSION").into(),
            leader: status.leader,
            raft_term: status.term,
        }))
    }
}
