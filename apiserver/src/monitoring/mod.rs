//! The health checks and metrics of the server and of the components in its process, and the requests denied to pods.

pub mod denials;
pub mod diagnostics;
pub mod health;
pub mod metrics;
pub mod status_failures;
