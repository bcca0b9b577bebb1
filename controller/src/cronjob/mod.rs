//! The CronJob controller: creates a Job at each scheduled time.
//!
//! A Job's name is derived from its scheduled time, so a retry finds the Job of the first attempt. The status is
//! rebuilt from the existing Jobs at the next sync, so a crash after creating a Job is harmless. A Job is only created
//! if the CronJob is still at the version that was read, so a leader never repeats a run that another one has recorded.

mod controller;
mod plan;
#[cfg(test)]
mod sim;
mod status;
#[cfg(test)]
mod tests;

pub(crate) use controller::start;
pub use plan::{Action, Reconciler, View};
