//! What the tests run on: the harness, simulated machines, and the prober for pod networks.

pub mod harness;
pub mod machine;
pub mod prober;

/// A target for notifications that records its requests.
pub const HOOK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/common/hook.py");
