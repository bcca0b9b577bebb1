//! The limits that keep a small Dockerfile from taking much time or memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

pub(crate) const MAX_INSTRUCTIONS: usize = 5000;
pub(crate) const MAX_VARIABLES: usize = 2000;
/// The largest configuration of an image that nodes read.
pub const MAX_CONFIG_BYTES: usize = 4 << 20;
/// What a variable or a port counts for besides its text.
pub(crate) const ITEM_BYTES: usize = 64;
const MAX_PLAN_MIB: usize = 64;

/// Counts the data that planning produces. Clones share the count.
#[derive(Clone, Debug, Default)]
pub(crate) struct Budget(Arc<AtomicUsize>);

impl Budget {
    /// Once it has failed, every later call fails too.
    pub fn charge(&self, bytes: usize) -> Result<(), String> {
        if self.0.fetch_add(bytes, Ordering::Relaxed) + bytes > MAX_PLAN_MIB << 20 {
            Err(format!(
                "the Dockerfile expands to more than {MAX_PLAN_MIB} MiB; reduce its variables, port ranges or stages"
            ))
        } else {
            Ok(())
        }
    }

    pub fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}
