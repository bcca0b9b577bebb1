//! The rules that decide about a pod: admission, the node features that it needs, restarts and their back-off, kept
//! containers, and resizes.

pub mod admission;
pub mod backoff;
pub mod demands;
pub(super) mod kept;
pub mod resize;
pub mod restarts;
