//! The Kubernetes API server: discovery, REST, watch, authentication, authorization and admission.
//!
//! A request goes through authenticate → parse → authorize → decode → default → admit → validate → propose. Responses
//! reuse the store's bytes wherever possible. The server has no separate state: everything is in the store, in the PKI
//! files or in metrics.

mod address_range;
mod admission;
mod aggregation;
mod audit;
mod authn;
pub mod authz;
mod certificates;
pub mod config;
mod context;
mod core;
mod crd;
mod discovery;
mod fairness;
pub mod fuzzing;
mod history;
pub mod http;
pub mod identity;
mod ids;
mod join;
mod keyring;
mod leader;
pub mod membership;
mod monitoring;
mod object;
mod openapi;
pub mod outbound;
pub mod pki;
pub mod plans;
mod proxy;
mod rest;
mod sandbox;
mod server;
mod service_account;
mod start_error;
mod storage;
mod usage;

pub use config::ApiServerConfig;
pub use config::access::{AuditConfig, Limits, Rotation, TokenWebhookConfig, UsersConfig};
pub use context::LEADER_TERM;
pub use core::VolumeSession;
pub use identity::Identity;
pub use ids::HexId;
pub use monitoring::diagnostics::Diagnostics;
pub use outbound::front_proxy::{
    CA_SECRET_NAME as FRONT_PROXY_CA, NAMESPACE as FRONT_PROXY_NAMESPACE,
};
pub use outbound::kubelets::Kubelets;
pub use outbound::peers::{PeerStatus, PeerStatuses};
pub use server::ApiServer;
pub use server::local::LocalService;
pub use start_error::StartError;
pub use storage::settings;
