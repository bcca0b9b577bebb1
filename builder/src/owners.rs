//! The caches of a node: that of the administrators, and one for each namespace that has built there.
//!
//! A build reads and writes only its owner's cache, so it can neither use nor replace the steps, files and cache mounts
//! of another. The caches share one limit.

use crate::cache::LEASE_PREFIX;
use crate::shared::{CACHE_VERSION, Settings, Shared};
use anyhow::{Result, ensure};
use rkube_cri::Store;
use rkube_dockerfile::protocol::CacheUsage;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::Mutex;

pub struct Owners {
    pub cluster: Arc<Shared>,
    /// By the UID of the namespace, which is also the name of its cache in `directory`.
    namespaces: Mutex<BTreeMap<String, Arc<Shared>>>,
    directory: PathBuf,
}

impl Owners {
    /// Loads all caches, and deletes the leases that none of their records names.
    pub async fn open(settings: &Settings) -> Result<Arc<Self>> {
        let leases = Store::new(&settings.endpoint).leases(&[]).await?;
        let leases = leases.into_iter().map(|lease| lease.id);
        let mut leases = BTreeSet::from_iter(leases.filter(|id| id.starts_with(LEASE_PREFIX)));
        let cluster = Shared::open(settings, &mut leases).await?;
        let directory = settings.directory.join(format!("namespaces-{CACHE_VERSION}"));
        fs::create_dir_all(&directory)?;
        let mut namespaces = BTreeMap::new();
        for entry in fs::read_dir(&directory)? {
            let entry = entry?;
            let shared = cluster.with_cache(entry.path(), &mut leases).await?;
            namespaces.insert(entry.file_name().to_string_lossy().into_owned(), shared);
        }
        cluster.cache.delete_leases(Vec::from_iter(leases)).await?;
        Ok(Arc::new(Self { cluster, namespaces: namespaces.into(), directory }))
    }

    /// The state for the builds of the namespace with this UID, or else for those of administrators.
    pub async fn get(&self, owner: Option<&str>) -> Result<Arc<Shared>> {
        let Some(uid) = owner else { return Ok(self.cluster.clone()) };
        let is_uid = !uid.is_empty() && uid.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        ensure!(is_uid, "{uid:?} is not the UID of a namespace");
        let mut namespaces = self.namespaces.lock().await;
        if let Some(shared) = namespaces.get(uid) {
            return Ok(shared.clone());
        }
        let shared =
            self.cluster.with_cache(self.directory.join(uid), &mut BTreeSet::new()).await?;
        namespaces.insert(uid.to_owned(), shared.clone());
        Ok(shared)
    }

    /// The usage of a namespace's cache, or else of all caches.
    pub async fn usage(&self, owner: Option<&str>) -> Result<CacheUsage> {
        let mut total = CacheUsage { limit: self.cluster.cache.limit, ..CacheUsage::default() };
        for shared in self.select(owner).await {
            add(&mut total, shared.cache.usage().await?);
        }
        Ok(total)
    }

    /// Shrinks a namespace's cache, or else all caches together, to `keep` bytes. Returns what was evicted.
    pub async fn trim(&self, owner: Option<&str>, keep: u64) -> Result<CacheUsage> {
        let selected = self.select(owner).await;
        let mut sizes = Vec::new();
        for shared in &selected {
            sizes.push(shared.cache.usage().await?.bytes());
        }
        let share = fair_share(sizes, keep);
        let mut total = CacheUsage { limit: self.cluster.cache.limit, ..CacheUsage::default() };
        for shared in selected {
            add(&mut total, shared.cache.trim(share).await?);
        }
        Ok(total)
    }

    async fn select(&self, owner: Option<&str>) -> Vec<Arc<Shared>> {
        let namespaces = self.namespaces.lock().await;
        match owner {
            Some(uid) => Vec::from_iter(namespaces.get(uid).cloned()),
            None => namespaces.values().chain([&self.cluster]).cloned().collect(),
        }
    }
}

fn add(total: &mut CacheUsage, part: CacheUsage) {
    let sums = [&mut total.layers, &mut total.files, &mut total.mounts];
    for (sum, part) in sums.into_iter().zip([part.layers, part.files, part.mounts]) {
        sum.count += part.count;
        sum.bytes += part.bytes;
    }
}

/// The size to which the largest caches must shrink, so that all fit into `limit`. One owner's builds therefore cannot
/// empty the cache of another.
fn fair_share(mut sizes: Vec<u64>, limit: u64) -> u64 {
    sizes.sort_unstable();
    let mut remaining = limit;
    for (index, size) in sizes.iter().enumerate() {
        let share = remaining / (sizes.len() - index) as u64;
        if *size > share {
            return share;
        }
        remaining -= size;
    }
    limit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_largest_caches_shrink() {
        assert_eq!(fair_share(vec![10, 20], 100), 100);
        assert_eq!(fair_share(vec![500], 100), 100);
        assert_eq!(fair_share(vec![500, 10, 60], 100), 45);
        assert_eq!(fair_share(vec![0, 10], 0), 0);
    }
}
