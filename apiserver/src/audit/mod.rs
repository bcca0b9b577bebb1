//! Audit logging in the `audit.k8s.io/v1` format.
//!
//! The [`policy`] sets the audit level of a request. An [`AuditedRequest`] collects the data and emits an event at
//! each stage, and the [`backends`] deliver events to a file and a webhook. Without a policy, auditing is disabled.

mod backends;
mod backlog;
mod bodies;
mod log_file;
mod notes;
mod policy;
mod record;

pub use notes::AuditContext;
pub use record::AuditedRequest;

use crate::config::access::AuditConfig;
use crate::config::file::{self, SettingsError};
use crate::http::body::RequestBody;
use crate::http::request_info::RequestInfo;
use crate::identity::Identity;
use crate::monitoring::diagnostics::Diagnostics;
use crate::outbound::webhook_client::WebhookClient;
use crate::outbound::webhook_file;
use backends::Backends;
use http::Request;
use log_file::LogFile;
use policy::Policy;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

/// The audit policy and backends of one server.
pub struct Audit {
    policy: Policy,
    backends: Arc<Backends>,
}

impl Audit {
    /// Reads the settings and opens the log.
    pub fn open(config: &AuditConfig) -> Result<Self, SettingsError> {
        let policy = file::read("audit policy", &config.policy_file, Policy::parse)?;
        let webhook =
            |path: &Path| file::read("audit webhook", path, |text| webhook_file::parse(text, path));
        let log = |path: &Path| {
            let opened = LogFile::open(path, config.rotation);
            opened.map_err(|e| SettingsError {
                what: "audit log",
                path: path.into(),
                why: e.to_string(),
            })
        };
        let webhook = config.webhook_file.as_deref().map(webhook).transpose()?;
        let log = config.log_path.as_deref().map(log).transpose()?;
        Ok(Audit { policy, backends: Arc::new(Backends::new(log, webhook)) })
    }

    /// Starts the record of a request, if the policy audits it. Waits while the log's backlog is full, so that a
    /// request cannot be hidden in a flood of others.
    pub async fn begin(
        &self,
        (id, received): (&str, Instant),
        user: &Identity,
        info: &RequestInfo,
        request: &mut Request<RequestBody>,
    ) -> Option<Box<AuditedRequest>> {
        let treatment = self.policy.evaluate(user, info)?;
        self.backends.wait_for_capacity().await;
        let event = record::first_event(id, received, user, info, request);
        Some(Box::new(AuditedRequest::begin(
            Arc::clone(&self.backends),
            treatment,
            event,
            info,
            request,
        )))
    }

    /// Delivers events until [`Audit::close`] is called, and then flushes the remaining ones.
    pub async fn deliver(&self, client: &WebhookClient, diagnostics: &Diagnostics) {
        diagnostics.add_metrics(self.backends.metrics());
        diagnostics.tasks().finish("audit", || self.backends.deliver(client)).await;
    }

    /// Signals that the last request has completed.
    pub fn close(&self) {
        self.backends.close();
    }
}
