//! Tests of several modules together, which need the private parts of the crate.

mod crash;
mod disk;
mod fault;
mod fork;
mod format;
mod full_disk;
mod sim;
