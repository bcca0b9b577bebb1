//! The arguments of `rkube rotate`.

use super::{AdminArgs, DataDir};
use clap::{Args, Subcommand};
use rkube_api::duration::parse_flag;
use std::time::Duration;

/// `rkube rotate`
#[derive(Debug, Subcommand)]
pub enum RotateCommand {
    /// Rotate the CA and delete all join tokens; the old CA remains valid until --finish
    Ca(RotateArgs),
    /// Rotate the service account signing key; the old key remains valid until --finish
    TokenKey(RotateArgs),
    /// Rotate the CA and the service account signing key, and revoke the old ones once all nodes
    /// have switched. Use after a key compromise
    All(KeysArgs),
    /// Rotate the key that encrypts this member's log and snapshots; takes effect at the member's
    /// next start
    StorageKey(DataDir),
    /// Show the rotations in progress and what each is waiting for
    Status(AdminArgs),
}

/// `rkube rotate ca` and `rkube rotate token-key`
#[derive(Debug, Args)]
pub struct RotateArgs {
    #[command(flatten)]
    pub keys: KeysArgs,
    /// Finish the rotation: stop trusting the old key
    #[arg(long)]
    pub finish: bool,
    /// Finish even if nodes or pods may still depend on the old key
    #[arg(long, requires = "finish")]
    pub force: bool,
}

/// The connection and timeout flags of commands that rotate keys.
#[derive(Debug, Args)]
pub struct KeysArgs {
    #[command(flatten)]
    pub admin: AdminArgs,
    /// Time to wait for members and nodes at each step, such as 30s or 5m
    #[arg(long, default_value = "1m", value_parser = parse_flag)]
    #[arg(value_name = "DURATION")]
    pub timeout: Duration,
}
