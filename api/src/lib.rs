//! Kubernetes objects, without any I/O.
//!
//! A kind is declared, not coded: its types are in one table ([`schema`]), and its names, columns and rules in one
//! [`registry`] entry. Decoding, defaulting, validation, patches, tables, OpenAPI and protobuf are all derived from
//! those two. This crate uses no clock, randomness, async or files: callers pass in times and UIDs.

pub mod accounts;
pub mod affinity;
pub mod amounts;
pub mod authority;
pub mod cel;
pub mod claims;
pub mod cron;
pub mod csi;
pub mod discovery;
pub mod error;
pub mod extensions;
pub mod family;
pub mod gateway;
pub mod generation;
pub mod host_port;
pub mod ingress;
pub mod json_text;
pub mod jsonpath;
pub mod kinds;
pub mod meta;
pub mod object;
pub mod patch;
pub mod percent;
pub mod pod_security;
pub mod quota;
pub mod registry;
pub mod release;
pub mod schema;
pub mod selector;
mod shared_regex;
pub mod shell;
pub mod size;
pub mod sysctl;
pub mod terminal;
pub mod text;
pub mod tls_secret;
pub mod toleration;
pub mod typed;
pub mod uri;
pub mod version;
pub mod yaml;
pub mod yaml_text;

pub use error::{ApiError, Cause, FieldError, Reason};
pub use meta::{GroupVersionKind, GroupVersionResource};
pub use rkube_primitives::{duration, hex, json_scan, quantity, regexp};
