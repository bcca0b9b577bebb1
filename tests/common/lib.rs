//! Code that several test suites share.

pub mod browser;
pub mod cluster;
pub mod console;
pub mod gateway;
pub mod hooks;
pub mod kubectls;
pub mod ports;
pub mod run;
pub mod seeds;
