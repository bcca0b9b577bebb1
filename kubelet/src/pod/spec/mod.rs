//! Reads a pod's spec and translates it to the runtime's configuration: containers, environment, labels, mounts,
//! resources, security contexts and the sandbox.

pub(crate) mod accounts;
pub mod containers;
pub mod env;
pub(super) mod env_file;
pub mod labels;
pub(crate) mod mounted;
pub mod resources;
pub mod sandbox;
pub mod security;
pub mod start;
