//! What the tests run on: the harness, simulated machines, and the prober for pod networks.

pub mod harness;
pub mod machine;
pub mod prober;
