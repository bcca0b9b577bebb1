//! Prepares a rollout from the project's files: checks what can be checked, obtains the images, and plans the objects.

use super::decide::{self, Recreate, config_hash, reference, references};
use super::removals::Removals;
use super::{
    Planned, Request, Work, addresses, backups, classes, confirm, conflicts, data, networks,
    volumes,
};
use crate::commands::down::anonymous_volumes;
use crate::commands::images::{self, Obtained};
use crate::objects::{self, Namespace, SUPPORTING_KINDS};
use crate::project::Checked;
use crate::session::{Session, label};
use crate::state::{OwnedWorkload, Snapshot, Workload, is_at_rest};
use crate::tracker::Tracker;
use crate::{binds, node_paths, ports, volume_names};
use rkube_api::claims::SELECTED_NODE;
use rkube_api::extensions::temporary::TEMPORARY;
use rkube_api::kinds;
use rkube_api::object::{find_annotation, name};
use rkube_api::release::Release;
use rkube_cli::error::Result;
use rkube_compose_planner::model::{BindSource, Mount};
use rkube_compose_planner::{Binds, Inputs, Upload, labels, names};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// `images` are those of an earlier attempt of the same command.
pub async fn prepare<'a>(
    session: &Session<'_>,
    checked: &'a Checked,
    request: &Request,
    images: Option<Obtained>,
) -> Result<(Tracker, Work<'a>)> {
    let run = request.one_off.as_ref();
    let model = &checked.model;
    let mut needed = request.services.clone();
    needed.extend(run.map(|run| run.service.clone()));
    let mut inputs = checked.inputs(&needed)?;
    inputs.services = Some(request.services.clone());
    inputs.scale = request.scale.clone();

    let service_sources =
        Vec::from_iter(model.bind_sources().filter(|source| needed.contains(source.service)));
    let mut sources = service_sources.clone();
    if let Some(run) = run {
        sources.extend(bind_sources(checked, &run.service, &run.volumes));
    }
    let is_started_soon = !request.no_start || request.is_addition;
    let starts_service_with_ports =
        is_started_soon && needed.iter().any(|name| !model.services[name].ports.is_empty());
    let one_off_has_ports = run.is_some_and(|run| !run.ports.is_empty());
    let has_ports = starts_service_with_ports || one_off_has_ports || model.has_routes();
    let (tracker, existing, namespace, holders, binds, claims, networks) = tokio::try_join!(
        Tracker::start(session),
        session.list_metadata(&SUPPORTING_KINDS),
        Namespace::read(session),
        async { if has_ports { ports::holders(session).await } else { Ok(ports::Holders::new()) } },
        locate_binds(session, checked, !sources.is_empty()),
        async {
            if model.volumes.is_empty() {
                Ok(Vec::new())
            } else {
                volume_names::claims_of(session).await
            }
        },
        networks::Shared::find(session, model),
    )?;
    let live = tracker.read(|snapshot| snapshot.owned_workloads())?;
    let has_objects = !live.is_empty() || !existing.is_empty();
    namespace.check(session, has_objects).await?;
    inputs.links_binds = !request.is_addition && backups::links_binds(session, &binds).await?;
    let address_owners = addresses::Owners::find(session, &tracker, model).await?;
    inputs.nodes_by_address = address_owners.for_planner(&binds);
    inputs.binds = binds;
    inputs.network_restrictions = networks.restrictions();
    inputs.classes = classes::known(session, model).await?;
    inputs.taken_ports = holders.keys().copied().collect();
    if request.is_addition {
        inputs
            .taken_ports
            .extend(ports::published(&live).map(|(_, port)| (port.published, port.protocol)));
    }
    let owners = live.iter().map(OwnedWorkload::owner);
    inputs.allocated_ports =
        owners.map(|owner| (owner.name.clone(), owner.ports.clone())).collect();
    let recreate = |workload: &OwnedWorkload| request.recreate_policy(workload);
    let may_stay = live.iter().filter(|workload| recreate(workload) != Recreate::Always);
    add_claims(&mut inputs, &existing, &live);
    add_pinned(&mut inputs, may_stay);

    // Builds can take long, so whatever does not depend on images is checked first.
    let mut draft = Planned::new(session, checked, &inputs, run)?;
    let found = volumes::find(session, &draft, &claims).await?;
    if !found.claims_by_volume.is_empty() {
        inputs.claims_by_volume = found.claims_by_volume;
        draft = Planned::new(session, checked, &inputs, run)?;
    }
    if let Some(service) = draft.service_for_release_0_4()? {
        let operation = format!("enforcing the restrictions of service {service:?}");
        node_paths::require_release_of_all(session, &tracker, Release::V0_4, &operation).await?;
    }
    address_owners.check(session, model, &draft.runnables())?;
    let adopted = found.adopted;
    draft.external.retain(|external| !volumes::is_adopted(external, &adopted));
    let project = node_paths::Project {
        session,
        tracker: &tracker,
        model,
        request,
        binds: &inputs.binds,
        claims: &claims,
        existing: &existing,
    };
    let placement = project.place(&draft).await?;
    confirm(session, request, &placement.problems)?;
    inputs.path_nodes = placement.nodes.clone();
    ports::check(&draft.runnables(), &holders)?;

    let started = if request.no_start { Vec::new() } else { draft.runnables() };
    conflicts::check(session, &tracker, &draft.supporting, &started, &holders).await?;
    objects::check_external(session, &draft.external).await?;
    objects::check_joined(session, &draft.plan.joined_projects).await?;
    networks.check(session)?;
    let directory = &checked.project.directory;
    let switches = data::switched_uploads(&existing, &service_sources, &draft.uploads, directory);
    let (switched, problems): (Vec<_>, Vec<_>) = switches.into_iter().unzip();
    confirm(session, request, &problems)?;
    warn_about_global_uploads(session, checked, &draft.uploads);
    let is_live = matches!(inputs.binds, Binds::Nodes(_));
    let is_uploaded =
        |path| draft.uploads.iter().any(|upload| Path::new(path).starts_with(&upload.source));
    binds::create_sources(
        sources.into_iter().filter(|source| is_live || is_uploaded(source.path)),
        is_live && session.simulation.is_none(),
    )?;

    let images = match images {
        Some(images) => images,
        None => images::obtain(session, checked, &needed, &live, request.images).await?,
    };
    inputs.images = images.by_service.clone();
    inputs.volume_images = images.of_volumes.clone();
    let mut planned = Planned::new(session, checked, &inputs, run)?;
    let renewed =
        tracker.read(|snapshot| renewed_volumes(snapshot, request, &planned, &existing))?;
    if !renewed.is_empty() {
        // New claims take their place, so that a service is replaced as in any other release.
        inputs.claims.extend(renewed.iter().map(|claim| (name(claim).to_owned(), None)));
        planned = Planned::new(session, checked, &inputs, run)?;
    }
    for warning in
        planned.plan.warnings.iter().filter(|warning| !draft.plan.warnings.contains(warning))
    {
        session.ctx.io.warn(&warning.to_string());
    }
    let mut removals = removals(checked, request, &planned, &live);
    if removes_orphans(checked, request) {
        removals.one_offs = tracker.read(exited_one_offs)?;
    } else if !request.is_addition {
        removals.staying_one_offs = tracker.read(exited_one_offs)?;
    }
    let work = Work {
        files: Some(checked),
        request: request.clone(),
        is_whole_project: model.services.keys().all(|name| request.services.contains(name))
            && run.is_none(),
        lacks_namespace: namespace == Namespace::Missing,
        unbound: classes::check(session, &planned.supporting, &existing).await?,
        removals,
        existing,
        switched,
        adopted,
        renewed,
        placement,
        images,
        planned,
        ..Work::default()
    };
    Ok((tracker, work))
}

/// The claims of the anonymous volumes that `--renew-anon-volumes` replaces: those that only new containers will mount.
fn renewed_volumes(
    snapshot: &Snapshot<'_>,
    request: &Request,
    planned: &Planned,
    existing: &[Value],
) -> Vec<Value> {
    if !request.renew_anonymous_volumes {
        return Vec::new();
    }
    let steps = decide::steps(
        snapshot,
        &planned.workloads,
        |workload| request.recreate_policy(workload),
        &request.services,
    );
    let replaced = Vec::from_iter(
        steps.into_iter().filter(|step| !step.keeps_pods()).map(|step| step.workload),
    );
    let staying = snapshot.workloads.iter().filter(|workload| !workload.is_among(&replaced));
    let still_used = references(staying.map(|workload| workload.object));
    let claims = anonymous_volumes(existing, &replaced).into_iter();
    claims.filter(|claim| !still_used.contains(&reference(claim))).cloned().collect()
}

fn removes_orphans(checked: &Checked, request: &Request) -> bool {
    request.remove_orphans || checked.project.is_enabled("COMPOSE_REMOVE_ORPHANS")
}

fn exited_one_offs(snapshot: &Snapshot<'_>) -> Vec<OwnedWorkload> {
    // Its command or the cluster removes that of `run --rm`.
    let lasting =
        snapshot.one_offs.iter().filter(|pod| find_annotation(pod.value(), TEMPORARY).is_none());
    let exited = lasting.filter(|pod| is_at_rest(pod.value()));
    exited.map(Workload::owned).collect()
}

/// Sorts the `live` workloads that the plan lacks.
fn removals(
    checked: &Checked,
    request: &Request,
    planned: &Planned,
    live: &[OwnedWorkload],
) -> Removals {
    let mut removals = Removals::default();
    if request.is_addition {
        return removals;
    }
    let removes_orphans = removes_orphans(checked, request);
    for workload in live.iter().filter(|workload| !workload.is_among(&planned.workloads)).cloned() {
        let is_defined =
            workload.record.services.iter().any(|service| checked.defines(&service.name));
        if request.services.contains(&workload.owner().name) {
            removals.obsolete.push(workload);
        } else if !is_defined && removes_orphans {
            removals.orphans.push(workload);
        } else if !is_defined {
            removals.staying_orphans.push(workload);
        }
    }
    removals
}

/// Adds the project's claims to the planner's inputs.
fn add_claims(inputs: &mut Inputs, objects: &[Value], live: &[OwnedWorkload]) {
    inputs.keeps_containers = true;
    let mounted = anonymous_volumes(objects, live);
    // An unfinished renewal leaves two claims for one anonymous volume.
    let is_replaced = |claim: &Value| {
        let is_twin = |other: &&Value| {
            name(other) != name(claim)
                && find_annotation(other, labels::NAME) == find_annotation(claim, labels::NAME)
        };
        mounted.iter().any(is_twin) && !mounted.contains(&claim)
    };
    for claim in objects.iter().filter(|object| object["kind"] == kinds::CLAIM.name) {
        let is_on_clients_node = match (&inputs.binds, find_annotation(claim, SELECTED_NODE)) {
            (Binds::Nodes(nodes), Some(node)) => nodes.iter().any(|local| local == node),
            _ => true,
        };
        let given = find_annotation(claim, labels::NAME);
        let origin = match label(claim, labels::VOLUME) {
            Some(labels::ANONYMOUS) if !is_replaced(claim) => given.map(String::from),
            Some(labels::BIND) if is_on_clients_node => given.map(names::bind_origin),
            // A dangling claim keeps its annotation, but must not be mounted again.
            _ => None,
        };
        inputs.claims.insert(name(claim).into(), origin);
    }
}

/// Adds the workloads that can stay on their nodes to the planner's inputs.
fn add_pinned<'a>(inputs: &mut Inputs, workloads: impl Iterator<Item = &'a OwnedWorkload>) {
    let Binds::Nodes(nodes) = &inputs.binds else { return };
    for workload in workloads.filter(|workload| !workload.is_global()) {
        let pinned = data::pinned_nodes(workload);
        if nodes.iter().any(|node| pinned.contains(node.as_str())) {
            let hash = config_hash(workload.value()).unwrap_or_default().into();
            let affinity = data::node_affinity(workload).clone();
            inputs.pinned.insert(workload.name().into(), (hash, affinity));
        }
    }
}

fn warn_about_global_uploads(session: &Session<'_>, checked: &Checked, uploads: &[Upload]) {
    for name in BTreeSet::from_iter(uploads.iter().flat_map(|upload| &upload.services)) {
        if checked.model.services[name].is_global() {
            session.ctx.io.warn(&format!(
                "the global service {name:?} has one replica, because its upload is on one node"
            ));
        }
    }
}

fn bind_sources<'a>(
    checked: &'a Checked,
    service: &'a str,
    mounts: &'a [Mount],
) -> Vec<BindSource<'a>> {
    let paths = mounts
        .iter()
        .filter_map(|mount| Some((checked.model.bind_source(mount)?, mount.read_only)));
    paths.map(|(path, read_only)| BindSource { service, path, read_only, create: true }).collect()
}

/// Determines which nodes see the client's files. The result is part of each service's hash, so it must not depend on
/// the selected services.
pub async fn locate_binds(
    session: &Session<'_>,
    checked: &Checked,
    has_binds: bool,
) -> Result<Binds> {
    if !has_binds && !checked.model.uses_machine() {
        return Ok(Binds::AnyNode);
    }
    match binds::local_nodes(session.cluster(), &checked.project.directory).await {
        Ok(nodes) if nodes.is_empty() || objects::is_confined(session).await? => {
            Ok(Binds::Upload { content_hashes: BTreeMap::new() })
        }
        // Loopback ports and the mounts of disabled services must not require access to nodes.
        Err(_) if !has_binds && checked.model.bind_sources().next().is_none() => Ok(Binds::AnyNode),
        nodes => nodes.map(Binds::Nodes),
    }
}
