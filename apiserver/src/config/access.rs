//! The settings for users, audit and limits.

use crate::http::body::MAX_REQUEST_BYTES;
use std::path::PathBuf;
use std::time::Duration;

/// Who vouches for users.
#[derive(Clone, Debug, Default)]
pub struct UsersConfig {
    /// An `AuthenticationConfiguration` of `apiserver.config.k8s.io`.
    pub authentication_file: Option<PathBuf>,
    /// Who is asked about all other tokens.
    pub token_webhook: Option<TokenWebhookConfig>,
}

/// How a token webhook is asked.
#[derive(Clone, Debug)]
pub struct TokenWebhookConfig {
    /// A kubeconfig that names it.
    pub file: PathBuf,
    /// Of `authentication.k8s.io`: `v1` or `v1beta1`.
    pub version: String,
    /// How long an answer is remembered.
    pub cache_ttl: Duration,
}

/// What is audited, and where to.
#[derive(Clone, Debug)]
pub struct AuditConfig {
    /// A `Policy` of `audit.k8s.io/v1`.
    pub policy_file: PathBuf,
    /// The log; `-` is standard output.
    pub log_path: Option<PathBuf>,
    /// How much of it is kept.
    pub rotation: Rotation,
    /// A kubeconfig that names a webhook for the events.
    pub webhook_file: Option<PathBuf>,
}

/// How much of a log is kept; 0 sets no limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rotation {
    /// The size of one file.
    pub max_bytes: u64,
    /// The number of full files.
    pub max_backups: usize,
    /// Their age.
    pub max_days: u32,
}

/// What requests may take of one server.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The size of a body.
    pub body_bytes: usize,
    /// Requests that are worked on at a time.
    pub requests_in_flight: usize,
    /// Requests of one user, whether they are worked on or wait.
    pub requests_per_user: usize,
    /// Streams of one connection of HTTP/2.
    pub streams: u32,
}

impl Limits {
    /// Upstream's 400 reads and 200 writes in flight are one number here.
    pub const DEFAULT: Self = Limits {
        body_bytes: MAX_REQUEST_BYTES,
        requests_in_flight: 600,
        requests_per_user: 2000,
        streams: 250,
    };
}
