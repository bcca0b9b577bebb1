//! The operations on volumes, with a real API server and fake nodes.

mod faults;
mod nodes;
mod sets;
mod site;
mod verification;
