//! The arguments of `rkube member`.

use super::{AdminArgs, DataDir, KeysArgs};
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// `rkube member`
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the members and their status; works without a quorum
    List(AdminArgs),
    /// Measure this member's disk latency and its network latency to the other members, and
    /// recommend an --election-timeout
    Measure(AdminArgs),
    /// Remove a member permanently; the member stops and its data directory cannot be reused
    Remove(MemberRemoveArgs),
    /// Revoke a lost or compromised member: remove it, revoke its node and rotate all keys that it
    /// holds
    Revoke(MemberRevokeArgs),
    /// Turn a stopped member into a single-member cluster after the quorum is permanently lost
    Recover(MemberRecoverArgs),
}

/// `rkube member remove`
#[derive(Clone, Debug, Args)]
pub struct MemberRemoveArgs {
    #[command(flatten)]
    pub admin: AdminArgs,
    #[command(flatten)]
    pub removal: Removal,
}

/// `rkube member revoke`
#[derive(Debug, Args)]
pub struct MemberRevokeArgs {
    #[command(flatten)]
    pub keys: KeysArgs,
    #[command(flatten)]
    pub removal: Removal,
}

/// The member to remove.
#[derive(Clone, Debug, Args)]
pub struct Removal {
    /// Name or ID of the member
    #[arg(value_name = "NAME|ID")]
    pub member: String,
    /// Remove the member even if the reachable remaining members do not form a quorum
    #[arg(long)]
    pub force: bool,
}

/// `rkube member recover`
#[derive(Clone, Debug, Args)]
pub struct MemberRecoverArgs {
    #[command(flatten)]
    pub data: DataDir,
    /// Key file that encrypts the store's log and snapshots; defaults to a key in the data
    /// directory
    #[arg(long, env = "RKUBE_ENCRYPTION_KEY_FILE", value_name = "FILE")]
    pub encryption_key_file: Option<PathBuf>,
    /// Continue even if another member has log entries that this member lacks; those writes are
    /// lost
    #[arg(long)]
    pub accept_loss: bool,
    /// Do not prompt for confirmation
    #[arg(long)]
    pub yes: bool,
}
