//! What every part needs of the process that it runs in, whichever parts run beside it.
//!
//! [`Tasks`] owns what runs for long and starts it again when it falls; [`descriptors`] shares out the
//! file descriptors; a [`Door`] lets connections in, and strangers out again; a [`Revocable`] one ends
//! with the key that it was let in by. [`tcp`] sets the options that detect a dead peer, and [`mod@file`]
//! replaces files atomically; rkubectl uses it on other systems too.

pub mod backoff;
pub mod child;
#[cfg(target_os = "linux")]
pub mod descriptors;
#[cfg(target_os = "linux")]
pub mod door;
pub mod file;
#[cfg(target_os = "linux")]
pub mod folder;
#[cfg(target_os = "linux")]
pub mod host;
pub mod metrics;
#[cfg(target_os = "linux")]
pub mod oom;
pub mod revocable;
pub mod tasks;
#[cfg(target_os = "linux")]
pub mod tcp;

#[cfg(target_os = "linux")]
pub use door::{Door, Visit};
pub use revocable::Revocable;
pub use tasks::Tasks;
