//! What an API server has: settings, keys, the store, the kinds that it serves. What is done with it
//! lies in the modules above.

use crate::admission::Chain;
use crate::audit::Audit;
use crate::authn::bearer::Authenticator;
use crate::authz::Authorizer;
use crate::config::ApiServerConfig;
use crate::crd::served::Served;
use crate::fairness::Fairness;
use crate::fairness::heartbeats::Heartbeats;
use crate::keyring::Keyring;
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
use crate::storage::Storage;
use crate::storage::contact::Contact;
use crate::storage::retention::Retention;
use crate::storage::settings::Settings;
use crate::usage::Usages;
use rkube_api::ApiError;
use rkube_api::registry::{Kind, Registry};
use rkube_api::schema::Schema;
use std::sync::{Arc, OnceLock};
use tokio_util::sync::CancellationToken;

/// An API server's data, which all requests share.
pub struct Core {
    /// The settings.
    pub config: Arc<ApiServerConfig>,
    /// The keys and certificates.
    pub keys: Keyring,
    /// What all members go by.
    pub settings: Settings,
    /// The way to kubelets.
    pub kubelets: Kubelets,
    /// What nodes use.
    pub usages: Usages,
    /// The way to what stands behind Services.
    pub dialer: Dialer,
    /// Decides what a user may do.
    pub authorizer: Authorizer,
    /// The store.
    pub storage: Storage,
    /// How far back its revisions may be read.
    pub retention: Retention,
    /// The kinds that are compiled in.
    pub registry: &'static Registry,
    /// The types.
    pub schema: &'static Schema,
    /// What every write goes through.
    pub admission: Chain,
    /// The servers behind this one.
    pub aggregation: Aggregation,
    /// Connections to webhooks.
    pub webhooks: Arc<WebhookClient>,
    /// The audit log, if there is one.
    pub audit: Option<Audit>,
    /// Whose requests are due.
    pub fairness: Fairness,
    /// Renewals of leases that wait for each other.
    pub heartbeats: Heartbeats,
    /// Authenticates bearer tokens.
    pub authenticator: Authenticator,
    /// What is counted.
    pub metrics: Metrics,
    /// Components of the same process.
    pub diagnostics: Diagnostics,
    /// Cancelled when watches must end.
    pub stopping: CancellationToken,
    /// What is served besides, and what tells of it.
    pub served: Arc<Served>,
    /// The OpenAPI documents.
    pub openapi: OpenApi,
    /// Whether this member hears of a leader.
    pub contact: Contact,
    /// Whether it has once known all that its cluster had.
    pub caught_up: CaughtUp,
    /// How other members are asked, once there is a way.
    pub peers: OnceLock<Arc<dyn PeerStatuses>>,
}

impl Core {
    /// The present CAs and certificates.
    pub fn pki(&self) -> Arc<Pki> {
        Arc::clone(&self.keys.now().pki)
    }

    /// A kind that is compiled in, by group, version and plural.
    ///
    /// # Errors
    /// 404 if there is none.
    pub fn kind(
        &self,
        (group, version, plural): (&str, &str, &str),
    ) -> Result<&'static Arc<Kind>, ApiError> {
        self.registry.resource(group, version, plural).ok_or_else(ApiError::no_route)
    }
}
