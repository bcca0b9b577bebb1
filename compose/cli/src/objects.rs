//! Applies and prunes the objects around the workloads, and keeps commands away from objects of other owners.

use super::applied::{is_as_applied, stamped};
use super::args::ProjectFlags;
use super::binds;
use super::mounted_volumes;
use super::own_settings;
use super::project::Deployed;
use super::release::Retention;
use super::rollout::decide::{reference, unused};
use super::session::{Session, kind_named, kind_of};
use super::state::pod_of;
use super::tracker::Tracker;
use super::volume_names;
use futures::future::try_join_all;
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{find_annotation, is_terminating, list, name, uid};
use rkube_api::pod_security;
use rkube_cli::client::query;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::{External, external_claim, labels, names};
use rkube_why::remedy::command;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The kinds of a project's objects that the tracker does not watch.
pub const SUPPORTING_KINDS: [Kind; 5] =
    [kinds::SECRET, kinds::CONFIG_MAP, kinds::NETWORK_POLICY, kinds::INGRESS, kinds::CLAIM];

/// What is known about the project's namespace.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Namespace {
    Missing,
    /// It was created for the project.
    Own,
    /// It was created otherwise, or cannot be read.
    Foreign,
}

impl Namespace {
    pub async fn read(session: &Session<'_>) -> Result<Self> {
        match session.get(kinds::NAMESPACE, &session.namespace).await {
            Ok(None) => Ok(Namespace::Missing),
            Ok(Some(object)) if is_terminating(&object) => Err(Error::msg(format!(
                "the namespace {} is being deleted; try again when it is gone",
                session.namespace
            ))),
            Ok(Some(object)) if session.owns(&object) => Ok(Namespace::Own),
            Err(error) if !error.is_forbidden() => Err(error),
            _ => Ok(Namespace::Foreign),
        }
    }

    /// Rejects a foreign namespace, unless the user has chosen it now or earlier. A directory's name must not be enough
    /// to give a project access to the Secrets and network of another application.
    pub async fn check(self, session: &Session<'_>, has_objects: bool) -> Result<()> {
        let namespace = &session.namespace;
        if self != Namespace::Foreign || has_objects {
            return Ok(());
        }
        let is_chosen = session.ctx.namespace().await? == *namespace;
        if is_chosen {
            return Ok(());
        }
        Err(Error::msg(format!(
            "the namespace {namespace} was not created for this project; confirm it with --namespace {namespace}, \
             or choose another project name with -p"
        )))
    }
}

/// Rejects planned objects whose names are taken by objects outside the project.
pub async fn check_ownership(
    session: &Session<'_>,
    planned: &[Value],
    owned: &[Value],
) -> Result<()> {
    let owned = BTreeSet::from_iter(owned.iter().map(reference));
    let unknown = planned.iter().filter(|object| !owned.contains(&reference(object)));
    let checks =
        unknown.map(async |object| match session.get(kind_of(object)?, name(object)).await? {
            Some(live) if !session.owns(&live) => Err(Error::msg(format!(
                "{} exists in the namespace {} and does not belong to the project {}",
                rkube_why::object::shown(object),
                session.namespace,
                session.project
            ))),
            _ => Ok(()),
        });
    try_join_all(checks).await.map(drop)
}

/// Checks that the user has created the objects of `external` volumes, secrets and configs.
pub async fn check_external(session: &Session<'_>, external: &[External]) -> Result<()> {
    let checks = external.iter().map(async |External { kind, name, key }| {
        let what = format!("the external {kind} {name} in the namespace {}", session.namespace);
        let object = session.get(kind_named(kind)?, name).await?;
        let object = object.ok_or_else(|| {
            let scope = &session.namespace;
            let file = format!("{}=FILE", key.as_deref().unwrap_or_default());
            let create = match *kind {
                "Secret" => {
                    command(scope, "create secret generic {} --from-file {}", &[name, &file])
                }
                "ConfigMap" => command(scope, "create configmap {} --from-file {}", &[name, &file]),
                _ => command(scope, "compose -p {} volume create {}", &[&session.project, name]),
            };
            Error::msg(format!("{what} does not exist; create it with `{create}`"))
        })?;
        if let Some(key) = key
            && object["data"][key].is_null()
            && object["binaryData"][key].is_null()
        {
            return Err(Error::msg(format!("{what} has no key {key:?}")));
        }
        Ok::<_, Error>(())
    });
    try_join_all(checks).await.map(drop)
}

/// Rejects an `external` network that is the private default network of a running project. A user who may not see that
/// project has only the planner's warning.
pub async fn check_joined(session: &Session<'_>, projects: &[String]) -> Result<()> {
    for project in projects {
        let selector = format!("{}default", labels::NETWORK);
        let path = kinds::POD.collection(&names::namespace(project))
            + &query(&[("labelSelector", selector), ("limit", "1".into())]);
        let members = match session.http.get(&path).await {
            Err(error) if error.is_forbidden() => continue,
            result => result?,
        };
        if !list(&members["items"]).is_empty() {
            return Err(Error::msg(format!(
                "the default network of the project {project:?} is private, so no connection would reach it; \
                 give it another `name` in both projects"
            )));
        }
    }
    Ok(())
}

/// `compose volume create`
pub async fn create_volume(ctx: &Context, flags: &ProjectFlags, volume: &str) -> Result<()> {
    let session = Deployed::find(ctx, flags, &[]).await?.session;
    if let Some(claim) = volume_names::find_everywhere(&session, volume).await?.first() {
        return Err(Error::msg(format!(
            "the volume {volume} already exists: it is {}",
            volume_names::describe(claim)
        )));
    }
    mounted_volumes::check_unused(&session, &[volume]).await?;
    ensure_namespace(&session).await?;
    binds::ensure_directory_class(ctx, &session.namespace).await?;
    let claim = session.create(&external_claim(&session.project, volume)).await?;
    report_volume(&session, &claim, "Created");
    Ok(())
}

/// Whether the namespace rejects pods that mount paths of a node.
pub async fn is_confined(session: &Session<'_>) -> Result<bool> {
    let namespace = session.get(kinds::NAMESPACE, &session.namespace).await?.unwrap_or_default();
    Ok(pod_security::confines(namespace["metadata"]["labels"][pod_security::ENFORCE].as_str()))
}

/// Creates the namespace outside a rollout, unless it exists.
pub async fn ensure_namespace(session: &Session<'_>) -> Result<()> {
    if Namespace::read(session).await? == Namespace::Missing {
        let labels = json!({labels::PROJECT: names::label_value(&session.project)});
        let annotations = json!({labels::NAME: session.project});
        let metadata =
            json!({"name": session.namespace, "labels": labels, "annotations": annotations});
        create_namespace(session, &kinds::NAMESPACE.typed(json!({"metadata": metadata}))).await?;
    }
    Ok(())
}

/// Creates the namespace, unless another command has done so.
pub async fn create_namespace(session: &Session<'_>, planned: &Value) -> Result<()> {
    match session.create(planned).await {
        Ok(_) => session.report("Namespace", &session.namespace, "Created"),
        Err(error) if error.is_already_exists() => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Whether an object is a claim, or has pods with claims of their own.
pub fn needs_storage_class(object: &Value) -> bool {
    let mut volumes = list(&pod_of(object)["spec"]["volumes"]).iter();
    object["kind"] == kinds::CLAIM.name || volumes.any(|volume| volume["ephemeral"].is_object())
}

/// The planned objects that are missing or differ, each with its hash. An existing claim is never changed.
pub fn changed(planned: &[Value], existing: &[Value]) -> Result<Vec<Value>> {
    let existing = BTreeMap::from_iter(existing.iter().map(|object| (reference(object), object)));
    let mut changed = Vec::new();
    for object in planned {
        let object = stamped(object);
        match existing.get(&reference(&object)) {
            Some(live) if is_terminating(live) => {
                let shown = rkube_why::object::shown(live);
                return Err(Error::msg(format!(
                    "{shown} is being deleted; try again when it is gone"
                )));
            }
            Some(live) if live["kind"] == kinds::CLAIM.name => {}
            Some(live) if is_as_applied(live, &object) => {}
            _ => changed.push(object),
        }
    }
    Ok(changed)
}

/// Applies objects concurrently. `workloads` are the Deployments, Jobs and pods that will be created afterwards.
pub async fn apply(session: &Session<'_>, objects: &[Value], workloads: &[&Value]) -> Result<()> {
    if objects.iter().chain(workloads.iter().copied()).any(needs_storage_class) {
        binds::ensure_directory_class(session.ctx, &session.namespace).await?;
    }
    let (routes, others) = split_routes(objects);
    try_join_all(others.into_iter().map(|object| session.apply(object))).await?;
    for route in routes.into_iter().rev() {
        session.apply(route).await?;
    }
    for claim in objects.iter().filter(|object| object["kind"] == kinds::CLAIM.name) {
        report_volume(session, claim, "Created");
    }
    Ok(())
}

/// Separates the Ingresses, shortest URL first, and an exact path after its prefix. A route exists only while the later
/// ones do, because they may guard a part of its paths.
fn split_routes(objects: &[Value]) -> (Vec<&Value>, Vec<&Value>) {
    let (mut routes, others): (Vec<_>, _) =
        objects.iter().partition(|object| object["kind"] == kinds::INGRESS.name);
    routes.sort_by_key(|route| {
        let (_scheme, rest) = find_annotation(route, labels::URL)?.split_once("://")?;
        Some((rest.len(), rkube_compose_planner::has_exact_path(route)))
    });
    (routes, others)
}

pub fn report_volume(session: &Session<'_>, claim: &Value, event: &str) {
    session.report("Volume", find_annotation(claim, labels::NAME).unwrap_or(name(claim)), event);
}

/// Waits for each of the deleted claims to disappear, and reports that. `timed_out` makes the error from the name
/// of a claim that outlasts `timeout`.
pub async fn await_removal(
    session: &Session<'_>,
    claims: &[&Value],
    timeout: Duration,
    timed_out: impl Fn(&str) -> String,
) -> Result<()> {
    // An external claim lacks the project's label.
    let path = format!("{}?labelSelector=", kinds::CLAIM.collection(&session.namespace));
    let remaining = Tracker::of(session.http, &[(kinds::CLAIM, path)]).await?;
    for claim in claims {
        let gone = remaining
            .wait_for(|snapshot| snapshot.others.iter().all(|live| uid(live) != uid(claim)));
        tokio::time::timeout(timeout, gone)
            .await
            .map_err(|_| Error::msg(timed_out(name(claim))))??;
        report_volume(session, claim, "Removed");
    }
    Ok(())
}

/// The objects among `existing` and the tracker's Services that are [`unused`], and that no release needs.
pub fn prunable(
    tracker: &Tracker,
    existing: &[Value],
    planned: &[Value],
    current: &BTreeSet<&str>,
) -> Result<Vec<Value>> {
    let retention = Retention::of(existing);
    tracker.read(|snapshot| {
        let candidates =
            existing.iter().chain(snapshot.services()).filter(|object| !retention.keeps(object));
        unused(candidates, planned, current, snapshot).into_iter().cloned().collect()
    })
}

/// Deletes the objects that are [`prunable`].
pub async fn prune(
    session: &Session<'_>,
    tracker: &Tracker,
    existing: &[Value],
    planned: &[Value],
    current: &BTreeSet<&str>,
) -> Result<()> {
    prune_where(session, tracker, existing, planned, current, |_| true).await
}

/// Like [`prune`], for only the objects that `is_candidate` accepts.
pub async fn prune_where(
    session: &Session<'_>,
    tracker: &Tracker,
    existing: &[Value],
    planned: &[Value],
    current: &BTreeSet<&str>,
    is_candidate: impl Fn(&Value) -> bool,
) -> Result<()> {
    let mut unused = prunable(tracker, existing, planned, current)?;
    unused.retain(is_candidate);
    let (routes, others) = split_routes(&unused);
    remove_routes(session, routes).await?;
    session.delete_all(others).await
}

/// Deletes routes, except those that have guards of the user.
pub async fn remove_routes(session: &Session<'_>, routes: Vec<&Value>) -> Result<()> {
    for route in routes.into_iter().filter(|route| own_settings::release(session, route)) {
        session.delete_all([route]).await?;
        session.report("Route", find_annotation(route, labels::URL).unwrap_or_default(), "Removed");
    }
    Ok(())
}
