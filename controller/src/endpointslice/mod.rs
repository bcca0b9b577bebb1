//! The EndpointSlice controller: publishes the addresses of the pods that a Service selects.

pub(crate) mod endpoint;
mod hints;
mod plan;
mod shell;
pub(crate) mod slices;

pub(crate) use plan::{HEADLESS, families, has_pods};
pub use plan::{Rule, View};
pub(crate) use shell::{matters, selects, service_of, services_of, slices_of, start, write};
pub use slices::Action;
