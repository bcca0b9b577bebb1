//! The ResourceClaim controller: creates pods' claims from templates ([`pods`]), and deallocates the claims of finished
//! pods ([`release`]).

mod pods;
mod release;
#[cfg(test)]
mod tests;

use crate::{common::namespace, context::Context};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimConsumerReference as Consumer};
use rkube_api::object::typed::controller_of;
use rkube_runtime::{ObjectKey, Pod};

/// Runs the controller until the future is dropped or one of its halves fails.
pub(crate) async fn start(ctx: Context) {
    ctx.caches.store::<Pod>().wait_synced().await;
    ctx.caches.store::<ResourceClaim>().wait_synced().await;
    tokio::select! {
        () = pods::start(&ctx) => {}
        () = release::start(&ctx) => {}
    }
}

fn is_bound(pod: &Pod) -> bool {
    pod.node().is_some()
}

/// The pod that a claim was created for.
fn owner(claim: &ResourceClaim) -> Option<ObjectKey> {
    let owner =
        controller_of(&claim.metadata).filter(|o| o.api_version == "v1" && o.kind == "Pod")?;
    Some(ObjectKey::new(namespace(&claim.metadata), &owner.name))
}
