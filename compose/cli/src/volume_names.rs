//! Finds the claim that a volume's name stands for. As in Docker, a name is unique among all volumes that the user can
//! see, whichever project or command has created them.

use crate::docker::PROJECT as DOCKER_PROJECT;
use crate::readable::Search;
use crate::session::{Session, label};
use rkube_api::extensions::docker::VOLUME_GROUP;
use rkube_api::kinds;
use rkube_api::object::{find_annotation, is_terminating, name, namespace};
use rkube_api::terminal::printable;
use rkube_cli::error::Result;
use rkube_compose_planner::{labels, names};
use serde_json::Value;

/// The name of the volume that a claim stands for. `None` for an upload, and for a claim of a manifest.
pub fn name_of(claim: &Value) -> Option<&str> {
    let given = find_annotation(claim, labels::NAME).unwrap_or(name(claim));
    match label(claim, labels::VOLUME) {
        Some(labels::NAMED) => Some(given),
        Some(labels::ANONYMOUS | labels::DANGLING) => Some(name(claim)),
        Some(_) => None,
        None => label(claim, VOLUME_GROUP).and(Some(given)),
    }
}

/// Whether a claim stands for a volume.
pub fn holds(claim: &Value, volume: &str) -> bool {
    let Some(own) = name_of(claim) else { return false };
    // `compose volume create` of release 0.3.0 stored only the claim's form of the name.
    let lacks_name = find_annotation(claim, labels::NAME).is_none();
    own == volume || (lacks_name && own == names::external(volume))
}

/// The Compose project that a volume belongs to. `None` for one of Docker's commands.
pub fn project_of(claim: &Value) -> Option<&str> {
    let project = label(claim, labels::PROJECT).or(label(claim, VOLUME_GROUP));
    project.filter(|project| *project != DOCKER_PROJECT)
}

/// Names a claim with its namespace and its project.
pub fn describe(claim: &Value) -> String {
    let object = format!("the claim {} in the namespace {}", name(claim), namespace(claim));
    printable(&match project_of(claim) {
        Some(project) => format!("{object} (project {project})"),
        None => object,
    })
}

/// The claims of the session's namespace.
pub async fn claims_of(session: &Session<'_>) -> Result<Vec<Value>> {
    Ok(kinds::CLAIM.items(session.http.get(&kinds::CLAIM.collection(&session.namespace)).await?))
}

/// The claims of all other namespaces that the user may read, without those that are being deleted. `volumes` are the
/// names that the caller is looking for.
pub async fn claims_elsewhere(session: &Session<'_>, volumes: &[&str]) -> Result<Vec<Value>> {
    let suggested = likely_namespaces(session, volumes);
    let mut claims =
        Search::new(kinds::CLAIM, "").everywhere(session.cluster(), &suggested).await?;
    claims.retain(|claim| namespace(claim) != session.namespace && !is_terminating(claim));
    Ok(claims)
}

/// All claims that stand for a volume, those of the session's namespace first.
pub async fn find_everywhere(session: &Session<'_>, volume: &str) -> Result<Vec<Value>> {
    let volumes = [volume];
    let (mut claims, others) =
        tokio::try_join!(claims_of(session), claims_elsewhere(session, &volumes))?;
    claims.extend(others);
    claims.retain(|claim| holds(claim, volume));
    Ok(claims)
}

/// Where to look for volumes if the user may not list namespaces.
pub fn likely_namespaces(session: &Session<'_>, volumes: &[&str]) -> Vec<String> {
    let of_names = volumes.iter().flat_map(|volume| possible_namespaces(volume));
    of_names.chain([session.namespace.clone(), DOCKER_PROJECT.to_owned()]).collect()
}

/// The namespaces of the projects whose `PROJECT_KEY` a name could be.
fn possible_namespaces(volume: &str) -> impl Iterator<Item = String> {
    volume.match_indices('_').map(|(end, _)| names::namespace(&volume[..end]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn name_suggests_each_project_that_could_have_given_it() {
        let suggested = Vec::from_iter(possible_namespaces("my_shop_db-data"));
        assert_eq!(suggested, ["my".to_owned(), names::namespace("my_shop")]);
    }

    #[test]
    fn claim_without_a_stored_name_holds_each_volume_with_its_form() {
        let mut claim = json!({"metadata": {"name": "my-data", "labels": {VOLUME_GROUP: "shop"}}});
        assert!(holds(&claim, "my_data") && holds(&claim, "my-data"));
        claim["metadata"]["annotations"] = json!({labels::NAME: "my-data"});
        assert!(!holds(&claim, "my_data") && holds(&claim, "my-data"));
        assert!(!holds(&json!({"metadata": {"name": "my-data"}}), "my-data"), "that of a manifest");
    }
}
