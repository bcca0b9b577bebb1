//! The part of `drain` that concerns built-in volumes, which pods cannot take to another node.

use super::call::perform;
use rkube_api::claims::LOCAL_NODE;
use rkube_api::extensions::linked_paths;
use rkube_api::extensions::standby::ROLES;
use rkube_api::object::{list, text};
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::resource::Info;
use rkube_wire::volumes::Action;
use std::collections::BTreeMap;

/// A namespace and a name.
type Claim = (String, String);

fn claims_of(pod: &Info) -> impl Iterator<Item = Claim> {
    let volumes = list(&pod.object["spec"]["volumes"]).iter();
    let names = volumes.filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str());
    names.map(|name| (pod.namespace.clone().unwrap_or_default(), name.to_owned()))
}

/// The claims of these pods that have their data on the node. Each is marked if it and the other such claims of its
/// pods have standby copies.
async fn claims_on(ctx: &Context, node: &str, pods: &[Info]) -> Result<BTreeMap<Claim, bool>> {
    let mut claims = BTreeMap::new();
    if pods.iter().flat_map(claims_of).next().is_none() {
        return Ok(claims);
    }
    let volumes = ctx.http().await?.get("/api/v1/persistentvolumes").await?;
    let there = list(&volumes["items"]).iter().filter_map(|volume| {
        let marks = &volume["metadata"]["annotations"];
        let claim = &volume["spec"]["claimRef"];
        let claim: Claim = ["namespace", "name"].map(|key| text(&claim[key]).to_owned()).into();
        (marks[LOCAL_NODE] == node).then_some((claim, marks[ROLES].is_string()))
    });
    let there = BTreeMap::from_iter(there);
    for pod in pods {
        let local_claims = Vec::from_iter(claims_of(pod).filter(|claim| there.contains_key(claim)));
        let has_copies = local_claims.iter().all(|claim| there[claim]);
        local_claims
            .into_iter()
            .for_each(|claim| *claims.entry(claim).or_insert(true) &= has_copies);
    }
    Ok(claims)
}

/// Moves the volumes that have standby copies, or `all`, and names the rest. Returns whether any was moved.
///
/// Unless `all` is set, a failure is only a warning: the leader tries again once the pods are evicted.
pub async fn move_away(
    ctx: &Context,
    node: &str,
    pods: &[Info],
    (all, is_dry_run): (bool, bool),
) -> Result<bool> {
    // A path of the node keeps such a pod here, wherever its volumes are.
    let movable = pods.iter().filter(|pod| linked_paths::paths(&pod.object).is_empty());
    let pods = &Vec::from_iter(movable.cloned());
    let claims = match claims_on(ctx, node, pods).await {
        // A user who may not read volumes can still drain.
        Err(error) if error.is_forbidden() && !all => BTreeMap::new(),
        claims => claims?,
    };
    let (moved, staying): (Vec<_>, Vec<_>) = claims.iter().partition(|(_, copied)| all || **copied);
    if !staying.is_empty() {
        let names = staying.iter().map(|((namespace, name), _)| format!("{namespace}/{name}"));
        let names = Vec::from_iter(names).join(", ");
        ctx.io.note(format!("Warning: the pods of these volumes wait until node {node} returns (use --move-volumes to move them): {names}"));
    }
    for (claim @ (namespace, name), _) in &moved {
        if is_dry_run {
            ctx.io.line(format!("moving volume {namespace}/{name} (dry run)"));
        // An earlier move may have included it.
        } else if claims_on(ctx, node, pods).await?.contains_key(claim)
            && let Err(error) = perform(ctx, namespace, name, Action::Move(None)).await
        {
            let message = format!("failed to move {namespace}/{name}: {}", error.unprefixed());
            if all { return Err(Error::msg(message)) } else { ctx.io.warn(&message) }
        }
    }
    Ok(!moved.is_empty())
}
