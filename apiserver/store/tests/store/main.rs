//! Integration tests of the store's public API, with real files, threads and processes.

mod admin;
mod cluster;
mod common;
mod guarantees;
mod kill;
mod watch;
