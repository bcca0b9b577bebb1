//! The shared state of an API server: configuration, keys, the store and the served kinds. The behaviour lives in the
//! modules that depend on it.

use crate::admission::Chain;
use crate::audit::Audit;
use crate::authn::bearer::Authenticator;
use crate::authz::Authorizer;
use crate::config::ApiServerConfig;
use crate::crd::served::Served;
use crate::fairness::Fairness;
use crate::fairness::heartbeats::Heartbeats;
use crate::fairness::turns::Turns;
use crate::http::body::{Body, RequestBody};
use crate::http::plan_path::PlanPath;
use crate::http::query::Query;
use crate::http::request_info::RequestInfo;
use crate::identity::Identity;
use crate::keyring::Keyring;
use crate::monitoring::denials::Denials;
use crate::monitoring::diagnostics::Diagnostics;
use crate::monitoring::health::CaughtUp;
use crate::monitoring::metrics::Metrics;
use crate::monitoring::status_failures::StatusFailures;
use crate::openapi::OpenApi;
use crate::outbound::aggregated::Aggregation;
use crate::outbound::dial::Dialer;
use crate::outbound::kubelets::Kubelets;
use crate::outbound::peers::PeerStatuses;
use crate::outbound::webhook_client::WebhookClient;
use crate::pki::Pki;
use crate::sandbox::Sandbox;
use crate::storage::Storage;
use crate::storage::contact::Contact;
use crate::storage::retention::Retention;
use crate::storage::settings::Settings;
use crate::usage::Usages;
use futures::future::BoxFuture;
use http::{Request, Response};
use rkube_api::ApiError;
use rkube_api::registry::{Kind, Registry};
use rkube_api::schema::Schema;
use std::sync::{Arc, OnceLock};
use tokio_util::sync::CancellationToken;

/// The API server state that all requests share.
pub struct Core {
    pub config: Arc<ApiServerConfig>,
    /// The keys and certificates.
    pub keys: Keyring,
    /// The cluster-wide settings that all members follow.
    pub settings: Settings,
    /// The client for kubelets.
    pub kubelets: Kubelets,
    /// The resource usage of nodes.
    pub usages: Usages,
    /// Connects to the endpoints of Services.
    pub dialer: Dialer,
    pub authorizer: Authorizer,
    pub storage: Storage,
    /// Limits how far back the store's revisions may be read.
    pub retention: Retention,
    /// The built-in kinds.
    pub registry: &'static Registry,
    /// The schemas of the built-in types.
    pub schema: &'static Schema,
    /// The admission chain.
    pub admission: Chain,
    /// The state of API aggregation.
    pub aggregation: Aggregation,
    /// Connections to webhooks.
    pub webhooks: Arc<WebhookClient>,
    /// The audit log, if auditing is enabled.
    pub audit: Option<Audit>,
    /// Flow control between users.
    pub fairness: Fairness,
    /// The slots for queries of the history.
    pub history_turns: Arc<Turns>,
    /// Batches lease renewals.
    pub heartbeats: Heartbeats,
    /// Authenticates bearer tokens.
    pub authenticator: Authenticator,
    pub metrics: Metrics,
    /// The health and metrics of other components in this process.
    pub diagnostics: Diagnostics,
    /// The requests that were denied to pods and are yet to be recorded.
    pub denials: Denials,
    pub status_failures: StatusFailures,
    /// Cancelled when watches must end.
    pub stopping: CancellationToken,
    /// The served kinds, including custom ones, and their discovery documents.
    pub served: Arc<Served>,
    /// The OpenAPI documents.
    pub openapi: OpenApi,
    /// Whether this member is in contact with a leader.
    pub contact: Contact,
    /// Whether this member has caught up with the cluster since it started.
    pub caught_up: CaughtUp,
    /// Queries the status of other members. Set once the peer transport is running.
    pub peers: OnceLock<Arc<dyn PeerStatuses>>,
    /// Set if plans are enabled.
    pub plans: OnceLock<Box<dyn PlanRoutes>>,
    /// Set if this process executes operations on volumes.
    pub volume_sessions: OnceLock<tokio::sync::mpsc::Sender<VolumeSession>>,
}

/// An authorized request for an operation on volumes.
pub struct VolumeSession {
    pub request: rkube_wire::volumes::Request,
    pub user: String,
    /// Whether the user may read the backups of deleted claims.
    pub is_administrator: bool,
    pub connection: hyper::upgrade::OnUpgrade,
}

/// Handles the requests of plans. It is a trait because each plan contains a [`Core`] of its own.
pub trait PlanRoutes: Send + Sync {
    /// Handles the request of an authenticated user.
    fn handle<'a>(
        &'a self,
        api: &'a Core,
        user: &'a Identity,
        request: PlanRequest,
    ) -> BoxFuture<'a, Result<Response<Body>, ApiError>>;
}

/// A request under `/rkube/v1/plans`.
pub struct PlanRequest {
    pub path: PlanPath,
    /// For a request to the copy, the parsed path without the plan's prefix.
    pub info: RequestInfo,
    pub query: Query,
    pub request: Request<RequestBody>,
}

impl Core {
    /// The plan whose copy this is, or `None` for the real server.
    pub fn sandbox(&self) -> Option<&Sandbox> {
        self.webhooks.sandbox()
    }

    /// The current CAs and certificates.
    pub fn pki(&self) -> Arc<Pki> {
        Arc::clone(&self.keys.now().pki)
    }

    /// Looks up a built-in kind by group, version and plural.
    ///
    /// # Errors
    /// 404 if there is no such kind.
    pub fn kind(
        &self,
        (group, version, plural): (&str, &str, &str),
    ) -> Result<&'static Arc<Kind>, ApiError> {
        self.registry.resource(group, version, plural).ok_or_else(ApiError::no_route)
    }
}
