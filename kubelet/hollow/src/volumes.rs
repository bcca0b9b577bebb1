//! Simulated local volumes, of which only the sizes are tracked. Pure.

use std::collections::BTreeMap;

/// Each node's capacity, matching its `ephemeral-storage`.
pub const DISK_CAPACITY_BYTES: u64 = 100 << 30;

/// The volumes of one node, by name, with their sizes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Volumes(BTreeMap<String, u64>);

impl Volumes {
    /// Creates or expands a volume and returns its size.
    ///
    /// # Errors
    /// There is not enough space.
    pub fn put(&mut self, name: &str, bytes: u64) -> Result<u64, String> {
        let has = self.0.get(name).copied().unwrap_or(0);
        let more = bytes.saturating_sub(has);
        let free = self.free();
        if more > free {
            let more = more >> 20;
            let free = free >> 20;
            return Err(format!(
                "not enough space for volume {name}: it needs {more} MiB, and {free} MiB are free\n"
            ));
        }
        self.0.insert(name.to_owned(), has.max(bytes));
        Ok(has.max(bytes))
    }

    /// Removes a volume, if it exists.
    pub fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// The bytes that can still be allocated.
    pub fn free(&self) -> u64 {
        DISK_CAPACITY_BYTES.saturating_sub(self.0.values().sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocations_never_exceed_the_disk() {
        let mut volumes = Volumes::default();
        assert_eq!(volumes.put("a", 60 << 30), Ok(60 << 30));
        assert_eq!(volumes.put("a", 1), Ok(60 << 30), "a volume never shrinks");
        assert_eq!(
            volumes.put("b", 41 << 30).unwrap_err(),
            "not enough space for volume b: it needs 41984 MiB, and 40960 MiB are free\n"
        );
        assert_eq!(volumes.put("a", 100 << 30), Ok(DISK_CAPACITY_BYTES));
        assert_eq!(volumes.free(), 0);
        volumes.remove("a");
        volumes.remove("a");
        assert_eq!(volumes.free(), DISK_CAPACITY_BYTES);
    }
}
