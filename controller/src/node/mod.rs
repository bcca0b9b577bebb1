//! The node controllers: health, taints from conditions, taint-based eviction, and pod CIDR allocation.
//!
//! A node is healthy as long as its lease is renewed or its status posted. The last heartbeat is timed with this
//! process's clock, so node clocks do not matter, and a restarted controller gives every node the full grace period.

mod entrances;
pub mod ipam;
mod lifecycle;
mod shell;
mod taint;

pub(crate) use entrances::entrances;
pub use lifecycle::{Action, Rule, View};
pub(crate) use shell::start;
pub(crate) use taint::{condition, is_given_up};
