//! The client library of rkubectl's commands, Compose and the console.
//!
//! A [`context::Context`] holds the flags, the streams and the connection ([`client`]). [`resource`] and [`manifest`]
//! turn arguments and files into objects, and [`printers`] prints them. Objects stay `serde_json::Value` throughout, so
//! unknown fields are preserved.

pub mod annotation;
pub mod apply;
pub mod at;
pub mod build;
mod build_pod;
pub mod change;
pub mod client;
pub mod context;
pub mod copy;
pub mod critical;
pub mod deletion;
pub mod diagnosis;
pub mod discovery;
pub mod duration;
pub mod edit;
pub mod error;
pub mod error_positions;
mod fetch;
pub mod flags;
pub mod images;
pub mod io;
pub mod kept_files;
pub mod kubeconfig;
pub mod kustomize;
pub mod logs;
pub mod manifest;
pub mod notifications;
pub mod password;
pub mod plan_text;
pub mod platform;
pub mod pods;
pub mod prerequisites;
pub mod printers;
pub mod progress;
pub mod resource;
pub mod scope;
pub mod simulation;
pub mod stream;
pub mod threeway;
pub mod transfer;
pub mod values;

/// The annotation of a pod template that starts a rolling update without a change, as `rollout restart` does.
pub const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";
