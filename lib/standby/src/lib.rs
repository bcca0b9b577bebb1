//! The rules with which a volume's primary and its standby exclude each other. They are pure, so that a simulation can
//! run them. The nodes follow [`replica`], and the leader follows [`decide`].
//!
//! # Guarantees
//!
//! - An epoch has one primary.
//! - When a standby is promoted automatically, a running agent on the former primary has killed the volume's pods.
//! - Containers outlive a stopped agent. So no standby is promoted automatically while the primary's machine responds to the
//!   leader, nor after it has responded without its agent for [`replica::PROMOTION_TIMEOUT`]. The exception is a primary
//!   whose agent reports that it has killed the pods, because the volume's file system has failed.
//! - An automatic promotion loses at most the writes of the class's `maxDataLoss`, and of the time that it takes.
//! - The failure of a standby does not stop the primary's pods, provided that a leader reaches the primary in time.
//!
//! # The argument
//!
//! 1. While the roles are armed, the primary runs pods only within [`replica::FENCE_TIMEOUT`] of sending a heartbeat
//!    that the standby accepted.
//! 2. The leader promotes a standby automatically only if that has received a copy in the armed epoch. So the primary
//!    has persisted the armed roles, and follows rule 1.
//! 3. A promotion first seals the standby, which then accepts no heartbeat of that epoch. It commits only when the
//!    standby has accepted none for the longer [`replica::PROMOTION_TIMEOUT`].
//! 4. Disarming and promoting both compare the roles on the PersistentVolume, so only one of them takes effect.
//!
//! # Assumptions
//!
//! - The clocks of two nodes run at rates within 5 % of real time. Their values do not matter, nor which member leads.
//! - A machine that runs is not cut off from the leader within [`replica::PROMOTION_TIMEOUT`] of the failure of its agent.
//!   Nothing would distinguish that from a loss of power. Its containers then write to a copy that is set aside later. Pods
//!   that can also write to shared storage fail over only if their machine also fails the probes of the standby.

pub mod decide;
pub mod replica;
#[cfg(test)]
mod sim;
