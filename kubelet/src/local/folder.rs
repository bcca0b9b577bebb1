//! The plain directory backend, which does not enforce the size. It is the fallback for hosts that support no other
//! backend.

use super::{Keeper, Refusal, make_data};
use crate::node::machine::taken;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Measuring a directory walks all its files, so the result is cached.
const LOOK_AGAIN: Duration = Duration::from_secs(600);

/// The plain directory backend, with the cached usage of each volume.
#[derive(Default)]
pub struct Folder {
    looked: Mutex<BTreeMap<PathBuf, (Instant, u64)>>,
}

impl Keeper for Folder {
    fn make(&self, home: &Path, _bytes: u64) -> Result<(), Refusal> {
        make_data(home).map_err(|error| Refusal::Failed(format!("{}: {error}", home.display())))
    }

    fn open(&self, _home: &Path) -> Result<(), String> {
        Ok(())
    }

    fn grow(&self, _home: &Path, _bytes: u64) -> Result<(), String> {
        Ok(())
    }

    fn used(&self, home: &Path) -> u64 {
        let mut looked = self.looked.lock();
        looked.retain(|_, (at, _)| at.elapsed() < LOOK_AGAIN);
        let look = || (Instant::now(), taken(&home.join("mount")).bytes);
        looked.entry(home.to_owned()).or_insert_with(look).1
    }

    fn forget(&self, home: &Path) -> Result<(), String> {
        self.looked.lock().remove(home);
        Ok(())
    }
}
