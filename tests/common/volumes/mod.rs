//! A seeded test that does at random what an operator does with volumes, and compares the results with a model.
//!
//! Each application is a pod that writes the same version to its two claims. After every step:
//!
//! - No pod has seen other data than the model allows.
//! - A claim that says `covered` restores to the version of its backup.
//! - A pod runs unless its node is off or its data is lost, and no data is lost without a cause.
//! - A deleted namespace comes back with its data, and the loss of backups is reported. Neither a second cluster on
//!   the location nor a failed read changes any data; see [`Accidents`].
//!
//! `controller/storage/tests` runs it with fake nodes, and `tests/e2e` with real ones.

mod model;
mod operator;
mod steps;
mod world;

pub use operator::{Counts, Operator};
pub use world::{
    Accidents, CLAIMS, CONTROL_PLANE, Class, Contents, Failover, Fate, MACHINES, Machine,
    Observation, SPARE, Source, World,
};
