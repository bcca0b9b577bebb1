//! The EndpointSlice mirroring controller: mirrors the manually written Endpoints of a Service without a selector into
//! EndpointSlices.

mod plan;
mod shell;

pub use plan::{Action, Rule, View};
pub(crate) use shell::start;
