//! The plain directory backend, which does not enforce the size. It serves unlimited classes, and hosts that support no
//! other backend.

use super::{Backend, CreateError, create_data_dir};
use crate::node::machine::disk_usage;
use anyhow::Result;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Measuring a directory walks all its files, so the result is cached.
const USAGE_CACHE_TTL: Duration = Duration::from_secs(600);

/// The plain directory backend, with the cached usage of each volume.
#[derive(Default)]
pub struct PlainDirectory {
    usage_cache: Mutex<BTreeMap<PathBuf, (Instant, u64)>>,
}

impl Backend for PlainDirectory {
    fn create(&self, home: &Path, _bytes: u64) -> Result<(), CreateError> {
        create_data_dir(home)
            .map_err(|error| CreateError::Failed(format!("{}: {error}", home.display())))
    }

    fn open(&self, _home: &Path) -> Result<()> {
        Ok(())
    }

    fn grow(&self, _home: &Path, _bytes: u64) -> Result<()> {
        Ok(())
    }

    fn used(&self, home: &Path) -> u64 {
        let mut cache = self.usage_cache.lock();
        cache.retain(|_, (at, _)| at.elapsed() < USAGE_CACHE_TTL);
        let look = || (Instant::now(), disk_usage(&home.join("mount")).bytes);
        cache.entry(home.to_owned()).or_insert_with(look).1
    }

    fn forget(&self, home: &Path) -> Result<()> {
        self.usage_cache.lock().remove(home);
        Ok(())
    }
}
