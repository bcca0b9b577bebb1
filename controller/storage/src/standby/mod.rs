//! The control plane's part of volumes with a standby copy. [`rkube_standby`] has the rules, and kubelet/README.md
//! describes the design.
//!
//! [`poll`] sends the roles to the nodes, passes their reports to the rules, and executes the resulting actions.
//! [`promote`] executes a promotion, for the leader or for a user.
//!
//! # Guarantees
//!
//! - An update that the rules have decided is written only if the volume still has the roles on which the decision rests,
//!   and is not switching.
//! - A promotion holds the volumes, compares their roles with those of its plan, and seals the standby, in this order. If
//!   the roles are armed, it then waits for [`rkube_standby::replica::PROMOTION_TIMEOUT`] of silence. Only then does it
//!   delete the pods and commit.
//! - A user's promotion starts only if the nodes and claims are those that the user has confirmed, and the copies are no
//!   older.
//! - A former holder may delete its copy only after the standby has reported a copy of the present epoch.
//!
//! # Assumptions
//!
//! - Caches and reports may be outdated, and a former leader may still be polling. Exclusion rests on the conditional
//!   writes to the PersistentVolume and on the seal, and not on there being one leader.
//! - A user who promotes a volume that is not armed accepts that its pods may still be running on the former primary.

mod choice;
pub mod diverged;
pub mod group;
mod machine;
pub mod opening;
pub mod poll;
pub mod promote;
pub mod status;
