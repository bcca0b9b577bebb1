//! Creates and verifies a single backup.

use super::archive::{self, DecryptedBackup, Head, Passphrase};
use super::location::Location;
use crate::snapshot;
use anyhow::{Context, Result, ensure};
use futures::TryStreamExt;
use http_body_util::BodyExt;
use rkube_apiserver::membership::snapshot_file::Summary;
use std::sync::Arc;
use tokio::task::spawn_blocking;
use tokio_util::io::{StreamReader, SyncIoBridge};

/// Writes a backup, then reads it back and verifies all of it. A backup that fails verification is deleted.
pub async fn backup(
    client: &kube::Client,
    head: Head,
    passphrase: Arc<Passphrase>,
    location: &Location,
    name: &str,
) -> Result<Summary> {
    let body = snapshot::download(client).await?.into_data_stream().map_err(std::io::Error::other);
    let snapshot = SyncIoBridge::new(StreamReader::new(body));
    let sealing = Arc::clone(&passphrase);
    location
        .put(name, spawn_blocking(move || archive::seal(&head, snapshot, &sealing)).await??)
        .await?;
    let check = async {
        // A restore and the schedule need the listing. With the bucket's name in the host, all other requests work.
        let remedy = "a bucket's URL must have the form https://HOST/BUCKET/PREFIX, and its credentials must permit listing";
        let names = location.list().await.context(remedy)?;
        ensure!(
            names.iter().any(|listed| listed == name),
            "the listing does not include it; {remedy}"
        );
        let sealed = location.get(name).await?;
        spawn_blocking(move || {
            DecryptedBackup::new(sealed, &passphrase)?.extract(&mut std::io::sink())
        })
        .await?
    };
    let checked = check.await.with_context(|| format!("failed to verify {location}/{name}"));
    if checked.is_err()
        && let Err(error) = location.delete(name).await
    {
        tracing::warn!("failed to delete unverified backup: {error:#}");
    }
    checked
}
