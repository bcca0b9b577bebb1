//! The node's images: pulls and their credentials, archives, pushes, sharing between nodes, and garbage collection.

pub(crate) mod credentials;
pub(crate) mod ctr;
pub(crate) mod gc;
pub mod image_archives;
pub mod pause;
pub(crate) mod pull;
pub(crate) mod push;
pub(crate) mod save;
pub(crate) mod sharing;
