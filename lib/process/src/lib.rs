//! Process-level utilities that all components share.
//!
//! [`Tasks`] supervises long-running tasks and restarts them when they fail. [`descriptors`] manages the file
//! descriptor limit. [`LimitedListener`] limits connections and evicts unauthenticated ones. A [`Revocable`] connection
//! is closed when the CA that authenticated it is retired. [`tcp`] sets the options that detect a dead peer, and
//! [`mod@file`] replaces files atomically; rkubectl uses it on other systems too.

pub mod backoff;
pub mod child;
pub mod data_dir;
#[cfg(target_os = "linux")]
pub mod descriptors;
#[cfg(target_os = "linux")]
pub mod dir;
pub mod file;
#[cfg(target_os = "linux")]
pub mod host;
pub mod input;
#[cfg(target_os = "linux")]
pub mod listener;
pub mod manual;
pub mod metrics;
#[cfg(target_os = "linux")]
pub mod oom;
pub mod programs;
pub mod revocable;
pub mod tasks;
#[cfg(target_os = "linux")]
pub mod tcp;
pub mod thread;
pub mod version;

#[cfg(target_os = "linux")]
pub use listener::{ConnectionPermit, LimitedListener};
pub use revocable::Revocable;
pub use tasks::Tasks;
