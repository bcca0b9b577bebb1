//! `compose down` and `rm`, and the functions with which they and `up` delete or retire volumes.
//!
//! # Guarantees
//!
//! - `down` and `rm` request the deletion of a claim only with `--volumes`, and only if [`is_deletable_volume`] holds
//!   for it. `rm` deletes only anonymous volumes. Without the flag, anonymous volumes are marked as dangling.
//! - A claim is neither deleted nor marked while the tracker has a workload or a pod of the project that uses it.
//! - Each request carries the claim's UID, so it cannot affect a later claim of the same name.
//!
//! # Assumptions
//!
//! - No `docker run` starts to use a claim between the check and the request. It takes no lock.
//! - The pods of manifests are not checked. The claim's protection finalizer delays a deletion until they are gone.
//! - The data of an ephemeral volume is not protected: the garbage collector deletes its claim with the pod.

use crate::args::{DownArgs, ProjectFlags, RemoveImages, RmArgs};
use crate::lifecycle::Lifecycle;
use crate::objects::{SUPPORTING_KINDS, await_removal, prune, report_volume};
use crate::order::{closure, depends_on};
use crate::own_settings;
use crate::project::{Deployed, active_services};
use crate::release::Retention;
use crate::rollout::decide::{is_deletable_volume, reference, references, references_in};
use crate::session::{Session, label};
use crate::state::{OwnedWorkload, Workload, is_at_rest};
use crate::tracker::Tracker;
use crate::{lock, mounted_volumes};
use rkube_api::kinds;
use rkube_api::object::{claims_of, name};
use rkube_api::terminal::printable;
use rkube_cli::client::query;
use rkube_cli::context::Context;
use rkube_cli::error::Result;
use rkube_compose_planner::labels;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long the deletion of an unused claim may take.
const CLAIM_DELETION_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn down(ctx: &Context, flags: &ProjectFlags, args: &DownArgs) -> Result<()> {
    let (deployed, hold) = Deployed::find_locked(ctx, flags, &args.services.names, "down").await?;
    lock::complete(&deployed.session, hold, take_down(&deployed, args)).await
}

async fn take_down(deployed: &Deployed<'_>, args: &DownArgs) -> Result<()> {
    let names = &args.services.names;
    let Deployed { session, tracker, .. } = deployed;
    let (mut removed, mut orphans) = removed_and_orphans(deployed, names)?;
    if args.remove_orphans {
        removed.append(&mut orphans);
    } else {
        warn_about_orphans(session, &orphans);
    }

    let claims = session.list_metadata(&[kinds::CLAIM]).await?;
    let discarded = if !args.volumes {
        anonymous_volumes(&claims, &removed)
    } else if names.is_empty() {
        deletable_volumes(&claims)
    } else {
        mounted_by(deletable_volumes(&claims), &removed)
    };
    let lifecycle = Lifecycle::new(session, tracker, args.timeout.seconds).discarding(&discarded);
    lifecycle.remove_all(&removed).await?;
    // A release is of no use without its volumes or its images.
    let keeps_releases = !args.volumes && args.rmi.is_none();
    delete_supporting_objects(session, tracker, &lifecycle, keeps_releases).await?;
    if args.volumes {
        delete_volumes(session, tracker, discarded).await?;
    } else {
        retire_volumes(session, tracker, discarded).await?;
    }
    if args.volumes && names.is_empty() {
        mounted_volumes::release(session).await?;
    }
    match args.rmi {
        Some(which) => remove_images(deployed, &removed, names, which).await,
        None => Ok(()),
    }
}

/// The workloads and one-off pods that `down` removes in any case, and those that it removes with `--remove-orphans`.
fn removed_and_orphans(
    deployed: &Deployed<'_>,
    names: &[String],
) -> Result<(Vec<OwnedWorkload>, Vec<OwnedWorkload>)> {
    let is_whole_project = names.is_empty();
    let mut removed = deployed.select(names);
    if !is_whole_project {
        removed = closure(removed, &deployed.workloads, |member, candidate| {
            depends_on(candidate, member)
        });
    }
    let mut orphans = Vec::new();
    for workload in &deployed.workloads {
        if !workload.is_among(&removed) && deployed.is_orphan(workload) {
            orphans.push(workload.clone());
        }
    }
    let one_offs = deployed
        .tracker
        .read(|snapshot| Vec::from_iter(snapshot.one_offs.iter().map(Workload::owned)))?;
    for one_off in one_offs {
        let is_selected = is_whole_project || one_off.runs_any(names);
        if !is_selected {
            continue;
        }
        if is_at_rest(one_off.value()) {
            removed.push(one_off);
        } else {
            orphans.push(one_off);
        }
    }
    Ok((removed, orphans))
}

/// Deletes the objects, other than claims, that the remaining workloads do not need. The releases stay while any workload does.
async fn delete_supporting_objects(
    session: &Session<'_>,
    tracker: &Tracker,
    lifecycle: &Lifecycle<'_>,
    keeps_releases: bool,
) -> Result<()> {
    let existing = session.list_metadata(&SUPPORTING_KINDS).await?;
    let is_project_empty =
        tracker.read(|snapshot| snapshot.workloads.is_empty() && snapshot.one_offs.is_empty())?;
    if !is_project_empty {
        return prune(session, tracker, &existing, &[], &BTreeSet::new()).await;
    }
    // An interrupted command may have left pods, and the objects of a one-off pod, without an owner.
    let (pods, services) = tracker.read(|snapshot| {
        let pods = Vec::from_iter(snapshot.pods.iter().copied().cloned());
        let services = Vec::from_iter(snapshot.services().cloned());
        (pods, services)
    })?;
    lifecycle.delete_and_wait(&pods).await?;
    let retention = Retention::of(if keeps_releases { &existing } else { &[] });
    let unused = existing.iter().filter(|object| !is_claim(object) && !retention.keeps(object));
    let released = Vec::from_iter(unused.filter(|object| own_settings::release(session, object)));
    session.delete_all(released.into_iter().chain(&services)).await
}

pub async fn rm(ctx: &Context, flags: &ProjectFlags, args: &RmArgs) -> Result<()> {
    let names = &args.services.names;
    let mut confirmed = None;
    if !args.force {
        let deployed = Deployed::find(ctx, flags, names).await?;
        let listed_workloads = removable(&deployed, args)?;
        if !listed_workloads.is_empty() {
            let listed = listed(&deployed.session, &listed_workloads);
            ctx.io.print_err(format!("Going to remove {listed}. Are you sure? [y/N] "));
            if !matches!(ctx.io.read_line()?.trim(), "y" | "Y" | "yes") {
                return Ok(());
            }
        }
        confirmed = Some(listed_workloads);
    }
    let (deployed, hold) = Deployed::find_locked(ctx, flags, names, "rm").await?;
    lock::complete(&deployed.session, hold, remove(&deployed, args, confirmed.as_deref())).await
}

fn removable(deployed: &Deployed<'_>, args: &RmArgs) -> Result<Vec<OwnedWorkload>> {
    let mut workloads = deployed.select(&args.services.names);
    deployed.tracker.read(|snapshot| {
        workloads.retain(|workload| {
            let live = snapshot.workload(workload.name());
            args.stop || live.is_some_and(|live| snapshot.has_exited(live))
        });
    })?;
    Ok(workloads)
}

/// Removes the [`removable`] workloads, or only those of them that the user has `confirmed`.
async fn remove(
    deployed: &Deployed<'_>,
    args: &RmArgs,
    confirmed: Option<&[OwnedWorkload]>,
) -> Result<()> {
    let mut removed = removable(deployed, args)?;
    removed.retain(|workload| confirmed.is_none_or(|confirmed| workload.is_among(confirmed)));
    if removed.is_empty() {
        deployed.session.ctx.io.note("No stopped containers");
        return Ok(());
    }
    remove_workloads(deployed, &removed, None, args.volumes).await
}

/// Removes workloads and one-off pods with their objects. Their anonymous volumes stay unless `deletes_volumes`.
pub async fn remove_workloads(
    deployed: &Deployed<'_>,
    removed: &[OwnedWorkload],
    grace_seconds: Option<u32>,
    deletes_volumes: bool,
) -> Result<()> {
    let Deployed { session, tracker, .. } = deployed;
    let existing = session.list_metadata(&SUPPORTING_KINDS).await?;
    let claims = anonymous_volumes(&existing, removed);
    Lifecycle::new(session, tracker, grace_seconds).discarding(&claims).remove_all(removed).await?;
    prune(session, tracker, &existing, &[], &BTreeSet::new()).await?;
    if deletes_volumes {
        delete_volumes(session, tracker, claims).await.map(drop)
    } else {
        retire_volumes(session, tracker, claims).await
    }
}

fn is_claim(object: &Value) -> bool {
    object["kind"] == kinds::CLAIM.name
}

/// The claims among `objects` that hold the anonymous volumes of some workloads.
pub fn anonymous_volumes<'a>(objects: &'a [Value], workloads: &[OwnedWorkload]) -> Vec<&'a Value> {
    let includes_named = false;
    let claims = objects.iter().filter(|object| is_claim(object));
    let anonymous = claims.filter(|claim| is_deletable_volume(claim, includes_named));
    mounted_by(anonymous.collect(), workloads)
}

/// The claims of named, anonymous and dangling volumes.
fn deletable_volumes(claims: &[Value]) -> Vec<&Value> {
    let includes_named = true;
    claims.iter().filter(|claim| is_deletable_volume(claim, includes_named)).collect()
}

/// Those of the claims that one of the workloads mounts.
fn mounted_by<'a>(mut claims: Vec<&'a Value>, workloads: &[OwnedWorkload]) -> Vec<&'a Value> {
    let mounted = references(workloads.iter().map(Workload::value));
    claims.retain(|claim| mounted.contains(&reference(claim)));
    claims
}

/// Returns the claims that no workload or pod uses, and reports the others.
fn unused<'a>(
    session: &Session<'_>,
    tracker: &Tracker,
    claims: Vec<&'a Value>,
) -> Result<Vec<&'a Value>> {
    let used = tracker.read(references_in)?;
    let mut unused = Vec::new();
    for claim in claims {
        if used.contains(&reference(claim)) {
            report_volume(session, claim, "Kept: it is still in use");
        } else {
            unused.push(claim);
        }
    }
    Ok(unused)
}

/// Like [`unused`], for the containers of `docker run` and of other projects in the namespace.
async fn unused_by_other_projects<'a>(
    session: &Session<'_>,
    mut claims: Vec<&'a Value>,
) -> Result<Vec<&'a Value>> {
    let path = kinds::POD.collection(&session.namespace)
        + &query(&[("labelSelector", labels::PROJECT.to_owned())]);
    let pods = kinds::POD.items(session.http.get(&path).await?);
    claims.retain(|claim| {
        let uses_claim = |pod: &&Value| claims_of(pod).iter().any(|used| used == name(claim));
        let Some(user) = pods.iter().filter(|pod| !session.owns(pod)).find(uses_claim) else {
            return true;
        };
        report_volume(session, claim, &format!("Kept: the pod {} uses it", name(user)));
        false
    });
    Ok(claims)
}

/// Marks unused anonymous volumes as dangling. As in Docker, a later container gets new ones.
pub async fn retire_volumes(
    session: &Session<'_>,
    tracker: &Tracker,
    claims: Vec<&Value>,
) -> Result<()> {
    for claim in unused(session, tracker, claims)? {
        let patch = json!({"metadata": {"labels": {labels::VOLUME: labels::DANGLING}}});
        session.patch(claim, patch).await?;
        let event = format!(
            "Kept as the claim {} until `down -v`; a new container gets a new volume",
            name(claim)
        );
        report_volume(session, claim, &event);
    }
    Ok(())
}

/// Deletes those of the claims that no workload or pod uses, and waits until they are gone.
/// Returns the deleted claims.
pub async fn delete_volumes<'a>(
    session: &Session<'_>,
    tracker: &Tracker,
    claims: Vec<&'a Value>,
) -> Result<Vec<&'a Value>> {
    let mut claims = unused(session, tracker, claims)?;
    if claims.iter().any(|claim| label(claim, labels::VOLUME) == Some(labels::NAMED)) {
        claims = unused_by_other_projects(session, claims).await?;
    }
    delete_claims(session, &claims).await?;
    Ok(claims)
}

/// Deletes claims, and waits until they are gone.
pub async fn delete_claims(session: &Session<'_>, claims: &[&Value]) -> Result<()> {
    if claims.is_empty() {
        return Ok(());
    }
    session.delete_all(claims.iter().copied()).await?;
    let timed_out = |name: &str| {
        format!("failed to delete the claim {name}: a pod outside the project may use it")
    };
    await_removal(session, claims, CLAIM_DELETION_TIMEOUT, timed_out).await
}

/// Stops sharing the images that were built for the services.
async fn remove_images(
    deployed: &Deployed<'_>,
    removed: &[OwnedWorkload],
    names: &[String],
    which: RemoveImages,
) -> Result<()> {
    let session = &deployed.session;
    let default_name =
        |service: &str| format!("{}-{service}", session.project).to_ascii_lowercase();
    let recorded = removed.iter().flat_map(|workload| &workload.record.services);
    let mut images =
        BTreeSet::from_iter(recorded.map(|service| (&service.name, service.image.clone())));
    if let Some(project) = deployed.project.as_ref()
        && names.is_empty()
    {
        images.extend(active_services(project).map(|service| {
            let image = project.model["services"][service]["image"].as_str();
            (service, image.map_or_else(|| default_name(service), Into::into))
        }));
    }
    images.retain(|(service, image)| which == RemoveImages::All || *image == default_name(service));
    for image in BTreeSet::from_iter(images.iter().map(|(_, image)| image)) {
        let event = if rkube_cli::images::unpublish(session.images(), image).await? {
            "Removed"
        } else {
            "Skipped: it is not a built image"
        };
        session.report("Image", image, event);
    }
    Ok(())
}

fn listed(session: &Session<'_>, workloads: &[OwnedWorkload]) -> String {
    let names = workloads.iter().map(|workload| {
        workload.container_name(&session.project, workload.owner(), *workload.numbers().start())
    });
    printable(&Vec::from_iter(names).join(", "))
}

pub fn warn_about_orphans(session: &Session<'_>, orphans: &[OwnedWorkload]) {
    if !orphans.is_empty() {
        session.ctx.io.warn(&format!(
            "found orphan containers ({}) for this project; use --remove-orphans to remove them",
            listed(session, orphans)
        ));
    }
}
