//! The peer service: serves the other members and queries their status for the API server.

use anyhow::{Context, Result};
use futures::FutureExt;
use futures::future::BoxFuture;
use rkube_admin::peer_config;
use rkube_apiserver::membership::store_setup::{Member, Store};
use rkube_apiserver::{ApiServer, PeerStatus, PeerStatuses};
use rkube_peer::{PeerConfig, PeerTls, Peers};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// The API server's client for the other members.
struct PeerClient(Peers<Store>);

impl PeerStatuses for PeerClient {
    fn statuses(
        &self,
        members: Vec<Member>,
        timeout: Duration,
    ) -> BoxFuture<'static, Vec<anyhow::Result<PeerStatus>>> {
        let peers = self.0.clone();
        async move {
            let responses = peers.statuses(&members, timeout).await;
            responses
                .into_iter()
                .map(|(_, response)| response.map(to_api_status).map_err(anyhow::Error::msg))
                .collect()
        }
        .boxed()
    }

    fn drain(&self, member: Member) -> BoxFuture<'static, anyhow::Result<()>> {
        let peers = self.0.clone();
        async move { peers.drain(&member).await.map_err(anyhow::Error::msg) }.boxed()
    }
}

fn to_api_status(status: rkube_peer::PeerStatus) -> PeerStatus {
    PeerStatus {
        id: status.member_id,
        term: status.term,
        commit: status.commit,
        applied_index: status.applied_index,
        revision: status.revision,
        state_hash: status.state_hash,
        leader: status.leader,
        version: status.version,
        disk_full: status.disk_full,
        clock_ahead: rkube_peer::clock::ahead(status.clock).unwrap_or(0),
    }
}

/// Connects the store to the other members and serves them until `stop`.
///
/// The only member of a cluster continues without the peer port if another process uses it, because
/// most single-member clusters never add a member.
pub async fn start(
    server: &Arc<ApiServer>,
    stop: CancellationToken,
) -> Result<impl Future<Output = ()> + Send + use<>> {
    let store = server.store();
    let own = server.config();
    let address = SocketAddr::new(own.bind_address, own.peer_port);
    let listener = match TcpListener::bind(address).await {
        Ok(listener) => Some(listener),
        Err(error) if store.members().len() == 1 => {
            tracing::warn!(%address, %error, "failed to listen on the peer port, so no member can join; set --peer-port to a free port");
            None
        }
        Err(error) => {
            return Err(error)
                .with_context(|| format!("failed to listen on {address} for other members"));
        }
    };
    let peers = match &listener {
        Some(_) => {
            let tasks = server.diagnostics().tasks().clone();
            let config = PeerConfig { tasks, ..peer_config::load(own, store.identity())? };
            let tls = config.tls.clone();
            let peers = Peers::new(config, store.clone(), store.runtime().clone());
            store.connect(Box::new(peers.transport()));
            server.set_peer_statuses(Arc::new(PeerClient(peers.clone())));
            Some((peers, tls))
        }
        None => None,
    };
    let server = Arc::clone(server);
    Ok(async move {
        if let (Some((peers, tls)), Some(listener)) = (peers, listener) {
            tracing::info!(%address, "serving the peer port");
            tokio::select! {
                () = peers.serve(listener, stop) => {}
                () = reload_keys(&server, &tls) => {}
            }
        }
    })
}

/// Reloads the peer TLS configuration whenever the server's keys change.
async fn reload_keys(server: &ApiServer, tls: &PeerTls) {
    loop {
        let changed = server.authority().changed();
        match peer_config::load(server.config(), server.store().identity()) {
            Ok(next) => {
                tls.replace(&next.tls);
                changed.await;
            }
            Err(error) => {
                tracing::warn!(
                    "failed to reload the TLS keys for peer connections, will retry: {error:#}"
                );
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}
