//! The processes whose streams the agent connects to clients itself: those of `exec`, and attached runs.

pub mod attached;
pub mod blocking;
pub mod exec;
mod process;
