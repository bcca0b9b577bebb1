//! The disk baseline: records written in batches to a preallocated file, with one sync per batch.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

const FILE_BYTES: u64 = 16 << 20;
const RECORD_BYTES: u64 = super::VALUE_BYTES as u64;

/// The preallocated file.
pub struct Floor {
    file: File,
    next: u64,
}

impl Floor {
    /// Creates the file in `dir` and writes every block once.
    pub fn new(dir: &Path) -> std::io::Result<Self> {
        let file = File::create(dir.join("floor"))?;
        file.write_all_at(&vec![1; FILE_BYTES as usize], 0)?;
        file.sync_all()?;
        Ok(Floor { file, next: 0 })
    }

    /// Syncs batches of `records` records for `time`. Returns each batch's duration in microseconds.
    pub fn batches(&mut self, records: usize, time: Duration) -> std::io::Result<Vec<f64>> {
        let batch = vec![2; records * RECORD_BYTES as usize];
        let began = Instant::now();
        let mut took = Vec::new();
        while began.elapsed() < time {
            if self.next + batch.len() as u64 > FILE_BYTES {
                self.next = 0;
            }
            let begin = Instant::now();
            self.file.write_all_at(&batch, self.next)?;
            self.file.sync_data()?;
            took.push(begin.elapsed().as_secs_f64() * 1e6);
            self.next += batch.len() as u64;
        }
        Ok(took)
    }
}
