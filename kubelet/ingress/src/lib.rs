//! The proxy with which a node serves Ingresses and Gateways.
//!
//! It is an unprivileged [`process`] of its own, which the agent configures through [`control`]. A request is routed by a
//! [`Table`], which [`table`] builds from Ingresses and routes, and by the endpoints of the Services that it references
//! ([`upstream`]). Both are plain data: new versions are swapped in, and requests in flight finish with the old ones. Only a
//! retry looks up the endpoints again.
//!
//! The proxy has one thread per core, each with separate connections to the endpoints, so that a request wakes no other thread.
//!
//! hyper and rustls implement HTTP and TLS. Pingora could replace this crate, but it is a standalone server with a
//! second HTTP/1 implementation beside hyper's, and its rustls support is experimental.

mod activity;
mod annotated;
mod attempts;
mod body;
mod certificates;
mod client;
mod connect;
pub mod control;
mod credentials;
mod early_response;
mod exchange;
mod forward;
mod handover;
mod headers;
mod listeners;
mod metrics;
mod mirror;
mod passthrough;
mod passwords;
mod pool;
mod port;
pub mod process;
mod proxy;
mod request_log;
mod route_test;
mod routing;
mod rules;
mod service;
mod settings;
mod shares;
mod sources;
pub mod table;
mod tee;
mod tunnel;
pub mod upstream;
mod workers;

pub use certificates::Certificate;
pub use handover::take_held_ports;
pub use listeners::Socket;
pub use metrics::{Counts, Metrics};
pub use port::listen;
pub use settings::Settings;
pub use shares::machine_memory;
pub use sources::{Keys, Routes};
pub use table::Table;
pub use upstream::Upstream;

#[cfg(test)]
mod tests;
