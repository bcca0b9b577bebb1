//! The part of `drain` that concerns built-in volumes, which pods cannot take to another node.

use super::call::perform;
use rkube_api::claims::LOCAL_NODE;
use rkube_api::object::{list, text};
use rkube_kubectl_core::context::Context;
use rkube_kubectl_core::error::{Error, Result};
use rkube_kubectl_core::resource::Info;
use rkube_report::volumes::Action;
use std::collections::BTreeSet;

/// The claims of these pods that have their data on the node, as namespace and name.
async fn claims_on(ctx: &Context, node: &str, pods: &[Info]) -> Result<BTreeSet<(String, String)>> {
    let mut claims = BTreeSet::new();
    for pod in pods {
        let names = list(&pod.object["spec"]["volumes"])
            .iter()
            .filter_map(|v| v["persistentVolumeClaim"]["claimName"].as_str());
        claims
            .extend(names.map(|name| (pod.namespace.clone().unwrap_or_default(), name.to_owned())));
    }
    if claims.is_empty() {
        return Ok(claims);
    }
    let volumes = ctx.http().await?.get("/api/v1/persistentvolumes").await?;
    let there = list(&volumes["items"])
        .iter()
        .filter(|volume| volume["metadata"]["annotations"][LOCAL_NODE] == node);
    let there = there.map(|volume| {
        ["namespace", "name"].map(|key| text(&volume["spec"]["claimRef"][key]).to_owned()).into()
    });
    Ok(there.filter(|claim| claims.contains(claim)).collect())
}

/// Names the volumes that keep pods from running elsewhere, if the user may read volumes.
pub async fn warn(ctx: &Context, node: &str, pods: &[Info]) {
    let claims = claims_on(ctx, node, pods).await.unwrap_or_default();
    if !claims.is_empty() {
        let names =
            Vec::from_iter(claims.iter().map(|(namespace, name)| format!("{namespace}/{name}")))
                .join(", ");
        ctx.io.note(format!("Warning: the pods of these volumes wait until node {node} returns (use --move-volumes to move them): {names}"));
    }
}

pub async fn move_away(ctx: &Context, node: &str, pods: &[Info], is_dry_run: bool) -> Result<()> {
    for claim @ (namespace, name) in &claims_on(ctx, node, pods).await? {
        if is_dry_run {
            ctx.io.line(format!("moving volume {namespace}/{name} (dry run)"));
        // An earlier move may have included it.
        } else if claims_on(ctx, node, pods).await?.contains(claim) {
            let moved = perform(ctx, namespace, name, Action::Move(None)).await;
            moved.map_err(|error| {
                Error::msg(format!("failed to move {namespace}/{name}: {}", error.unprefixed()))
            })?;
        }
    }
    Ok(())
}
