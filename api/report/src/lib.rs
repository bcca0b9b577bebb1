//! The types in which the API server, the scheduler and nodes report history, plans, diagnostics and volumes to clients.

pub mod diagnostics;
pub mod diff;
pub mod history;
pub mod plan;
pub mod volumes;
