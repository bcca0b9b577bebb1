//! The proxy by which a node serves Ingresses and Gateways.
//!
//! What to do with a request follows from a [`Table`], which [`table`] makes of Ingresses and routes, and
//! from the endpoints of the Services that it names ([`upstream`]). Both are data: the node's agent puts new
//! ones in the place of the old, and requests that are under way end as they began.
//!
//! A [`Proxy`] has a thread for each core, each with connections of its own to the endpoints, so that a
//! request wakes no other thread on its way, and the agent's own work waits for none. They are there as long as
//! a port is open.
//!
//! HTTP and TLS are hyper's and rustls'. Pingora would do what stands here, but it is a server of its own
//! with another HTTP/1 beside hyper's, and its rustls is an experiment.

mod annotated;
mod body;
mod certificates;
mod client;
mod connect;
mod credentials;
mod forward;
mod headers;
mod listeners;
mod metrics;
mod mirror;
mod passthrough;
mod passwords;
mod pool;
mod port;
mod proxy;
mod routing;
mod rules;
mod service;
mod settings;
pub mod table;
mod tee;
mod tunnel;
pub mod upstream;
mod workers;

pub use certificates::{Certificate, Certificates};
pub use credentials::Credentials;
pub use listeners::Socket;
pub use metrics::Metrics;
pub use proxy::Proxy;
pub use settings::Settings;
pub use table::Table;
pub use upstream::Upstream;

#[cfg(test)]
mod tests;
