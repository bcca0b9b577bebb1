//! The proxy with which a node serves Ingresses and Gateways.
//!
//! A request is routed by a [`Table`], which [`table`] builds from Ingresses and routes, and by the endpoints of the
//! Services that it references ([`upstream`]). Both are plain data: the node's agent swaps in new versions, and
//! requests in flight finish with the old ones. Only a retry looks up the endpoints again.
//!
//! A [`Proxy`] has one thread per core, each with separate connections to the endpoints, so that a request wakes no
//! other thread and the agent's own work waits for none. The threads exist while a port is open.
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
mod credentials;
mod early_response;
mod forward;
pub mod handover;
mod headers;
mod listeners;
mod metrics;
mod mirror;
mod passthrough;
mod passwords;
mod pool;
mod port;
mod proxy;
mod route_test;
mod routing;
mod rules;
mod service;
mod settings;
mod shares;
pub mod table;
mod tee;
mod tunnel;
pub mod upstream;
mod workers;

pub use certificates::{Certificate, Certificates};
pub use credentials::Credentials;
pub use handover::Handover;
pub use listeners::Socket;
pub use metrics::Metrics;
pub use proxy::Proxy;
pub use route_test::RouteTester;
pub use settings::Settings;
pub use table::Table;
pub use upstream::Upstream;

#[cfg(test)]
mod tests;
