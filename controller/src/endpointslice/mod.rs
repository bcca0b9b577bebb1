//! The EndpointSlice controller: publishes the addresses of the pods that a Service selects.

mod controller;
pub(crate) mod endpoint;
mod hints;
mod plan;
pub(crate) mod slices;

pub(crate) use controller::{
    affects_endpoint, selects, service_of, services_of, slices_of, start, write,
};
pub(crate) use plan::{HEADLESS, families, has_pods};
pub use plan::{Reconciler, View};
pub use slices::Action;
