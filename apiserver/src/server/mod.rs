//! The lifecycle of the API server: start, serve and shut down.
//!
//! The states are starting (the store and the PKI are open, and the bootstrap objects are being created), ready,
//! stopping (not ready, watches end, in-flight requests finish) and stopped.

mod authority;
mod background;
#[cfg(test)]
mod cluster_tests;
mod connection;
#[cfg(test)]
mod diagnostics_tests;
mod events;
pub(crate) mod filters;
mod history;
mod issuer_discovery;
pub mod local;
mod request_log;
pub(crate) mod routes;
mod sandboxed;
mod tenancy;
mod usage;
mod volumes;

use crate::admission::{self, Chain, PluginContext};
use crate::audit::Audit;
use crate::authn::bearer::Authenticator;
use crate::authn::users::Users;
use crate::authz::Authorizer;
use crate::config::ApiServerConfig;
use crate::core::Core;
use crate::crd::served::Served;
use crate::fairness::Fairness;
use crate::fairness::heartbeats::Heartbeats;
use crate::fairness::turns::Turns;
use crate::identity::Identity;
use crate::ids::HexId;
use crate::join::{self, NewToken};
use crate::keyring::Keyring;
use crate::membership::{requests, snapshot, store_setup};
use crate::monitoring::denials::Denials;
use crate::monitoring::diagnostics::Diagnostics;
use crate::monitoring::health::CaughtUp;
use crate::monitoring::metrics::Metrics;
use crate::openapi::OpenApi;
use crate::outbound::aggregated::Aggregation;
use crate::outbound::dial::Dialer;
use crate::outbound::kubelets::Kubelets;
use crate::outbound::peers::PeerStatuses;
use crate::outbound::webhook_client::WebhookClient;
use crate::pki::Pki;
use crate::pki::member_file::MemberFile;
use crate::start_error::StartError;
use crate::storage::Storage;
use crate::storage::contact::Contact;
use crate::storage::retention::Retention;
use crate::storage::settings::Settings;
use crate::usage::Usages;
use crate::{LocalService, leader};
use futures::FutureExt;
use futures::future::BoxFuture;
use rkube_api::ApiError;
use rkube_api::authority::Authority;
use rkube_api::family::{Dual, Family};
use rkube_process::listener::{ConnectionLimits, LimitedListener};
use rkube_store::Store;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// An API server and the store behind it.
pub struct ApiServer {
    pub(crate) core: Arc<Core>,
    /// The current Raft term while this member is the leader, otherwise `None`.
    terms: watch::Receiver<Option<u64>>,
    /// The background tasks.
    pub(crate) tasks: TaskTracker,
}

/// The parts of a [`Core`] in which the real server and the copy of a plan differ.
pub(crate) struct Parts {
    pub config: Arc<ApiServerConfig>,
    pub storage: Storage,
    pub retention: Retention,
    pub served: Arc<Served>,
    pub keys: Keyring,
    pub users: Users,
    pub audit: Option<Audit>,
    pub kubelets: Kubelets,
    pub dialer: Dialer,
    pub webhooks: Arc<WebhookClient>,
    pub stopping: CancellationToken,
}

/// The large futures are boxed, because otherwise every crate that awaits one would compile it again.
impl ApiServer {
    /// Opens the store and the PKI. A member that leads at once creates the bootstrap objects. Any other starts without
    /// a leader and reports through `/readyz` when it has caught up. [`ApiServer::local`] works from here on, and
    /// [`ApiServer::serve`] serves the network.
    pub fn start(config: ApiServerConfig) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        Self::open(config).boxed()
    }

    /// Validates the authentication and audit configuration as a start would.
    pub fn check_access(config: &ApiServerConfig) -> Result<(), StartError> {
        Users::open(&config.users)?;
        config.audit.as_ref().map(Audit::open).transpose()?;
        Ok(())
    }

    async fn open(config: ApiServerConfig) -> Result<Arc<Self>, StartError> {
        let users = Users::open(&config.users)?;
        let audit = config.audit.as_ref().map(Audit::open).transpose()?;
        // Take the store's lock first, so that a second server cannot touch the first one's files.
        let settings = store_setup::settings(&config)?;
        let storage = Storage::open(settings).await.map_err(StartError::Store)?;
        snapshot::remove_leftovers(&config);
        let keys = Keyring::open(&config)?;
        let registry = rkube_api::registry::builtin();
        let address = crate::pki::authority(config.advertise_address, config.secure_port);
        let leadership = storage.leadership();
        let kubelets = Kubelets::new(storage.clone(), keys.clone());
        let dialer = Dialer::new(storage.clone(), kubelets.clone(), &config.cluster_domain);
        let core = Arc::new(Self::assemble(Parts {
            retention: Retention::open(&config.store_dir(), config.watch_history),
            served: Arc::new(Served::new(registry, address)),
            webhooks: Arc::new(WebhookClient::new(dialer.clone())),
            stopping: CancellationToken::new(),
            config: Arc::new(config),
            storage,
            keys,
            users,
            audit,
            kubelets,
            dialer,
        }));
        core.diagnostics.add_metrics(core.fairness.metrics());
        core.diagnostics
            .add_metrics(crate::storage::metrics::registry(core.storage.store().clone()));
        let leads = leader::term_of(&leadership.borrow());
        if let Some(term) = leads {
            // This is most likely the only member, so no other would create them.
            leader::bootstrap::create_bootstrap_objects(&core, term)
                .await
                .map_err(StartError::Bootstrap)?;
            core.caught_up.catch_up(&core.storage, &core.retention).await;
        }
        let (term_sender, terms) = watch::channel(None);
        let tasks = TaskTracker::new();
        background::spawn(&core, &tasks, leadership, (term_sender, terms.clone()));
        Ok(Arc::new(ApiServer { core, terms, tasks }))
    }

    /// Builds the shared state of a server. It starts no task and opens no file.
    pub(crate) fn assemble(parts: Parts) -> Core {
        let Parts { config, storage, retention, served, keys, users, audit, .. } = parts;
        let Parts { kubelets, dialer, webhooks, stopping, .. } = parts;
        let authorizer = Authorizer::new(storage.clone());
        let authenticator = Authenticator {
            keys: keys.clone(),
            storage: storage.clone(),
            users,
            webhooks: Arc::clone(&webhooks),
        };
        let plugin_context = PluginContext {
            config: Arc::clone(&config),
            storage: storage.clone(),
            authorizer: authorizer.clone(),
            served: Arc::clone(&served),
            webhooks: Arc::clone(&webhooks),
        };
        Core {
            authorizer,
            settings: Settings::of(&storage.view()),
            storage,
            retention,
            usages: Usages::new(kubelets.clone()),
            kubelets,
            registry: rkube_api::registry::builtin(),
            schema: rkube_api::schema::builtin(),
            admission: Chain::new(admission::plugins(), plugin_context),
            aggregation: Aggregation::default(),
            webhooks,
            dialer,
            audit,
            fairness: Fairness::new(&config),
            history_turns: Arc::new(Turns::new(rkube_store::MAX_JOURNAL_QUERIES - 1)),
            heartbeats: Heartbeats::default(),
            authenticator,
            metrics: Metrics::new(),
            diagnostics: Diagnostics::default(),
            denials: Denials::default(),
            status_failures: Default::default(),
            stopping,
            served,
            openapi: OpenApi::new(),
            contact: Contact::default(),
            caught_up: CaughtUp::default(),
            peers: OnceLock::new(),
            plans: OnceLock::new(),
            volume_sessions: OnceLock::new(),
            keys,
            config,
        }
    }

    /// The current term while this member leads, and `None` otherwise. Leader scopes wait on it.
    pub fn terms(&self) -> watch::Receiver<Option<u64>> {
        self.terms.clone()
    }

    /// Whether this member has lost contact with the leader.
    pub fn leader_lost(&self) -> watch::Receiver<bool> {
        self.core.contact.subscribe()
    }

    /// Sets the client for the status of other members. Call it once.
    pub fn set_peer_statuses(&self, peers: Arc<dyn PeerStatuses>) {
        if self.core.peers.set(peers).is_err() {
            tracing::warn!("the peer status client is already set, ignoring the new one");
        }
    }

    pub fn config(&self) -> &ApiServerConfig {
        &self.core.config
    }

    /// The IP families that the cluster was created with, if this member knows them yet.
    pub fn families(&self) -> Option<Dual<Family>> {
        crate::leader::default_objects::families(&self.core.storage.view())
    }

    /// The PEM-encoded CA certificate.
    pub fn ca_pem(&self) -> String {
        self.pki().ca_pem().to_owned()
    }

    /// The keys and certificates of the cluster.
    pub fn pki(&self) -> Arc<Pki> {
        self.core.pki()
    }

    /// The signing operations that controllers need the cluster's keys for.
    pub fn authority(&self) -> Arc<dyn Authority> {
        Arc::clone(&self.core) as Arc<dyn Authority>
    }

    /// The registry for the metrics and health checks of other components in this process.
    pub fn diagnostics(&self) -> &Diagnostics {
        &self.core.diagnostics
    }

    /// Returns an in-process service whose requests are authenticated as `identity`.
    pub fn local(&self, identity: Identity) -> LocalService {
        LocalService::new(Arc::clone(&self.core), identity)
    }

    /// The client for kubelets.
    pub fn kubelets(&self) -> Kubelets {
        self.core.kubelets.clone()
    }

    /// Enables operations on volumes. Only the first caller receives the requests.
    pub fn volume_sessions(&self) -> tokio::sync::mpsc::Receiver<crate::core::VolumeSession> {
        let (sender, receiver) = tokio::sync::mpsc::channel(1);
        self.core.volume_sessions.get_or_init(|| sender);
        receiver
    }

    /// Whether the server is ready to serve requests.
    pub fn ready(&self) -> bool {
        self.core.caught_up.is_done() && !self.core.stopping.is_cancelled()
    }

    /// Binds a listener to the configured address.
    ///
    /// # Errors
    /// If the address is in use.
    pub async fn listen(&self) -> Result<TcpListener, StartError> {
        let address = SocketAddr::new(self.core.config.bind_address, self.core.config.secure_port);
        TcpListener::bind(address).await.map_err(|source| StartError::Listen { address, source })
    }

    /// Serves HTTPS until `shutdown`. Then stops accepting, ends watches, and waits up to the configured grace period
    /// for in-flight requests. The store stays open.
    pub fn serve(&self, listener: TcpListener, shutdown: CancellationToken) -> BoxFuture<'_, ()> {
        self.accept(listener, shutdown).boxed()
    }

    async fn accept(&self, listener: TcpListener, shutdown: CancellationToken) {
        let stop = shutdown.clone();
        let stopping = self.core.stopping.clone();
        let watcher = tokio::spawn(async move {
            stop.cancelled().await;
            stopping.cancel();
        });
        let limited = LimitedListener::new(
            listener,
            ConnectionLimits::share_of_descriptors(2, self.core.config.max_connections),
        );
        let connections = TaskTracker::new();
        let accept = || connection::accept(&self.core, &limited, &shutdown, &connections);
        self.core.diagnostics.tasks().finish("connections", accept).await;
        drop(limited);
        connections.close();
        let ended = connections.wait();
        if tokio::time::timeout(self.core.config.shutdown_grace, ended).await.is_err() {
            tracing::warn!(
                connections = connections.len(),
                "shutdown grace period expired, closing the remaining connections"
            );
        }
        watcher.abort();
    }

    /// Ends watches and background tasks and closes the store; everything acknowledged is on
    /// disk.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        self.close().boxed()
    }

    async fn close(&self) {
        self.core.stopping.cancel();
        self.core.audit.iter().for_each(Audit::close);
        self.tasks.close();
        if tokio::time::timeout(self.core.config.shutdown_grace, self.tasks.wait()).await.is_err() {
            tracing::warn!(
                tasks = self.tasks.len(),
                "background tasks did not stop within the shutdown grace period"
            );
        }
        self.core.storage.shutdown().await;
    }

    /// Creates a token with which any node can join, including the one in this process.
    pub async fn create_token(&self, ttl: Duration) -> Result<String, ApiError> {
        join::create_token(&self.core, &NewToken::trusted(ttl), None).await
    }

    /// The store, for the peer transport that carries its Raft messages.
    pub fn store(&self) -> &Store {
        self.core.storage.store()
    }

    /// Waits until the store stops with a fatal error, after which the process must exit. Never completes otherwise. If
    /// the member was removed, this is recorded in its data directory.
    pub async fn failed(&self) -> StartError {
        let error = self.core.storage.store().failed().await;
        if !requests::is_removal(&error) {
            return StartError::Store(Box::new(error));
        }
        let identity = self.core.storage.identity();
        if let Err(error) = MemberFile::mark_removed(&self.core.config.store_dir(), identity) {
            tracing::error!(%error, "failed to persist the removal of this member");
        }
        let id = HexId(identity.member_id);
        let dir = self.core.config.data_dir.clone();
        StartError::Removed { id, dir }
    }
}
