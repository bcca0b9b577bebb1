//! The health checks and metrics of the server and of the components in its process.

pub mod diagnostics;
pub mod health;
pub mod metrics;
