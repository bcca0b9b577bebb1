//! Tests of what a node does for its pods: containers, devices, the runtime, usage and diagnostics.

pub mod containers;
pub mod devices;
pub mod diagnostics;
pub mod hosts;
pub mod node;
pub mod pod_fields;
pub mod runtime;
pub mod small_machine;
pub mod streams;
pub mod usage;
pub mod user_namespaces;
