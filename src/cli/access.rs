//! The flags of `rkube server` for authentication, audit logging and request limits.

use clap::builder::RangedU64ValueParser as Ranged;
use clap::{ArgGroup, Args};
use rkube_api::duration::parse_flag;
use rkube_apiserver::{ApiServerConfig, AuditConfig, Limits, Rotation, TokenWebhookConfig};
use std::path::PathBuf;
use std::time::Duration;

const AUTHENTICATION: &str = "Authentication";
const AUDIT: &str = "Audit";
const LIMITS: &str = "Request limits";

/// Flags have kube-apiserver's names where it has an equivalent.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("audit_backend").multiple(true).requires("audit_policy_file")))]
pub struct AccessArgs {
    /// AuthenticationConfiguration file that lists the trusted OpenID Connect issuers
    #[arg(long, env = "RKUBE_AUTHENTICATION_CONFIG", value_name = "FILE", help_heading = AUTHENTICATION)]
    authentication_config: Option<PathBuf>,
    /// Kubeconfig file of a webhook that authenticates unknown bearer tokens
    #[arg(long, env = "RKUBE_AUTHENTICATION_TOKEN_WEBHOOK_CONFIG_FILE", value_name = "FILE")]
    #[arg(help_heading = AUTHENTICATION)]
    authentication_token_webhook_config_file: Option<PathBuf>,
    /// API version of the TokenReviews that are sent to the token webhook
    #[arg(long, env = "RKUBE_AUTHENTICATION_TOKEN_WEBHOOK_VERSION", value_name = "VERSION")]
    #[arg(help_heading = AUTHENTICATION, default_value = "v1beta1", value_parser = ["v1", "v1beta1"])]
    authentication_token_webhook_version: String,
    /// Time for which responses of the token webhook are cached, such as 30s or 2m
    #[arg(long, env = "RKUBE_AUTHENTICATION_TOKEN_WEBHOOK_CACHE_TTL", value_name = "DURATION")]
    #[arg(help_heading = AUTHENTICATION, default_value = "2m", value_parser = parse_flag)]
    authentication_token_webhook_cache_ttl: Duration,
    /// Audit policy file (audit.k8s.io/v1 Policy). Requires --audit-log-path or
    /// --audit-webhook-config-file
    #[arg(long, env = "RKUBE_AUDIT_POLICY_FILE", value_name = "FILE")]
    #[arg(help_heading = AUDIT, requires = "audit_backend")]
    audit_policy_file: Option<PathBuf>,
    /// Audit log file, or - for standard output
    #[arg(long, env = "RKUBE_AUDIT_LOG_PATH", value_name = "FILE")]
    #[arg(help_heading = AUDIT, group = "audit_backend")]
    audit_log_path: Option<PathBuf>,
    /// Size in MiB at which the audit log is rotated; 0 disables rotation
    #[arg(long, env = "RKUBE_AUDIT_LOG_MAXSIZE", value_name = "MIB")]
    #[arg(help_heading = AUDIT, default_value_t = 100)]
    audit_log_maxsize: u32,
    /// Number of rotated audit log files to keep; 0 keeps all
    #[arg(long, env = "RKUBE_AUDIT_LOG_MAXBACKUP", value_name = "N")]
    #[arg(help_heading = AUDIT, default_value_t = 10)]
    audit_log_maxbackup: usize,
    /// Number of days to keep rotated audit log files; 0 means no age limit
    #[arg(long, env = "RKUBE_AUDIT_LOG_MAXAGE", value_name = "DAYS")]
    #[arg(help_heading = AUDIT, default_value_t = 30)]
    audit_log_maxage: u32,
    /// Kubeconfig file of a webhook that receives audit events
    #[arg(long, env = "RKUBE_AUDIT_WEBHOOK_CONFIG_FILE", value_name = "FILE")]
    #[arg(help_heading = AUDIT, group = "audit_backend")]
    audit_webhook_config_file: Option<PathBuf>,
    /// Maximum number of concurrent requests, reads and writes combined; one user gets at most half
    #[arg(long, env = "RKUBE_MAX_REQUESTS_INFLIGHT", value_name = "N")]
    #[arg(help_heading = LIMITS, default_value_t = Limits::DEFAULT.requests_in_flight)]
    #[arg(value_parser = Ranged::<usize>::from(1..=1_000_000))]
    max_requests_inflight: usize,
    /// Maximum number of running and queued requests per user; further requests are rejected with
    /// status 429
    #[arg(long, env = "RKUBE_MAX_REQUESTS_PER_USER", value_name = "N")]
    #[arg(help_heading = LIMITS, default_value_t = Limits::DEFAULT.requests_per_user)]
    #[arg(value_parser = Ranged::<usize>::from(1..=1_000_000))]
    max_requests_per_user: usize,
    /// Maximum size of a request body in bytes, from 64 KiB to 8 MiB
    #[arg(long, env = "RKUBE_MAX_REQUEST_BODY_BYTES", value_name = "BYTES")]
    #[arg(help_heading = LIMITS, default_value_t = Limits::DEFAULT.body_bytes)]
    #[arg(value_parser = Ranged::<usize>::from(64 << 10..=8 << 20))]
    max_request_body_bytes: usize,
    /// Maximum number of concurrent requests and watches on one HTTP/2 connection
    #[arg(long, env = "RKUBE_HTTP2_MAX_STREAMS_PER_CONNECTION", value_name = "N")]
    #[arg(help_heading = LIMITS, default_value_t = Limits::DEFAULT.streams)]
    #[arg(value_parser = Ranged::<u32>::from(1..=1_000_000))]
    http2_max_streams_per_connection: u32,
}

impl AccessArgs {
    /// Copies the flags into the API server's configuration.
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
