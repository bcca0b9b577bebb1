//! A cluster that is restored from a backup is a new generation, which its revisions show.

/// How far a restore raises the revision: by more than a cluster writes during the useful life of a backup, so that
/// clients never see the revision decrease.
pub const REVISIONS_SKIPPED: u64 = 1_000_000_000;
