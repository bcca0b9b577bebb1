//! The flags of `rkube server` that say who gets at the API, how much of it, and what is written down.

use clap::builder::RangedU64ValueParser as Ranged;
use clap::{ArgGroup, Args};
use rkube_api::duration::parse_flag;
use rkube_apiserver::{ApiServerConfig, AuditConfig, Limits, Rotation, TokenWebhookConfig};
use std::path::PathBuf;
use std::time::Duration;

const USERS: &str = "Users";
const AUDIT: &str = "Audit";
const LIMITS: &str = "Limits";

/// Users, audit and limits, under kube-apiserver's names where it has them.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("audit_outlet").multiple(true).requires("audit_policy_file")))]
pub struct AccessArgs {
    /// Issuers of OpenID Connect whose users are believed: an AuthenticationConfiguration
    #[arg(long, env = "RKUBE_AUTHENTICATION_CONFIG", value_name = "FILE", help_heading = USERS)]
    authentication_config: Option<PathBuf>,
    /// A kubeconfig that names a webhook which is asked about unknown bearer tokens
    #[arg(long, env = "RKUBE_AUTHENTICATION_TOKEN_WEBHOOK_CONFIG_FILE", value_name = "FILE")]
    #[arg(help_heading = USERS)]
    authentication_token_webhook_config_file: Option<PathBuf>,
    /// The version of the TokenReviews that it is sent
    #[arg(long, env = "RKUBE_AUTHENTICATION_TOKEN_WEBHOOK_VERSION", value_name = "VERSION")]
    #[arg(help_heading = USERS, default_value = "v1beta1", value_parser = ["v1", "v1beta1"])]
    authentication_token_webhook_version: String,
    /// How long its answers are remembered
    #[arg(long, env = "RKUBE_AUTHENTICATION_TOKEN_WEBHOOK_CACHE_TTL", value_name = "DURATION")]
    #[arg(help_heading = USERS, default_value = "2m", value_parser = parse_flag)]
    authentication_token_webhook_cache_ttl: Duration,
    /// What is audited: a Policy of audit.k8s.io/v1
    #[arg(long, env = "RKUBE_AUDIT_POLICY_FILE", value_name = "FILE")]
    #[arg(help_heading = AUDIT, requires = "audit_outlet")]
    audit_policy_file: Option<PathBuf>,
    /// Where audit events are written; - is standard output
    #[arg(long, env = "RKUBE_AUDIT_LOG_PATH", value_name = "FILE")]
    #[arg(help_heading = AUDIT, group = "audit_outlet")]
    audit_log_path: Option<PathBuf>,
    /// The size at which the audit log begins a new file; 0 for never
    #[arg(long, env = "RKUBE_AUDIT_LOG_MAXSIZE", value_name = "MIB")]
    #[arg(help_heading = AUDIT, default_value_t = 100)]
    audit_log_maxsize: u32,
    /// How many full files are kept; 0 for all
    #[arg(long, env = "RKUBE_AUDIT_LOG_MAXBACKUP", value_name = "N")]
    #[arg(help_heading = AUDIT, default_value_t = 10)]
    audit_log_maxbackup: usize,
    /// How long full files are kept; 0 for ever
    #[arg(long, env = "RKUBE_AUDIT_LOG_MAXAGE", value_name = "DAYS")]
    #[arg(help_heading = AUDIT, default_value_t = 30)]
    audit_log_maxage: u32,
    /// A kubeconfig that names a webhook for audit events
    #[arg(long, env = "RKUBE_AUDIT_WEBHOOK_CONFIG_FILE", value_name = "FILE")]
    #[arg(help_heading = AUDIT, group = "audit_outlet")]
    audit_webhook_config_file: Option<PathBuf>,
    /// Requests that are worked on at a time, reads and writes together; one user gets half at most
    #[arg(long, env = "RKUBE_MAX_REQUESTS_INFLIGHT", value_name = "N")]
    #[arg(help_heading = LIMITS, default_value_t = Limits::DEFAULT.requests_in_flight)]
    #[arg(value_parser = Ranged::<usize>::from(1..=1_000_000))]
    max_requests_inflight: usize,
    /// Requests that one user may have here, those that wait included; more get 429
    #[arg(long, env = "RKUBE_MAX_REQUESTS_PER_USER", value_name = "N")]
    #[arg(help_heading = LIMITS, default_value_t = Limits::DEFAULT.requests_per_user)]
    #[arg(value_parser = Ranged::<usize>::from(1..=1_000_000))]
    max_requests_per_user: usize,
    /// The largest body of a request
    #[arg(long, env = "RKUBE_MAX_REQUEST_BODY_BYTES", value_name = "BYTES")]
    #[arg(help_heading = LIMITS, default_value_t = Limits::DEFAULT.body_bytes)]
    #[arg(value_parser = Ranged::<usize>::from(64 << 10..=8 << 20))]
    max_request_body_bytes: usize,
    /// Requests and watches at a time on one connection of HTTP/2
    #[arg(long, env = "RKUBE_HTTP2_MAX_STREAMS_PER_CONNECTION", value_name = "N")]
    #[arg(help_heading = LIMITS, default_value_t = Limits::DEFAULT.streams)]
    #[arg(value_parser = Ranged::<u32>::from(1..=1_000_000))]
    http2_max_streams_per_connection: u32,
}

impl AccessArgs {
    /// Puts them into the server's settings.
    pub fn apply(&self, config: &mut ApiServerConfig) {
        config.users.authentication_file = self.authentication_config.clone();
        let webhook = self.authentication_token_webhook_config_file.clone();
        config.users.token_webhook = webhook.map(|file| TokenWebhookConfig {
            file,
            version: self.authentication_token_webhook_version.clone(),
            cache_ttl: self.authentication_token_webhook_cache_ttl,
        });
        config.limits = Limits {
            body_bytes: self.max_request_body_bytes,
            requests_in_flight: self.max_requests_inflight,
            requests_per_user: self.max_requests_per_user,
            streams: self.http2_max_streams_per_connection,
        };
        config.audit = self.audit_policy_file.clone().map(|policy_file| AuditConfig {
            policy_file,
            log_path: self.audit_log_path.clone(),
            rotation: Rotation {
                max_bytes: u64::from(self.audit_log_maxsize) << 20,
                max_backups: self.audit_log_maxbackup,
                max_days: self.audit_log_maxage,
            },
            webhook_file: self.audit_webhook_config_file.clone(),
        });
    }
}
