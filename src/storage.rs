//! Connects the operations on volumes to the API server of this process.

use async_trait::async_trait;
use futures::{Stream, StreamExt};
use http::StatusCode;
use hyper_util::rt::TokioIo;
use rkube_admin::args::BackupSchedule;
use rkube_admin::backup::Ownership;
use rkube_apiserver::{ApiServer, HexId, VolumeSession};
use rkube_storage::{Cluster, ConnectError, Intent, Member, Session};
use rkube_streaming::link::{self, Receiver, Sender};
use rkube_transport::http::Declined;
use rkube_wire::volumes::{PROTOCOL, tasks};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// An upgrade completes when its response has been sent.
const MAX_PENDING_UPGRADES: usize = 64;
/// Fewer members have no quorum without any one of them.
const MIN_REDUNDANT_MEMBERS: usize = 3;

struct ThisMember(Arc<ApiServer>);

#[async_trait]
impl Member for ThisMember {
    fn cluster_id(&self) -> String {
        HexId(self.0.store().identity().cluster_id).to_string()
    }

    async fn connect(&self, node: &str) -> Result<(Sender, Receiver), ConnectError> {
        let error = match self.0.kubelets().upgrade(node, tasks::PATH, PROTOCOL).await {
            Ok(connection) => return Ok(link::open(connection)),
            Err(error) => error,
        };
        match error.downcast_ref() {
            Some(Declined { status: StatusCode::NOT_FOUND, .. }) => {
                Err(ConnectError::Simulated(node.into()))
            }
            _ => Err(ConnectError::Failed(error)),
        }
    }

    fn kubelet_address(&self, node: &str) -> Option<SocketAddr> {
        Some(self.0.kubelets().find(node).ok()?.address)
    }

    fn is_needed_for_quorum(&self, node: &str) -> bool {
        let members = self.0.store().members();
        let node_ip = self.kubelet_address(node).map(|address| address.ip());
        let runs_member = members.iter().any(|member| {
            let peer_address = member.info.peer_address.parse::<SocketAddr>();
            member.info.name.eq_ignore_ascii_case(node)
                || peer_address.is_ok_and(|address| Some(address.ip()) == node_ip)
        });
        runs_member && members.len() < MIN_REDUNDANT_MEMBERS
    }

    async fn list(
        &self,
        location: &str,
        credentials: &BTreeMap<String, String>,
    ) -> anyhow::Result<Vec<String>> {
        rkube_admin::backup::volumes::list(location, credentials).await
    }
}

pub fn cluster(server: &Arc<ApiServer>, client: kube::Client) -> Cluster {
    Cluster::new(client, Arc::new(ThisMember(server.clone())))
}

/// Publishes a member's settings of volume backups, but only while the cluster may write to their location. Cancels
/// `published` once the first decision is stored.
pub async fn publish_settings(
    cluster: Cluster,
    client: kube::Client,
    member: String,
    intent: Intent,
    ownership: Option<Arc<Ownership>>,
    published: CancellationToken,
) {
    let Some(ownership) = ownership else {
        rkube_storage::publish(&cluster, &member, &Intent::Disabled).await;
        return published.cancel();
    };
    let mut verdicts = ownership.follow(&client).await;
    loop {
        let permitted = intent.at_location(*verdicts.borrow_and_update());
        let unconfirmed = rkube_storage::publish(&cluster, &member, &permitted).await;
        published.cancel();
        let confirmation = async {
            if let Some(settings) = &unconfirmed {
                rkube_storage::confirm(&cluster, settings).await;
            }
            std::future::pending::<!>().await
        };
        tokio::select! {
            change = verdicts.changed() => if change.is_err() {
                return;
            },
            never = confirmation => never,
        }
    }
}

/// What a member's flags request for the backups of volumes.
pub fn intent(args: &BackupSchedule, member: &str) -> anyhow::Result<Intent> {
    Ok(match rkube_admin::backup::volumes::settings(args, member)? {
        Some(settings) if args.backup_volumes.is_some() => Intent::Enabled(settings),
        Some(settings) => Intent::Default(settings),
        None => Intent::Disabled,
    })
}

/// The requests that the server has authorized, except those whose client has already disconnected.
pub fn sessions(server: &ApiServer) -> impl Stream<Item = Session> + use<> {
    let mut authorized = server.volume_sessions();
    futures::stream::poll_fn(move |context| authorized.poll_recv(context))
        .map(upgrade)
        .buffer_unordered(MAX_PENDING_UPGRADES)
        .filter_map(std::future::ready)
}

async fn upgrade(session: VolumeSession) -> Option<Session> {
    let VolumeSession { request, user, is_administrator, connection } = session;
    let link = link::open(TokioIo::new(connection.await.ok()?));
    Some(Session { request, user, is_administrator, link })
}
