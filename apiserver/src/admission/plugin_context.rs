//! The parts of the server that admission plugins may use.

use crate::authz::Authorizer;
use crate::config::ApiServerConfig;
use crate::crd::served::Served;
use crate::outbound::webhook_client::WebhookClient;
use crate::sandbox::Sandbox;
use crate::storage::Storage;
use std::sync::Arc;

pub struct PluginContext {
    pub config: Arc<ApiServerConfig>,
    pub storage: Storage,
    pub authorizer: Authorizer,
    /// The kinds that are served, with those of CustomResourceDefinitions.
    pub served: Arc<Served>,
    /// Calls admission and conversion webhooks.
    pub webhooks: Arc<WebhookClient>,
}

impl PluginContext {
    /// The plan whose copy is being written, if any.
    pub fn sandbox(&self) -> Option<&Sandbox> {
        self.webhooks.sandbox()
    }
}
