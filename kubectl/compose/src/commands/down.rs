//! `compose down` and `rm`.

use crate::args::{DownArgs, ProjectFlags, RemoveImages, RmArgs};
use crate::lifecycle::Lifecycle;
use crate::objects::{SUPPORTING_KINDS, await_removal, prune, report_volume};
use crate::order::{closure, dependencies};
use crate::project::{Deployed, active_services};
use crate::rollout::decide::{is_deletable_volume, reference, references};
use crate::session::Session;
use crate::state::{OwnedWorkload, Snapshot, Workload, is_terminal};
use crate::tracker::Tracker;
use rkube_api::extensions::kept::Rest;
use rkube_api::kinds::{self};
use rkube_api::object::name;
use rkube_compose_planner::labels;
use rkube_kubectl_core::context::Context;
use rkube_kubectl_core::error::Result;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long the deletion of an unused claim may take.
const CLAIM_DELETION_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn down(ctx: &Context, flags: &ProjectFlags, args: &DownArgs) -> Result<()> {
    let names = &args.services.names;
    let deployed = Deployed::find(ctx, flags, names).await?;
    let Deployed { session, tracker, workloads, .. } = &deployed;
    let is_dependent = |member: &OwnedWorkload, other: &OwnedWorkload| {
        !names.is_empty() && dependencies(other, member).next().is_some()
    };
    let mut removed = closure(deployed.select(names), workloads, is_dependent);
    let is_new = |w: &&OwnedWorkload| removed.iter().all(|other| other.name() != w.name());
    let mut orphans =
        Vec::from_iter(workloads.iter().filter(is_new).filter(|w| deployed.is_orphan(w)).cloned());
    for one_off in
        tracker.read(|snapshot| Vec::from_iter(snapshot.one_offs.iter().map(Workload::owned)))?
    {
        let is_stopped = is_terminal(one_off.value()) || Rest::of_pod(one_off.value()).is_some();
        if !names.is_empty() && !one_off.runs_any(names) {
            continue;
        }
        if is_stopped {
            removed.push(one_off);
        } else {
            orphans.push(one_off);
        }
    }
    if args.remove_orphans {
        removed.append(&mut orphans);
    } else {
        warn_about_orphans(session, &orphans);
    }

    let claims = session.list_metadata(&[kinds::CLAIM]).await?;
    let discarded = if args.volumes {
        let mounted = references(removed.iter().map(Workload::value));
        let deletable = claims.iter().filter(|claim| is_deletable_volume(claim, true));
        deletable.filter(|claim| names.is_empty() || mounted.contains(&reference(claim))).collect()
    } else {
        anonymous_volumes(&claims, &removed)
    };
    let lifecycle = Lifecycle::new(session, tracker, args.timeout.seconds).discarding(&discarded);
    lifecycle.remove_all(&removed).await?;
    let is_empty =
        |snapshot: &Snapshot<'_>| snapshot.workloads.is_empty() && snapshot.one_offs.is_empty();
    let existing = session.list_metadata(&SUPPORTING_KINDS).await?;
    if tracker.read(is_empty)? {
        // An interrupted command may have left pods, and the objects of a one-off pod, without an owner.
        let (pods, services) = tracker.read(|snapshot| {
            let pods = Vec::from_iter(snapshot.pods.iter().copied().cloned());
            (pods, Vec::from_iter(snapshot.services().cloned()))
        })?;
        lifecycle.delete_and_wait(&pods).await?;
        session
            .delete_all(existing.iter().filter(|object| !is_claim(object)).chain(&services))
            .await?;
    } else {
        prune(session, tracker, &existing, &[], &BTreeSet::new()).await?;
    }
    if args.volumes {
        delete_volumes(session, tracker, discarded).await?;
    } else {
        retire_volumes(session, tracker, discarded).await?;
    }
    match args.rmi {
        Some(which) => remove_images(&deployed, &removed, names, which).await,
        None => Ok(()),
    }
}

pub async fn rm(ctx: &Context, flags: &ProjectFlags, args: &RmArgs) -> Result<()> {
    let deployed = Deployed::find(ctx, flags, &args.services.names).await?;
    let Deployed { session, tracker, .. } = &deployed;
    let mut removed = deployed.select(&args.services.names);
    tracker.read(|snapshot| {
        let has_exited =
            |name: &str| snapshot.workload(name).is_some_and(|live| snapshot.has_exited(live));
        removed.retain(|workload| args.stop || has_exited(workload.name()));
    })?;
    if removed.is_empty() {
        ctx.io.note("No stopped containers");
        return Ok(());
    }
    if !args.force {
        ctx.io.print_err(format!(
            "Going to remove {}. Are you sure? [y/N] ",
            listed(session, &removed)
        ));
        if !matches!(ctx.io.read_line()?.trim(), "y" | "Y" | "yes") {
            return Ok(());
        }
    }
    let existing = session.list_metadata(&SUPPORTING_KINDS).await?;
    let claims = anonymous_volumes(&existing, &removed);
    Lifecycle::new(session, tracker, None).discarding(&claims).remove_all(&removed).await?;
    prune(session, tracker, &existing, &[], &BTreeSet::new()).await?;
    if args.volumes {
        delete_volumes(session, tracker, claims).await
    } else {
        retire_volumes(session, tracker, claims).await
    }
}

fn is_claim(object: &Value) -> bool {
    object["kind"] == kinds::CLAIM.name
}

/// The claims among `objects` that hold the anonymous volumes of some workloads.
pub fn anonymous_volumes<'a>(objects: &'a [Value], workloads: &[OwnedWorkload]) -> Vec<&'a Value> {
    let mounted = references(workloads.iter().map(Workload::value));
    let claims =
        objects.iter().filter(|object| is_claim(object) && is_deletable_volume(object, false));
    claims.filter(|claim| mounted.contains(&reference(claim))).collect()
}

/// Returns the claims that no workload or pod uses, and reports the others.
fn unused<'a>(
    session: &Session<'_>,
    tracker: &Tracker,
    claims: Vec<&'a Value>,
) -> Result<Vec<&'a Value>> {
    let used = tracker.read(|snapshot| {
        let workloads = snapshot.workloads.iter().map(|workload| workload.object);
        references(workloads.chain(snapshot.pods.iter().copied()))
    })?;
    let (kept, claims): (Vec<_>, Vec<_>) =
        claims.into_iter().partition(|claim| used.contains(&reference(claim)));
    kept.iter().for_each(|claim| report_volume(session, claim, "Kept: it is still in use"));
    Ok(claims)
}

/// Marks unused anonymous volumes as dangling. As in Docker, a later container gets new ones.
pub async fn retire_volumes(
    session: &Session<'_>,
    tracker: &Tracker,
    claims: Vec<&Value>,
) -> Result<()> {
    for claim in unused(session, tracker, claims)? {
        session
            .patch(claim, json!({"metadata": {"labels": {labels::VOLUME: labels::DANGLING}}}))
            .await?;
        let event = format!(
            "Kept as the claim {} until `down -v`; a new container gets a new volume",
            name(claim)
        );
        report_volume(session, claim, &event);
    }
    Ok(())
}

/// Deletes those of the claims that no workload or pod uses, and waits until they are gone.
pub async fn delete_volumes(
    session: &Session<'_>,
    tracker: &Tracker,
    claims: Vec<&Value>,
) -> Result<()> {
    let claims = unused(session, tracker, claims)?;
    session.delete_all(claims.iter().copied()).await?;
    let timed_out = |name: &str| {
        format!("failed to delete the claim {name}: a pod outside the project may use it")
    };
    await_removal(session, &claims, CLAIM_DELETION_TIMEOUT, timed_out).await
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
        let event = if rkube_kubectl_core::images::unpublish(session.ctx, image).await? {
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
    crate::session::printable(&Vec::from_iter(names).join(", "))
}

pub fn warn_about_orphans(session: &Session<'_>, orphans: &[OwnedWorkload]) {
    if !orphans.is_empty() {
        session.ctx.io.warn(&format!(
            "found orphan containers ({}) for this project; use --remove-orphans to remove them",
            listed(session, orphans)
        ));
    }
}
