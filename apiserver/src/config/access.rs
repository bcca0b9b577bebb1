//! The settings for authentication, audit logging and request limits.

use crate::http::body::MAX_REQUEST_BYTES;
use std::path::PathBuf;
use std::time::Duration;

/// The external authenticators.
#[derive(Clone, Debug, Default)]
pub struct UsersConfig {
    /// An `AuthenticationConfiguration` of `apiserver.config.k8s.io`.
    pub authentication_file: Option<PathBuf>,
    /// The webhook that reviews all other tokens.
    pub token_webhook: Option<TokenWebhookConfig>,
}

/// The settings of the token webhook.
#[derive(Clone, Debug)]
pub struct TokenWebhookConfig {
    /// A kubeconfig that specifies the webhook's endpoint.
    pub file: PathBuf,
    /// The TokenReview version: `v1` or `v1beta1`.
    pub version: String,
    /// How long a response is cached.
    pub cache_ttl: Duration,
}

/// The audit policy and backends.
#[derive(Clone, Debug)]
pub struct AuditConfig {
    /// A `Policy` of `audit.k8s.io/v1`.
    pub policy_file: PathBuf,
    /// The path of the audit log; `-` means standard output.
    pub log_path: Option<PathBuf>,
    pub rotation: Rotation,
    /// A kubeconfig that specifies the audit webhook.
    pub webhook_file: Option<PathBuf>,
}

/// The rotation limits of a log; 0 means no limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rotation {
    /// The maximum size of one file.
    pub max_bytes: u64,
    /// The maximum number of rotated files.
    pub max_backups: usize,
    /// The maximum age of rotated files.
    pub max_days: u32,
}

/// The request limits of one server.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum size of a request body.
    pub body_bytes: usize,
    /// The maximum number of requests that execute concurrently.
    pub requests_in_flight: usize,
    /// The maximum number of executing and queued requests of one user.
    pub requests_per_user: usize,
    /// The maximum number of concurrent streams on an HTTP/2 connection.
    pub streams: u32,
}

impl Limits {
    /// The default limits. Upstream's separate in-flight limits (400 reads, 200 writes) are a single limit here.
    pub const DEFAULT: Self = Limits {
        body_bytes: MAX_REQUEST_BYTES,
        requests_in_flight: 600,
        requests_per_user: 2000,
        streams: 250,
    };
}
