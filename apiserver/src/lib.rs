//! The HTTP face of the cluster: discovery, REST, watch, authentication, authorization, admission.
//!
//! A request goes authenticate → parse → authorize → decode → default → admit → validate →
//! propose. What comes out are the store's own bytes wherever they fit. The server keeps no state
//! of its own: what it knows stands in the store, in the files of the PKI, or is counted in
//! metrics.

mod access_config;
mod address_range;
mod admission;
mod aggregation;
mod any_certificate;
mod audit;
mod authenticate;
pub mod authn;
mod authority;
pub mod authz;
mod background;
pub mod body;
pub mod certificate_names;
mod certificates;
#[cfg(test)]
mod cluster_tests;
mod codec;
mod components;
pub mod config;
mod connection;
mod contact;
mod context;
mod conversion;
mod core;
mod diagnostics;
mod dial;
mod discovery;
mod fairness;
mod filters;
mod forward;
pub mod fuzzing;
mod graph;
mod gzip;
mod health;
mod heartbeats;
mod ids;
mod impersonate;
mod join;
mod join_token;
mod key_files;
mod keyring;
#[cfg(test)]
mod kinds_tests;
mod kubelets;
mod leader;
mod local;
pub mod member_file;
pub mod member_requests;
mod members;
mod metrics;
mod negotiate;
mod node_claims;
mod node_renewal;
mod object;
mod openapi;
mod peers;
pub mod pki;
mod pretty;
pub mod private_key;
mod proxy;
mod query;
mod rbac;
pub mod renewing;
mod request_info;
mod resource_metrics;
mod resource_proxy;
mod response;
mod rest;
mod review;
pub mod rotation;
mod routes;
mod served;
mod server;
mod service_account;
pub mod settings;
mod settings_file;
pub mod shared_keys;
mod snapshot;
pub mod snapshot_file;
mod socket;
mod start_error;
mod storage;
pub mod store_setup;
mod tls;
mod translation;
mod usage;
mod users;
mod versions;
pub mod webhook_client;
mod webhook_file;

pub use access_config::{AuditConfig, Limits, Rotation, TokenWebhookConfig, UsersConfig};
pub use aggregation::front_proxy::{NAMESPACE as FRONT_PROXY_NAMESPACE, SECRET as FRONT_PROXY_CA};
pub use authn::Identity;
pub use config::ApiServerConfig;
pub use context::LEADER_TERM;
pub use diagnostics::Diagnostics;
pub use ids::HexId;
pub use local::LocalService;
pub use peers::{PeerStatus, PeerStatuses};
pub use server::ApiServer;
pub use start_error::StartError;
