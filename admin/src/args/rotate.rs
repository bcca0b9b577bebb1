//! The command line of `rkube rotate`.

use super::{AdminArgs, DataDir};
use clap::{Args, Subcommand};
use rkube_api::duration::parse_flag;
use std::time::Duration;

/// Which key is replaced.
#[derive(Debug, Subcommand)]
pub enum RotateCommand {
    /// The certificate authority; the old one holds until --finish. Join tokens are deleted
    Ca(RotateArgs),
    /// The key that signs the tokens of service accounts; the old one holds until --finish
    TokenKey(RotateArgs),
    /// Both of them, and the old ones hold no longer than the nodes need: for keys in other hands
    All(KeysArgs),
    /// The key of this member's log and snapshots, from its next start on
    StorageKey(DataDir),
    /// Which rotations are under way, and what they wait for
    Status(AdminArgs),
}

/// How a key of the whole cluster is replaced.
#[derive(Debug, Args)]
pub struct RotateArgs {
    #[command(flatten)]
    pub keys: KeysArgs,
    /// Stop believing the old key
    #[arg(long)]
    pub finish: bool,
    /// Finish though nodes or pods may still depend on it
    #[arg(long, requires = "finish")]
    pub force: bool,
}

/// Whom a rotation asks, and how patiently.
#[derive(Debug, Args)]
pub struct KeysArgs {
    #[command(flatten)]
    pub admin: AdminArgs,
    /// How long to wait for members and nodes at each step
    #[arg(long, default_value = "1m", value_parser = parse_flag)]
    pub timeout: Duration,
}
