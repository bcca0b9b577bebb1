//! Interprets Gateway API objects: which listeners the nodes serve, which routes attach to them, what the routes
//! specify, and what is rejected.
//!
//! The status controller, the nodes, and the authorizer that grants nodes access to certificates all call [`gateways`]
//! and [`routes`], so they agree. The kinds are custom resources of whichever release the user installed, so objects
//! are read as JSON, and an unknown field is rejected by name.

pub mod cors;
pub mod filter;
pub mod hostname;
mod listener;
pub mod matching;
mod objects;
mod read;
mod reference;
mod route;
mod rule;

pub use listener::{Gateway, Listener, Protocol, classes, gateways};
pub use objects::{CLASS, CONTROLLER, GROUP, Kind, Name, Object, Objects};
pub use read::ConditionError;
pub use route::{Attachment, Parent, Route, parent_gateway, routes};
pub use rule::{Action, BackendRef, Mirror, Rule};

#[cfg(test)]
mod tests;
