//! Deletes the files of a store that no backup needs, and those that are damaged.

use super::store::{Damaged, INDEX_PREFIX, ImageStore};
use crate::backup::location::Location;
use anyhow::Result;
use jiff::Timestamp;
use rkube_cri::oci::Descriptor;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// Keeps the images of every backup in `backups`, whichever member has created it.
///
/// Other members may be saving images meanwhile. The candidates are listed first, so whatever refers to them is in the
/// later listings.
pub async fn prune(store: &ImageStore, backups: &Location) -> Result<()> {
    let candidates = store.list().await?;
    let files = store.list().await?;
    let mut needed = BTreeSet::new();
    let mut digests = BTreeSet::new();
    for backup in backups.list().await? {
        let index = format!("{INDEX_PREFIX}{backup}");
        if files.contains(&index)
            && let Some(json) = store.read_unless_deleted(&index).await?
        {
            digests.extend(serde_json::from_slice::<Vec<String>>(&json)?);
            needed.insert(index);
        }
    }
    for digest in digests {
        let image = store.image_name(&digest);
        if files.contains(&image)
            && let Some(json) = store.read_unless_deleted(&image).await?
        {
            let blobs: Vec<Descriptor> = serde_json::from_slice(&json)?;
            needed.extend(blobs.iter().flat_map(|blob| store.part_names(blob)));
            needed.insert(image);
        }
    }
    for name in candidates.difference(&needed) {
        store.delete(name).await?;
    }
    Ok(())
}

/// What remains to be verified. Each file is due once in every interval, and stays due until it has been read.
#[derive(Default)]
pub struct Verification {
    /// A period whose due files have not been listed yet.
    period: Option<Range<Timestamp>>,
    files: BTreeSet<String>,
}

impl Verification {
    /// Adds the files that were due during a period, which follows the earlier ones.
    pub fn add(&mut self, period: Range<Timestamp>) {
        let start = self.period.as_ref().map_or(period.start, |earlier| earlier.start);
        self.period = Some(start..period.end);
    }

    pub fn is_complete(&self) -> bool {
        self.period.is_none() && self.files.is_empty()
    }

    /// Reads the due files. After a failure, the next call continues with the file that has failed.
    pub async fn run(&mut self, store: &ImageStore, interval: Duration) -> Result<()> {
        if let Some(period) = &self.period {
            // Without its index, the images of a backup would be deleted.
            let is_selected =
                |name: &String| !name.starts_with(INDEX_PREFIX) && is_due(name, period, interval);
            self.files.extend(store.list().await?.into_iter().filter(is_selected));
            self.period = None;
        }
        while let Some(name) = self.files.first() {
            verify_file(store, name).await?;
            self.files.pop_first();
        }
        Ok(())
    }
}

/// A damaged file is deleted, so that it is written again if the cluster still has the image.
async fn verify_file(store: &ImageStore, name: &str) -> Result<()> {
    match store.read_unless_deleted(name).await {
        Err(error) if error.is::<Damaged>() => {
            tracing::warn!("failed to verify the backup of an image, deleting the file: {error}");
            store.delete(name).await
        }
        result => result.map(drop),
    }
}

fn is_due(name: &str, period: &Range<Timestamp>, interval: Duration) -> bool {
    let Ok(interval @ 1..) = i64::try_from(interval.as_secs()) else { return false };
    let hash = Sha256::digest(name);
    let phase = i64::from(u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]));
    let start = period.start.as_second();
    let delay = (phase - start).rem_euclid(interval);
    start + delay < period.end.as_second()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_file_is_due_once_in_an_interval() {
        let at = |second: i64| Timestamp::from_second(1_800_000_000 + second).unwrap();
        let interval = Duration::from_secs(100);
        let periods = [at(0)..at(7), at(7)..at(60), at(60)..at(100)];
        for name in (0..50).map(|number| format!("part-{number}")) {
            assert_eq!(periods.iter().filter(|period| is_due(&name, period, interval)).count(), 1);
            assert!(is_due(&name, &(at(0)..at(250)), interval));
            assert!(!is_due(&name, &(at(0)..at(250)), Duration::ZERO));
        }
    }
}
