//! The command line of `rkube member`.

use super::{AdminArgs, DataDir, KeysArgs};
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// `rkube member`
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// Show the members and how they are, be there a quorum or not
    List(AdminArgs),
    /// Measure this member's disk and the ways to the others, and say which --election-timeout they need
    Measure(AdminArgs),
    /// Remove a member for good; it stops, and its data directory can't be used again
    Remove(MemberRemoveArgs),
    /// Shut a lost or stolen member out: remove it, revoke its node, and replace all keys that it has
    Revoke(MemberRevokeArgs),
    /// Make a stopped member a cluster of its own, when most members are lost for good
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

/// Which member goes.
#[derive(Clone, Debug, Args)]
pub struct Removal {
    /// The member
    #[arg(value_name = "NAME|ID")]
    pub member: String,
    /// Remove it though those left are no majority that answers
    #[arg(long)]
    pub force: bool,
}

/// `rkube member recover`
#[derive(Clone, Debug, Args)]
pub struct MemberRecoverArgs {
    #[command(flatten)]
    pub data: DataDir,
    /// The key with which the store's files are encrypted; one in the data directory by default
    #[arg(long, env = "RKUBE_ENCRYPTION_KEY_FILE", value_name = "FILE")]
    pub encryption_key_file: Option<PathBuf>,
    /// Go on though another member has log entries that this one lacks
    #[arg(long)]
    pub accept_loss: bool,
    /// Ask nothing
    #[arg(long)]
    pub yes: bool,
}
