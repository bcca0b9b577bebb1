//! The command lines of `compose releases` and `rollback`.

use super::{Timeout, WaitFlags};
use clap::Args;

#[derive(Args, Debug)]
pub struct ReleasesArgs {
    /// Output format: table, json, or a Go template
    #[arg(long, default_value = "table")]
    pub format: String,
    /// Do not shorten the changes
    #[arg(long)]
    pub no_trunc: bool,
}

#[derive(Args, Debug)]
pub struct RollbackArgs {
    /// Number of the release; by default the last deployed one before the current
    #[arg(value_name = "RELEASE")]
    pub number: Option<u32>,
    /// Do not prompt for a confirmation
    #[arg(long, short = 'y')]
    pub yes: bool,
    /// Only print what would change
    #[arg(long)]
    pub dry_run: bool,
    /// Maximum time in seconds until the services are running or healthy; with 0, only a port or a route has a limit, of 60 seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    pub wait_timeout: u32,
    #[command(flatten)]
    pub timeout: Timeout,
}

impl RollbackArgs {
    /// A rollback always waits.
    pub fn wait(&self) -> WaitFlags {
        WaitFlags { wait: true, wait_timeout: self.wait_timeout }
    }
}
