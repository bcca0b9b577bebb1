//! The ReplicaSet and ReplicationController controllers: keep the specified number of pods.
//!
//! The names of new pods are derived from the owner's uid, its existing pods, and the number of its pods that have entered
//! the cache.
//!
//! # Guarantees
//!
//! - While the owner's cached pods stay the same, a retry requests the same names and creates nothing twice.
//! - A new pod has the name of a deleted one only by chance, because the deleted one has raised the number.
//!
//! # Assumptions
//!
//! - A new leader derives other names. Its cache has all pods that its predecessor has created, because the store rejects
//!   the writes of an earlier term.

mod arrivals;
mod controller;
mod owner;
mod plan;
mod rank;

pub(crate) use controller::{start_replica_sets, start_replication_controllers};
pub use owner::{Owner, REPLICA_SET, REPLICATION_CONTROLLER};
pub use plan::{Action, Reconciler, View};
pub(crate) use rank::victims;
