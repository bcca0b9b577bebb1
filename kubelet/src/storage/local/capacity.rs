//! Computes how much disk space can still be allocated to volumes. Pure.

use super::error::VolumeError;

/// The node's free disk space, assuming that every volume fills up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capacity {
    /// Bytes that are free now.
    disk: u64,
    /// Free bytes that are allocated to existing volumes.
    allocated: u64,
    /// Free bytes that are reserved to keep the node out of disk pressure.
    reserve: u64,
}

impl Capacity {
    /// `volumes` yields each volume's size and the disk space that it already occupies.
    pub fn of(disk: u64, reserve: u64, volumes: impl Iterator<Item = (u64, u64)>) -> Self {
        let allocated = volumes
            .map(|(bytes, used)| bytes.saturating_sub(used))
            .fold(0, |sum: u64, more| sum.saturating_add(more));
        Self { disk, allocated, reserve }
    }

    pub fn free(&self) -> u64 {
        self.disk.saturating_sub(self.allocated).saturating_sub(self.reserve)
    }

    /// The capacity once files of this size are gone.
    pub fn after_erasing(self, bytes: u64) -> Self {
        Self { disk: self.disk.saturating_add(bytes), ..self }
    }

    /// The bytes that must be freed before `more` can be allocated.
    pub fn shortage(&self, more: u64) -> u64 {
        more.saturating_add(self.allocated).saturating_add(self.reserve).saturating_sub(self.disk)
    }

    /// Checks that `more` bytes can be allocated to a volume.
    pub fn check(&self, name: &str, more: u64) -> Result<(), VolumeError> {
        if more <= self.free() {
            return Ok(());
        }
        let mib = |bytes: u64| bytes >> 20;
        Err(VolumeError::NoSpace(format!(
            "not enough space for volume {name}: it needs {} MiB, and {} MiB can still be allocated ({} MiB \
             are free on the disk, {} MiB of them are allocated to other volumes, {} MiB are reserved)",
            more.div_ceil(1 << 20),
            mib(self.free()),
            mib(self.disk),
            mib(self.allocated),
            mib(self.reserve),
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_allocated_to_volumes_is_not_free() {
        const GIB: u64 = 1 << 30;
        let volumes = [(10 * GIB, 4 * GIB), (2 * GIB, 3 * GIB)];
        let capacity = Capacity::of(20 * GIB, 4 * GIB, volumes.into_iter());
        assert_eq!(capacity.free(), 10 * GIB);
        assert!(capacity.check("v", 10 * GIB).is_ok());
        let error = capacity.check("v", 10 * GIB + 1).unwrap_err().to_string();
        let expected = "not enough space for volume v: it needs 10241 MiB, and 10240 MiB can still be allocated \
             (20480 MiB are free on the disk, 6144 MiB of them are allocated to other volumes, 4096 MiB are \
             reserved)";
        assert_eq!(error, expected);
        assert_eq!(Capacity::of(GIB, 2 * GIB, [].into_iter()).free(), 0);
        assert_eq!(Capacity::of(GIB, 0, [(u64::MAX, 0), (9, 0)].into_iter()).free(), 0);
    }
}
