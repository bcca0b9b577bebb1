//! Finds the claim of a volume by the name that Compose prints.

use rkube_api::extensions::compose::NAME;
use rkube_api::kinds::CLAIM;
use rkube_api::object::{name, namespace};
use rkube_kubectl_core::context::Context;
use rkube_kubectl_core::error::{Error, Result};
use serde_json::Value;

async fn list(ctx: &Context, namespace: &str) -> Result<Vec<Value>> {
    Ok(CLAIM.items(ctx.http().await?.get(&CLAIM.collection(namespace)).await?))
}

/// The namespace and the name of the claim. `None` for a name that a claim could have, which is never reinterpreted.
///
/// Such a name includes its project, so all namespaces are searched unless the user has named one.
pub async fn of_compose_volume(
    ctx: &Context,
    current: &str,
    typed: &str,
) -> Result<Option<(String, String)>> {
    if !typed.contains('_') {
        return Ok(None);
    }
    let within = if ctx.flags.namespace.is_some() { current } else { "" };
    let mut claims = match list(ctx, within).await {
        Err(error) if error.is_forbidden() && within.is_empty() => list(ctx, current).await?,
        claims => claims?,
    };
    claims.retain(|claim| claim["metadata"]["annotations"][NAME] == typed);
    match &claims[..] {
        [claim] => Ok(Some((namespace(claim).into(), name(claim).into()))),
        [] => Err(Error::msg(format!(
            "no claim has the Compose volume {typed}; `rkubectl volume list -A` shows all"
        ))),
        _ => {
            let names = Vec::from_iter(
                claims.iter().map(|claim| format!("-n {} {}", namespace(claim), name(claim))),
            );
            Err(Error::msg(format!(
                "several claims have the Compose volume {typed}: {}",
                names.join(", ")
            )))
        }
    }
}
