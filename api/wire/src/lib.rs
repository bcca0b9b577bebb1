//! The types in which the API server, the scheduler and nodes report to clients.

pub mod backups;
pub mod diagnostics;
pub mod diff;
pub mod history;
pub mod logins;
pub mod machine;
pub mod node_conditions;
pub mod notifications;
pub mod plan;
pub mod rehearsal;
pub mod requests;
pub mod routes;
pub mod silences;
pub mod space;
pub mod status;
pub mod usage;
pub mod users;
pub mod volumes;
