//! Finds the claim of a volume by the name that Compose prints.

use super::deleted;
use rkube_api::extensions::compose::NAME;
use rkube_api::kinds::CLAIM;
use rkube_api::object::{name, namespace};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use std::collections::BTreeSet;

/// A namespace and the name of a claim.
type ClaimName = (String, String);

/// The claims that have a Compose volume. If there are none and `may_be_deleted`, the deleted ones that had it.
async fn find(
    ctx: &Context,
    within: &str,
    volume: &str,
    may_be_deleted: bool,
) -> Result<BTreeSet<ClaimName>> {
    let mut claims = CLAIM.items(ctx.http().await?.get(&CLAIM.collection(within)).await?);
    claims.retain(|claim| claim["metadata"]["annotations"][NAME] == volume);
    if !claims.is_empty() || !may_be_deleted {
        return Ok(claims
            .iter()
            .map(|claim| (namespace(claim).into(), name(claim).into()))
            .collect());
    }
    let listing = deleted::list(ctx, within).await?;
    let mut claims = Vec::from_iter(listing.volumes.iter().map(|deleted| &deleted.data.claim));
    claims.retain(|claim| claim.owner.annotations.get(NAME).is_some_and(|name| name == volume));
    if claims.is_empty() {
        deleted::warn_of_gaps(ctx, &listing);
    }
    Ok(claims.into_iter().map(|claim| (claim.namespace.clone(), claim.name.clone())).collect())
}

/// `None` for a name that a claim could have, which is never reinterpreted.
///
/// Such a name includes its project, so all namespaces are searched unless the user has named one.
pub async fn of_compose_volume(
    ctx: &Context,
    current: &str,
    typed: &str,
    may_be_deleted: bool,
) -> Result<Option<ClaimName>> {
    if !typed.contains('_') {
        return Ok(None);
    }
    let within = if ctx.flags.namespace.is_some() { current } else { "" };
    let mut claims = match find(ctx, within, typed, may_be_deleted).await {
        Err(error) if error.is_forbidden() && within.is_empty() => {
            find(ctx, current, typed, may_be_deleted).await?
        }
        claims => claims?,
    };
    match claims.len() {
        1 => Ok(claims.pop_first()),
        0 => Err(Error::msg(format!(
            "no claim has the Compose volume {typed}; `rkubectl volume list -A` shows all"
        ))),
        _ => {
            let names = Vec::from_iter(
                claims.iter().map(|(namespace, name)| format!("-n {namespace} {name}")),
            );
            Err(Error::msg(format!(
                "several claims have the Compose volume {typed}: {}",
                names.join(", ")
            )))
        }
    }
}
