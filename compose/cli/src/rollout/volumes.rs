//! Looks for the volumes of a plan whose claims do not exist yet, so that only an unused name creates a volume.
//!
//! A pod can mount only the claims of its namespace. A volume there is used under whichever name its claim has, and one of
//! another namespace stops the command. The exception is an `external` volume from `docker volume create` that has never
//! had data: its claim moves into the project's namespace.

use super::Planned;
use crate::binds;
use crate::docker::home_namespace;
use crate::mounted_volumes;
use crate::objects::report_volume;
use crate::session::Session;
use crate::volume_names::{self, holds, name_of, project_of};
use rkube_api::claims::SELECTED_NODE;
use rkube_api::extensions::docker::VOLUME_GROUP;
use rkube_api::kinds;
use rkube_api::object::{find_annotation, name, namespace, text, uid};
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::{External, names};
use rkube_why::remedy::command;
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Default)]
pub struct Found {
    /// For the planner's inputs.
    pub claims_by_volume: BTreeMap<String, String>,
    /// The claims to pass to [`adopt`].
    pub adopted: Vec<Value>,
}

/// `claims` are all those of the project's namespace.
pub async fn find(session: &Session<'_>, draft: &Planned, claims: &[Value]) -> Result<Found> {
    let mut found = Found::default();
    let mut missing = Vec::new();
    for (planned, volume) in &draft.volumes {
        if claims.iter().any(|claim| name(claim) == planned) {
            continue;
        }
        match claims.iter().find(|claim| holds(claim, volume)) {
            Some(claim) => drop(found.claims_by_volume.insert(volume.clone(), name(claim).into())),
            None => missing.push((planned.as_str(), volume.as_str())),
        }
    }
    if missing.is_empty() {
        return Ok(found);
    }
    let volumes = Vec::from_iter(missing.iter().map(|(_, volume)| *volume));
    let (elsewhere, ()) = tokio::try_join!(
        volume_names::claims_elsewhere(session, &volumes),
        mounted_volumes::check_unused(session, &volumes),
    )?;
    let home = home_namespace(session.cluster()).await?;
    let mut errors = Vec::new();
    for (planned, volume) in missing {
        let is_external = draft.external.iter().any(|external| is_claim(external, planned));
        let holders = Vec::from_iter(elsewhere.iter().filter(|claim| holds(claim, volume)));
        match holders[..] {
            [] => {}
            [claim] if is_external && namespace(claim) == home && can_move(claim) => {
                found.adopted.push(claim.clone());
            }
            [claim, ..] => errors.push(taken(volume, claim)),
        }
    }
    Error::collect(errors).map(|()| found)
}

fn is_claim(external: &External, claim: &str) -> bool {
    external.kind == kinds::CLAIM.name && external.name == claim
}

/// Whether a claim belongs to no project, and no pod has ever been scheduled with it.
fn can_move(claim: &Value) -> bool {
    let has_volume = !text(&claim["spec"]["volumeName"]).is_empty();
    project_of(claim).is_none() && !has_volume && find_annotation(claim, SELECTED_NODE).is_none()
}

fn taken(volume: &str, claim: &Value) -> Error {
    let export = command(namespace(claim), "volume export {}", &[name(claim)]);
    Error::msg(format!(
        "nothing was changed, because the volume {} is {}, and a container can mount only the volumes of its own namespace.\n\
         To use it, run this project there with --namespace {}. For a separate volume, choose another `name` or \
         project name; `{export}` and `volume import` copy the data.",
        printable(volume),
        volume_names::describe(claim),
        namespace(claim),
    ))
}

/// The name that the plan expects for an adopted claim.
fn new_name(claim: &Value) -> String {
    names::external(name_of(claim).unwrap_or_default())
}

pub fn is_adopted(external: &External, adopted: &[Value]) -> bool {
    adopted.iter().any(|claim| is_claim(external, &new_name(claim)))
}

/// Moves unused claims into the project's namespace.
pub async fn adopt(session: &Session<'_>, claims: &[Value]) -> Result<()> {
    for claim in claims {
        let old = &claim["metadata"];
        let metadata = json!({"name": new_name(claim), "labels": old["labels"], "annotations": old["annotations"]});
        let mut moved = kinds::CLAIM.typed(json!({"metadata": metadata, "spec": claim["spec"]}));
        moved["metadata"]["labels"][VOLUME_GROUP] = names::label_value(&session.project).into();
        binds::ensure_directory_class(session.ctx, &session.namespace).await?;
        // The deletion fails if a container has begun to use the claim, so the new one is created afterwards.
        let unchanged = json!({"uid": uid(claim), "resourceVersion": old["resourceVersion"]});
        let path = kinds::CLAIM.path(namespace(claim), name(claim));
        session.writer().delete(&path, &json!({"preconditions": unchanged})).await?;
        session.create(&moved).await?;
        report_volume(session, claim, &format!("Moved from the namespace {}", namespace(claim)));
    }
    Ok(())
}
