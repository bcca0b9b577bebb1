//! Turns the [`Fence`] of a request into a precondition of its write.

use super::Storage;
use rkube_api::extensions::fence::Fence;
use rkube_api::{ApiError, Reason};
use rkube_store::{Key, Precondition};
use serde_json::Value;

impl Storage {
    /// The precondition that the Lease is as it is now.
    ///
    /// # Errors
    ///
    /// 410 unless the Lease has the fence's holder. Clients take 403 and 409 for answers about the written object.
    pub(super) async fn fence_precondition(&self, fence: &Fence) -> Result<Precondition, ApiError> {
        let key = Key::new("leases.coordination.k8s.io", &fence.namespace, &fence.lease);
        if let Some(stored) = self.fresh_view().await?.get(&key) {
            let lease: Value =
                serde_json::from_slice(&stored.json()).map_err(ApiError::internal)?;
            if lease["spec"]["holderIdentity"] == fence.holder {
                return Ok(Precondition::RevisionIs(key, stored.revision));
            }
        }
        let Fence { namespace, lease, .. } = fence;
        let why = format!("the client has lost the Lease {namespace}/{lease}: nothing was written");
        Err(ApiError::new(Reason::Gone, why))
    }
}
