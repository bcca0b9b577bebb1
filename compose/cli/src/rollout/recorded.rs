//! Prepares a rollout without the project's files: the return to a release, and a change of the number of replicas.
//!
//! # Guarantees
//!
//! - A rollback starts no service for whose completion another waits, and none that has completed.
//! - It creates no claim, and keeps each service on the node and the anonymous volumes that have its data now.

use super::data::{WritableMount, node_affinity, pinned_nodes, writable_mounts};
use super::decide::{config_hash, reference, references};
use super::removals::Removals;
use super::{Planned, Request, Work, conflicts};
use crate::commands::images;
use crate::objects::SUPPORTING_KINDS;
use crate::release::{self, Contents};
use crate::session::{Session, label};
use crate::state::{OwnedWorkload, Snapshot, State, Workload, awaited_services, pod_pointer};
use crate::tracker::Tracker;
use crate::{ports, urls};
use rkube_api::extensions::compose::releases::{Summary, previous};
use rkube_api::kinds;
use rkube_api::object::{list, name, text};
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::{Plan, has_exact_path, labels};
use serde_json::Value;
use std::collections::BTreeSet;

/// The return to the release with this number, or else to the [`previous`] one.
pub async fn rollback<'a>(
    session: &Session<'_>,
    number: Option<u32>,
    request: &Request,
) -> Result<(Tracker, Work<'a>)> {
    let (tracker, existing, holders) = tokio::try_join!(
        Tracker::start(session),
        session.list_metadata(&SUPPORTING_KINDS),
        ports::holders(session)
    )?;
    let target = choose(session, &release::summaries(&existing), number)?;
    let Contents { mut workloads, supporting } = release::load(session, target.number).await?;
    let live = tracker.read(|snapshot| snapshot.owned_workloads())?;
    for workload in &mut workloads {
        if let Some(present) = live.iter().find(|present| present.name() == workload.name()) {
            keep_data(workload, present, &existing);
        }
        drop_missing_pull_secrets(workload, &existing);
    }
    check_references(session, target.number, &workloads, &supporting, &existing).await?;
    ports::check(&workloads, &holders)?;
    conflicts::check(session, &tracker, &supporting, &workloads, &holders).await?;
    let is_changed = |workload: &&OwnedWorkload| {
        let is_same = |present: &OwnedWorkload| {
            present.name() == workload.name()
                && config_hash(present.value()) == config_hash(workload.value())
        };
        !live.iter().any(is_same)
    };
    let images =
        images::confirm_recorded(session, &Vec::from_iter(workloads.iter().filter(is_changed)))
            .await?;

    let services = tracker.read(|snapshot| services_to_start(snapshot, &workloads, &live))?;
    let is_in_release =
        |name: &str| workloads.iter().any(|workload| workload.service(name).is_some());
    let unplanned = live.iter().filter(|workload| !workload.is_among(&workloads)).cloned();
    let (obsolete, orphans) = unplanned.partition(|workload| is_in_release(&workload.owner().name));
    let used = references(workloads.iter().map(Workload::value));
    let is_revived = |claim: &&Value| {
        label(claim, labels::VOLUME) == Some(labels::DANGLING) && used.contains(&reference(claim))
    };
    let work = Work {
        request: Request { services, ..request.clone() },
        is_whole_project: true,
        revived: existing.iter().filter(is_revived).cloned().collect(),
        existing,
        images,
        removals: Removals { obsolete, orphans, ..Removals::default() },
        planned: planned(workloads, supporting),
        commit: target.commit,
        rollback_to: Some(target.number),
        ..Work::default()
    };
    Ok((tracker, work))
}

/// The deployed services with the numbers of replicas in the request.
pub async fn scale<'a>(session: &Session<'_>, request: &Request) -> Result<(Tracker, Work<'a>)> {
    let (tracker, existing) =
        tokio::try_join!(Tracker::start(session), session.list_metadata(&SUPPORTING_KINDS))?;
    let live = Contents::of_cluster(session, &tracker, &existing, &[]).await?;
    let mut workloads = Vec::new();
    for (service, &replicas) in &request.scale {
        let workload = live.workloads.iter().find(|workload| workload.owner().name == *service);
        let workload = workload.ok_or_else(|| crate::project::no_such_service(service))?;
        let has_anonymous_volume = writable_mounts(workload.pod_spec())
            .iter()
            .any(|mount| purpose(mount, &existing) == Some(labels::ANONYMOUS));
        let has_host_port = workload.owner().ports.iter().any(|port| port.host_ip.is_some());
        let has_container_name = workload.owner().container_name.is_some();
        if workload.is_global()
            || workload.has_schedule()
            || has_anonymous_volume
            || has_host_port
            || has_container_name
        {
            return Err(Error::msg(format!(
                "service {service:?} cannot be scaled without its Compose file, because it is global or scheduled, or has an \
                 anonymous volume, a port on one address or a `container_name`"
            )));
        }
        workloads.push(workload.definition(replicas));
    }
    let services = workloads
        .iter()
        .flat_map(|workload| &workload.record.services)
        .map(|service| service.name.clone())
        .collect();
    // The Service of a stopped workload gets its ports back when that starts.
    let is_theirs = |object: &Value| {
        label(object, labels::SERVICE)
            .is_none_or(|owner| workloads.iter().any(|workload| workload.name() == owner))
    };
    let supporting = live.supporting.into_iter().filter(is_theirs).collect();
    let commit = release::summaries(&existing).pop().and_then(|latest| latest.commit);
    let request = Request { services, ..request.clone() };
    Ok((
        tracker,
        Work {
            request,
            existing,
            planned: planned(workloads, supporting),
            commit,
            ..Work::default()
        },
    ))
}

fn planned(workloads: Vec<OwnedWorkload>, supporting: Vec<Value>) -> Planned {
    let exact = supporting
        .iter()
        .filter(|object| object["kind"] == kinds::INGRESS.name && has_exact_path(object));
    let exact_paths =
        exact.map(|route| (urls::host(route).to_owned(), urls::path(route))).collect();
    Planned {
        plan: Plan { exact_paths, ..Plan::default() },
        workloads: in_dependency_order(workloads),
        supporting,
        ..Planned::default()
    }
}

fn in_dependency_order(mut pending: Vec<OwnedWorkload>) -> Vec<OwnedWorkload> {
    let mut ordered = Vec::new();
    while !pending.is_empty() {
        let is_free = |workload: &OwnedWorkload| {
            !pending.iter().any(|other| crate::order::depends_on(workload, other))
        };
        ordered.push(pending.remove(pending.iter().position(is_free).unwrap_or(0)));
    }
    ordered
}

fn choose(session: &Session<'_>, releases: &[Summary], number: Option<u32>) -> Result<Summary> {
    let (found, missing) = match number {
        Some(number) => {
            (releases.iter().find(|release| release.number == number), format!("release {number}"))
        }
        None => (previous(releases), "earlier release that was deployed".into()),
    };
    let project = &session.project;
    found.cloned().ok_or_else(|| {
        Error::msg(format!("project {project:?} has no {missing}; see `rkubectl compose releases`"))
    })
}

/// The services that ran in a release, without the migrations.
fn services_to_start(
    snapshot: &Snapshot<'_>,
    recorded: &[OwnedWorkload],
    live: &[OwnedWorkload],
) -> BTreeSet<String> {
    let mut migrations = awaited_services(recorded.iter().chain(live));
    let containers = snapshot.all_containers();
    let completed = containers.iter().filter(|container| {
        let was_stopped = container.control().is_some_and(|control| control.stopped);
        container.workload.is_job() && container.state() == State::Exited(Some(0)) && !was_stopped
    });
    migrations.extend(completed.map(|container| container.service.name.as_str()));
    let mut services = BTreeSet::new();
    for workload in recorded {
        for service in &workload.record.services {
            let is_migration = workload.is_job() && migrations.contains(service.name.as_str());
            let was_stopped = workload.control(service).is_some_and(|control| control.stopped);
            if !is_migration && !was_stopped {
                services.insert(service.name.clone());
            }
        }
    }
    services
}

/// The label that tells what a mount's claim is for.
fn purpose<'e>(mount: &WritableMount<'_>, existing: &'e [Value]) -> Option<&'e str> {
    let mut claims = existing.iter().filter(|object| object["kind"] == kinds::CLAIM.name);
    label(claims.find(|claim| Some(name(claim)) == mount.claim())?, labels::VOLUME)
}

/// Gives a recorded workload the anonymous volumes and the node of the `present` one.
fn keep_data(recorded: &mut OwnedWorkload, present: &OwnedWorkload, existing: &[Value]) {
    let present_mounts = writable_mounts(present.pod_spec());
    let mut spec = recorded.pod_spec().clone();
    for mount in writable_mounts(recorded.pod_spec()) {
        let Some(now) = present_mounts.iter().find(|now| now.has_place_of(&mount)) else {
            continue;
        };
        let is_retired = mount.claim().is_some()
            && matches!(purpose(&mount, existing), None | Some(labels::DANGLING));
        if is_retired && purpose(now, existing) == Some(labels::ANONYMOUS) {
            let volumes = spec["volumes"].as_array_mut().into_iter().flatten();
            for volume in volumes.filter(|volume| volume["name"] == mount.volume["name"]) {
                volume["persistentVolumeClaim"]["claimName"] = now.claim().into();
            }
        }
        let has_path = mount.volume["hostPath"].is_object() && now.volume["hostPath"].is_object();
        if has_path
            && pinned_nodes(recorded) != pinned_nodes(present)
            && !pinned_nodes(present).is_empty()
        {
            spec["affinity"]["nodeAffinity"] = node_affinity(present).clone();
        }
    }
    *pod_spec_mut(recorded) = spec;
}

fn pod_spec_mut(workload: &mut OwnedWorkload) -> &mut Value {
    let pointer = pod_pointer(&workload.object);
    &mut workload.object.pointer_mut(pointer).expect("a workload has a template")["spec"]
}

/// A release does not keep logins. The user's present ones replace them.
fn drop_missing_pull_secrets(workload: &mut OwnedWorkload, existing: &[Value]) {
    let exists = |entry: &Value| {
        existing.iter().any(|object| {
            object["kind"] == kinds::SECRET.name && name(object) == text(&entry["name"])
        })
    };
    if !list(&workload.pod_spec()["imagePullSecrets"]).iter().all(exists) {
        json_patch::merge(pod_spec_mut(workload), &serde_json::json!({"imagePullSecrets": null}));
    }
}

/// Rejects a release whose volumes or external files no longer exist.
async fn check_references(
    session: &Session<'_>,
    number: u32,
    workloads: &[OwnedWorkload],
    supporting: &[Value],
    existing: &[Value],
) -> Result<()> {
    let known = BTreeSet::from_iter(supporting.iter().chain(existing).map(reference));
    for (kind, name) in references(workloads.iter().map(Workload::value)).difference(&known) {
        let kind = [kinds::CLAIM, kinds::SECRET, kinds::CONFIG_MAP]
            .into_iter()
            .find(|known| known.name.eq_ignore_ascii_case(kind));
        let Some(kind) = kind else { continue };
        if session.get(kind, name).await?.is_none() {
            return Err(Error::msg(format!(
                "nothing was changed, because release {number} needs the {} {name}, which no longer exists",
                kind.name
            )));
        }
    }
    Ok(())
}
