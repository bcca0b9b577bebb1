//! The cases of upstream's `scheduler_perf` with 5,000 nodes.

pub mod alone;
mod cases;
pub mod through_api;
