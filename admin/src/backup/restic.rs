//! Tests a location with this machine's restic, before a cluster has it in its settings.

use super::location::Location;
use super::volumes;
use anyhow::{Context, Result, ensure};
use std::time::Duration;
use tokio::process::Command;

/// restic itself retries an unreachable bucket for 15 minutes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Looks for a repository that does not exist, as `rkubectl volume check-location` lets the nodes do.
pub async fn check(location: &Location) -> Result<()> {
    ensure!(
        rkube_process::programs::exists("restic"),
        "restic is missing; install the package restic on every node"
    );
    let (root, credentials) = volumes::access(location)?;
    let backend = match location {
        Location::Dir(_) => "local",
        Location::Bucket(_) => "s3",
    };
    let inherited = std::env::vars_os().filter(|(name, _)| {
        let name = name.to_string_lossy().to_ascii_uppercase();
        name == "PATH" || name.ends_with("_PROXY") || name.starts_with("SSL_CERT_")
    });
    let mut command = Command::new("restic");
    command.args(["snapshots", "--no-lock", "--no-cache"]).kill_on_drop(true);
    command.env_clear().envs(inherited).envs(credentials).env("RESTIC_PASSWORD", "none");
    command.env("RESTIC_REPOSITORY", format!("{backend}:{root}/volumes/location_check"));
    let output = tokio::time::timeout(QUERY_TIMEOUT, command.output()).await;
    let output = output.with_context(|| format!("restic got no response from {location}"))?;
    let output = output.context("failed to run restic")?;
    let message = String::from_utf8_lossy(&output.stderr);
    ensure!(
        is_missing_repository(&message),
        "restic cannot use {location} for the backups of volumes: {}",
        message.trim()
    );
    Ok(())
}

fn is_missing_repository(message: &str) -> bool {
    let lacks_config = message.contains("unable to open config file");
    let is_not_found = message.contains("does not exist") || message.contains("no such file");
    lacks_config && is_not_found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The messages are those of restic 0.14.
    #[test]
    fn only_a_missing_repository_passes() {
        for (cause, expected) in [
            ("Stat: stat /b/volumes/location_check/config: no such file or directory", true),
            ("Stat: The specified key does not exist.", true),
            ("client.GetObject: Bucket name cannot be shorter than 3 characters", false),
            ("Stat: Access Denied.", false),
        ] {
            let message = format!("Fatal: unable to open config file: {cause}");
            assert_eq!(is_missing_repository(&message), expected, "{cause}");
        }
    }
}
