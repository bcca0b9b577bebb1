//! The ReplicaSet and ReplicationController controllers: keep the specified number of pods.
//!
//! The names of new pods are derived from the owner's uid and its existing pods, so a retry from the same view requests
//! the same names and creates nothing twice.

mod controller;
mod owner;
mod plan;
mod rank;

pub(crate) use controller::{start_replica_sets, start_replication_controllers};
pub use owner::{Owner, REPLICA_SET, REPLICATION_CONTROLLER};
pub use plan::{Action, Reconciler, View};
pub(crate) use rank::victims;
