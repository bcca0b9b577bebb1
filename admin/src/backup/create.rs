//! Creates and verifies a single backup.

use super::archive::{self, DecryptedBackup, Head, Passphrase};
use super::location::Location;
use crate::snapshot;
use anyhow::{Context, Error, Result, anyhow};
use futures::TryStreamExt;
use http_body_util::BodyExt;
use rkube_apiserver::membership::snapshot_file::Summary;
use std::sync::Arc;
use tokio::task::spawn_blocking;
use tokio_util::io::{StreamReader, SyncIoBridge};

const LISTING_REMEDY: &str = "a bucket's URL must have the form https://HOST/BUCKET/PREFIX, and its credentials must permit listing";

#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// Nothing is known about the backup.
    #[error(transparent)]
    Unreadable(Error),
    /// The location has responded, and a restore could not use the backup.
    #[error(transparent)]
    Invalid(Error),
}

/// Writes a backup, then reads it back and verifies all of it.
pub async fn backup(
    client: &kube::Client,
    head: Head,
    passphrase: &Arc<Passphrase>,
    location: &Location,
    name: &str,
) -> Result<Summary> {
    let body = snapshot::download(client).await?.into_data_stream().map_err(std::io::Error::other);
    let snapshot = SyncIoBridge::new(StreamReader::new(body));
    let sealing = Arc::clone(passphrase);
    let sealed = spawn_blocking(move || archive::seal(&head, snapshot, &sealing)).await??;
    location.put(name, sealed).await?;
    confirm(location, name, passphrase).await
}

/// Deletes a new backup that is invalid. One that cannot be read stays, because it may be valid.
async fn confirm(location: &Location, name: &str, passphrase: &Arc<Passphrase>) -> Result<Summary> {
    let verified = async {
        check_listed(location, name).await?;
        verify(location, name, passphrase).await
    };
    match verified.await {
        Ok(summary) => Ok(summary),
        Err(VerifyError::Unreadable(error)) => {
            Err(error.context(format!("failed to read back {location}/{name}, which is kept")))
        }
        Err(VerifyError::Invalid(error)) => {
            if let Err(error) = location.delete(name).await {
                tracing::warn!("failed to delete invalid backup: {error:#}");
            }
            Err(error.context(format!("failed to verify {location}/{name}")))
        }
    }
}

/// A restore and the schedule need the listing. With the bucket's name in the host, all other requests work.
async fn check_listed(location: &Location, name: &str) -> Result<(), VerifyError> {
    let names = location.list().await.context(LISTING_REMEDY).map_err(VerifyError::Unreadable)?;
    if names.iter().any(|listed| listed == name) {
        return Ok(());
    }
    Err(VerifyError::Invalid(anyhow!("the listing does not include it; {LISTING_REMEDY}")))
}

/// Reads all of a backup.
pub async fn verify(
    location: &Location,
    name: &str,
    passphrase: &Arc<Passphrase>,
) -> Result<Summary, VerifyError> {
    let sealed = location.get(name).await.map_err(VerifyError::Unreadable)?;
    let passphrase = Arc::clone(passphrase);
    let open = move || DecryptedBackup::new(sealed, &passphrase)?.extract(&mut std::io::sink());
    let opened = spawn_blocking(open).await;
    opened.map_err(|error| VerifyError::Unreadable(error.into()))?.map_err(VerifyError::Invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn new_backup_is_deleted_only_if_it_was_read_and_is_invalid() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        std::fs::write(path("passphrase"), "twelve letters").unwrap();
        let passphrase = Arc::new(Passphrase::read(&path("passphrase")).unwrap());
        std::fs::write(path("damaged"), "").unwrap();
        // A link to itself is listed and can be deleted, and each read of it fails.
        std::os::unix::fs::symlink("unreadable", path("unreadable")).unwrap();

        let location = Location::Dir(dir.path().into());
        for name in ["damaged", "unreadable"] {
            assert!(confirm(&location, name, &passphrase).await.is_err());
        }
        assert_eq!(location.list().await.unwrap(), ["passphrase", "unreadable"]);
    }
}
