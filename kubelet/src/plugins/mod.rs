//! Node plugins: their registration, gRPC calls to them, device plugins and DRA drivers. CSI drivers also register
//! here, and are used by [`crate::storage`].

pub mod calls;
pub mod devices;
pub mod dra;
pub mod watcher;
