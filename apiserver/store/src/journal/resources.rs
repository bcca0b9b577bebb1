//! The resources that the journal does not record as they are.

use crate::Key;

/// Recorded without their values.
pub(super) const SECRETS: &str = "secrets";
/// The API server's records of the cluster's private keys.
const SHARED_KEYS: &str = "sharedkeys";
/// Leases change every few seconds and explain nothing.
const LEASES: &str = "leases.coordination.k8s.io";

pub(super) fn is_omitted(resource: &str) -> bool {
    matches!(resource, LEASES | SHARED_KEYS) || Key::is_internal(resource)
}

/// True if objects of the resource have bytes that must not enter the journal.
pub(crate) fn is_confidential(resource: &str) -> bool {
    matches!(resource, SECRETS | SHARED_KEYS)
}
