//! The annotations for the proxy that a user has added to the Ingress of a route. The project's files lack them, so they
//! would vanish with the Ingress.

use super::rollout::decide::counterpart;
use super::session::{FIELD_MANAGER, Session};
use rkube_api::ingress::{Annotations, is_proxy_setting};
use rkube_api::kinds;
use rkube_api::object::{fields, find_annotation, list, name};
use rkube_api::terminal::printable;
use rkube_compose_planner::labels;
use rkube_why::remedy::command;
use serde_json::{Map, Value, json};

/// Those of an Ingress's annotations for the proxy that `up` has not written.
fn added(object: &Value) -> Map<String, Value> {
    if object["kind"] != kinds::INGRESS.name {
        return Map::new();
    }
    let metadata = &object["metadata"];
    let own = Vec::from_iter(
        list(&metadata["managedFields"]).iter().filter(|entry| entry["manager"] == FIELD_MANAGER),
    );
    let is_own = |key: &str| {
        own.iter().any(|entry| {
            entry["fieldsV1"]["f:metadata"]["f:annotations"][format!("f:{key}")].is_object()
        })
    };
    let added =
        fields(&metadata["annotations"]).filter(|(key, _)| is_proxy_setting(key) && !is_own(key));
    added.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Whether a user has added access control to an Ingress.
pub fn has_added_guard(object: &Value) -> bool {
    let metadata =
        json!({"namespace": object["metadata"]["namespace"], "annotations": added(object)});
    Annotations::of_json(&json!({"metadata": metadata}))
        .is_none_or(|annotations| annotations.restrict_access())
}

/// Says what a route has beyond the project's files, if anything.
fn describe(object: &Value) -> Option<String> {
    let keys = Vec::from_iter(added(object).into_iter().map(|(key, _)| key));
    let url = find_annotation(object, labels::URL)?;
    (!keys.is_empty())
        .then(|| printable(&format!("{url} has {}, which the Compose file lacks", keys.join(", "))))
}

/// Warns of the planned routes whose existing Ingress has added access control.
pub fn warn_about_served(session: &Session<'_>, existing: &[Value], planned: &[Value]) {
    for ingress in existing
        .iter()
        .filter(|object| has_added_guard(object) && counterpart(planned, object).is_some())
    {
        if let Some(state) = describe(ingress) {
            session.ctx.io.warn(&format!(
                "{state}; move it to `x-rkube`, so that it also applies to a new domain or cluster"
            ));
        }
    }
}

/// Whether an object that the project no longer needs may be deleted. An Ingress with added access control stays, or the
/// next `up` would publish its route without that. Either way, the user learns what was added.
pub fn release(session: &Session<'_>, object: &Value) -> bool {
    let Some(state) = describe(object) else { return true };
    if !has_added_guard(object) {
        session.ctx.io.warn(&format!("{state}; it is removed with the route"));
        return true;
    }
    let delete = command(&session.namespace, "delete ingress {}", &[name(object)]);
    session.ctx.io.warn(&format!(
        "{state}, so its Ingress is kept; move that access control to `x-rkube`, and run `{delete}`"
    ));
    false
}
