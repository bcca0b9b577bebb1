//! The node controllers: health, taints from conditions, taint-based eviction, and pod CIDR allocation.
//!
//! A node is healthy as long as its lease is renewed or its status posted. The last heartbeat is timed with this
//! process's clock, so node clocks do not matter, and a restarted controller gives every node the full grace period.
//! The probes of other nodes can shorten that period and the default tolerations ([`evidence`]).

mod addresses;
mod controller;
mod evidence;
pub mod ipam;
mod lifecycle;
mod taint;

pub(crate) use addresses::external_addresses;
pub(crate) use controller::start;
pub use lifecycle::{Action, Reconciler, View};
pub(crate) use taint::{condition, is_out_of_service};
