//! The EndpointSlice mirroring controller: mirrors the manually written Endpoints of a Service without a selector into
//! EndpointSlices.

mod controller;
mod plan;

pub(crate) use controller::start;
pub use plan::{Action, Reconciler, View};
