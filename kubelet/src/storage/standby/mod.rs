//! Keeps the copies of volumes on a second node current. [`rkube_standby`] has the rules, and kubelet/README.md describes
//! the design.
//!
//! # Guarantees
//!
//! - A pod can mount a volume only on its primary, once the subvolumes match that role. [`fence`] kills the pods that the
//!   rules no longer allow to run, and needs neither the runtime nor the control plane for that.
//! - A standby accepts heartbeats and data only from the primary of its latest roles, and none while it is sealed.
//! - The volumes of one transfer get copies of one moment. The standby syncs the new snapshots, records all of them with
//!   one write, and only then deletes the earlier ones. An interrupted transfer leaves the earlier copy usable.
//! - A primary persists its roles before it sends their epoch, and a standby persists a seal before it reports that.
//! - A node that loses the role of the primary deletes its data only if that equals the snapshot which it has sent to the
//!   new primary. Otherwise it sets the data aside until the user discards it.
//! - Data is created from a snapshot only for a promotion, so an old snapshot never hides the loss of a primary's data.
//!
//! # Assumptions
//!
//! - The agent runs. Containers outlive it, and nothing kills them while it is down, so the leader then promotes no copy.
//! - A node's certificate proves its name.
//! - A btrfs snapshot is atomic, and `btrfs receive` makes a snapshot read-only only when that is complete.

pub mod fence;
pub mod peer;
pub mod receive;
pub mod roles;
pub mod send;
pub mod state;
pub mod upkeep;
