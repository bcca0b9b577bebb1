//! Keeps a cluster from notifying of the faults that its restore is about to repair.
//!
//! The silence is short and is never ended. So it covers the members' first backups, and expires soon after an interruption.

use crate::machine::Machine;
use crate::ssh::Login;
use rkube_cli::error::Result;
use std::time::Duration;

const SILENCE: [&str; 5] = ["rkubectl", "notify", "silence", "--all", "--for=3m"];
const RENEW_INTERVAL: Duration = Duration::from_secs(30);

/// Executes `work`, and meanwhile renews the silence through the member at an SSH destination.
pub async fn during(
    login: &Login,
    destination: &str,
    work: impl Future<Output = Result<()>>,
) -> Result<()> {
    let member = Machine::connect(login, destination).await?;
    let renewals = async {
        loop {
            // A renewal fails while the restore restarts the member. The silence outlasts several of them.
            let _ = member.run(&SILENCE).await;
            tokio::time::sleep(RENEW_INTERVAL).await;
        }
    };
    tokio::select! {
        result = work => result,
        never = renewals => never,
    }
}
