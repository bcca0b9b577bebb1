//! The Gateway API as those read it who serve it: which listeners are the nodes' business, which routes attach to
//! them, what these ask for, and what is refused.
//!
//! The controller that writes statuses, the nodes, and the authorizer that shows them certificates all ask
//! [`gateways`] and [`routes`], so they agree. The kinds are custom resources of whatever release the user has
//! installed, so objects are read as JSON, and a field that is not known here is refused by its name.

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
pub use read::{Fault, list};
pub use route::{Attachment, Parent, Route, parent_gateway, routes};
pub use rule::{Action, BackendRef, Mirror, Rule};

#[cfg(test)]
mod tests;
