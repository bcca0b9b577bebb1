//! Cluster DNS, served by every node for its own pods: no system pods, and no hop to another node.
//!
//! [`names`] looks up cluster names, [`resolver`] resolves a query, and [`upstream`] forwards names outside the
//! cluster. [`message`] parses and writes messages, and [`server`] owns the sockets.
//!
//! A pod with Docker networks has a server of its own ([`embedded`]), which also resolves [`aliases`].

pub mod aliases;
mod cache;
pub mod embedded;
pub mod message;
pub(crate) mod names;
pub mod resolver;
pub mod server;
#[cfg(test)]
mod tests;
pub mod upstream;

pub use resolver::Resolver;
pub use upstream::Forwarding;
