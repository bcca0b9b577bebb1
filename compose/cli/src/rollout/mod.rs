//! Brings the cluster to the state that a project describes, for `up`, `run` and `watch`.
//!
//! [`Rollout::prepare`] checks everything and obtains the images, without changing the project. Each later step derives
//! its work from the cluster's state, so an interrupted rollout can be repeated.
//!
//! The submodules have the checks that precede a rollout, its decisions, and its steps for backups, pull secrets
//! and updates.
//!
//! # Guarantees
//!
//! - A rollout requests the deletion of a claim in two cases only: the claim has no volume and needs another class
//!   ([`classes`]) or namespace ([`volumes`]), or it is an anonymous volume and the request has `renew_anonymous_volumes`.
//! - If [`data`] finds that a service would start on other data, `prepare` fails unless the request is confirmed.
//! - `prepare` fails if a service would become a second writer beside a running orphan ([`orphans`]), or if it would
//!   get a new volume under a name that another namespace has ([`volumes`]).
//! - `prepare` fails if a planned supporting object or workload has the name of an object outside the project.
//!
//! # Assumptions
//!
//! Nothing locks the project, and `execute` does not repeat these checks. They hold only if no other client
//! changes the same objects between `prepare` and `execute`.

mod addresses;
pub(crate) mod backups;
pub(crate) mod classes;
pub(crate) mod conflicts;
pub(crate) mod data;
pub(crate) mod decide;
pub(crate) mod networks;
pub(crate) mod orphans;
mod planned;
pub(crate) mod pull_secrets;
pub(crate) mod rehearsal;
#[cfg(test)]
mod tests;
pub(crate) mod update;
pub(crate) mod volumes;

pub use planned::Planned;

use super::args::{ImageFlags, WaitFlags};
use super::commands::down::{
    anonymous_volumes, delete_volumes, retire_volumes, warn_about_orphans,
};
use super::commands::images::{self, Obtained};
use super::lifecycle::Lifecycle;
use super::node_paths::{self, Placement};
use super::objects::{self, Namespace, SUPPORTING_KINDS};
use super::project::Checked;
use super::session::{Session, label};
use super::state::{OwnedWorkload, Workload};
use super::tracker::Tracker;
use super::{binds, mounted_volumes, own_settings, ports, volume_names};
use data::SUPERSEDED;
use decide::{Action, Recreate, Step, config_hash, counterpart};
use rkube_api::claims::SELECTED_NODE;
use rkube_api::extensions::docker::VOLUME_GROUP;
use rkube_api::kinds;
use rkube_api::object::{find_annotation, name, uid};
use rkube_api::release::Release;
use rkube_api::terminal::printable;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::model::{BindSource, Mount};
use rkube_compose_planner::{Binds, Inputs, OneOff, Upload, labels, names};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use tokio::time::Instant;

/// What to roll out, and how.
#[derive(Clone, Default)]
pub struct Request {
    /// The services to start.
    pub services: BTreeSet<String>,
    /// The policy for each service; by default a service is replaced if it has changed.
    pub recreate: BTreeMap<String, Recreate>,
    pub scale: BTreeMap<String, u32>,
    pub images: ImageFlags,
    pub remove_orphans: bool,
    pub renew_anonymous_volumes: bool,
    pub timeout: Option<u32>,
    /// Whether new containers are only created.
    pub no_start: bool,
    /// Whether services may start on other data than before.
    pub is_confirmed: bool,
    /// Whether the services join a project to which other commands may be adding services too. Nothing of another
    /// service is then pruned, because its objects exist before its workload does.
    pub is_addition: bool,
    /// A pod whose image and objects are prepared as well. The caller creates it.
    pub one_off: Option<OneOff>,
}

impl Request {
    /// The policy of the first of a workload's services that has one.
    fn recreate_policy(&self, workload: &OwnedWorkload) -> Recreate {
        let mut services = workload.record.services.iter();
        services.find_map(|service| self.recreate.get(&service.name)).copied().unwrap_or_default()
    }
}

/// A rollout that has passed its checks.
pub struct Rollout<'a> {
    session: &'a Session<'a>,
    checked: &'a Checked,
    request: &'a Request,
    pub tracker: Tracker,
    namespace: Namespace,
    /// The metadata of the project's supporting objects when the command began.
    existing: Vec<Value>,
    /// The claims of uploads that services stop or resume using.
    switched: Vec<Value>,
    /// The claims that have never had a volume, and get another class.
    unbound: Vec<Value>,
    /// The unused claims of `docker volume create` that move into the project's namespace.
    adopted: Vec<Value>,
    placement: Placement,
    pub images: Obtained,
    pub planned: Planned,
    pub steps: Vec<Step>,
}

impl<'a> Rollout<'a> {
    pub async fn prepare(
        session: &'a Session<'a>,
        checked: &'a Checked,
        request: &'a Request,
    ) -> Result<Self> {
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
            async {
                if has_ports { ports::holders(session).await } else { Ok(ports::Holders::new()) }
            },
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
        add_existing(&mut inputs, &existing, may_stay);

        // Builds can take long, so whatever does not depend on images is checked first.
        let mut draft = Planned::new(session, checked, &inputs, run)?;
        let found = volumes::find(session, &draft, &claims).await?;
        if !found.claims_by_volume.is_empty() {
            inputs.claims_by_volume = found.claims_by_volume;
            draft = Planned::new(session, checked, &inputs, run)?;
        }
        if let Some(service) = draft.service_for_release_0_4()? {
            let operation = format!("enforcing the restrictions of service {service:?}");
            node_paths::require_release_of_all(session, &tracker, Release::V0_4, &operation)
                .await?;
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
        let switches =
            data::switched_uploads(&existing, &service_sources, &draft.uploads, directory);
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

        let images = images::obtain(session, checked, &needed, &live, request.images).await?;
        inputs.images = images.by_service.clone();
        let planned = Planned::new(session, checked, &inputs, run)?;
        for warning in
            planned.plan.warnings.iter().filter(|warning| !draft.plan.warnings.contains(warning))
        {
            session.ctx.io.warn(&warning.to_string());
        }
        let mut unbound = Vec::new();
        if namespace != Namespace::Missing {
            let mut owned = existing.clone();
            owned.extend(tracker.read(|snapshot| Vec::from_iter(snapshot.services().cloned()))?);
            owned.extend(live.iter().map(|workload| workload.value().clone()));
            let mut to_apply = planned.supporting.clone();
            to_apply.extend(planned.workloads.iter().map(|workload| workload.value().clone()));
            objects::check_ownership(session, &to_apply, &owned).await?;
            unbound = classes::check(session, &planned.supporting, &existing).await?;
        }
        let starts = if request.no_start { &BTreeSet::new() } else { &request.services };
        let steps = tracker
            .read(|snapshot| decide::steps(snapshot, &planned.workloads, recreate, starts))?;
        confirm(session, request, &data_left_behind(&live, &steps, &planned.uploads))?;
        let mut rollout = Rollout {
            session,
            checked,
            request,
            tracker,
            namespace,
            existing,
            switched,
            unbound,
            adopted,
            placement,
            images,
            planned,
            steps,
        };
        rollout.check_orphans()?;
        rollout.check_removals()?;
        rollout.plan_pull_secrets(&live).await?;
        Ok(rollout)
    }

    /// The same rollout for a copy of the cluster.
    pub async fn for_session<'c>(&'c self, session: &'c Session<'c>) -> Result<Rollout<'c>> {
        Ok(Rollout {
            session,
            checked: self.checked,
            request: self.request,
            tracker: Tracker::start(session).await?,
            namespace: self.namespace,
            existing: self.existing.clone(),
            switched: self.switched.clone(),
            unbound: self.unbound.clone(),
            adopted: self.adopted.clone(),
            placement: self.placement.clone(),
            images: self.images.clone(),
            planned: self.planned.clone(),
            steps: self.steps.clone(),
        })
    }

    /// Whether the plan has a supporting object of the same kind and name.
    fn is_planned(&self, object: &Value) -> bool {
        counterpart(&self.planned.supporting, object).is_some()
    }

    /// Rejects the rollout if a service would begin to write where an orphan does that keeps running.
    fn check_orphans(&self) -> Result<()> {
        if self.request.is_addition {
            return Ok(());
        }
        let (_, staying) = self.obsolete_and_orphans()?;
        self.tracker.read(|snapshot| orphans::check(snapshot, &staying, &self.steps))?
    }

    /// Rejects the rollout if an unreachable node keeps it from removing a workload.
    fn check_removals(&self) -> Result<()> {
        let (mut removed, _) = self.obsolete_and_orphans()?;
        let live = self.tracker.read(|snapshot| snapshot.owned_workloads())?;
        for step in self.steps.iter().filter(|step| !step.keeps_pods()) {
            let old = live.iter().find(|old| old.name() == step.workload.name());
            let is_in_place = old.is_some_and(|old| update::is_in_place(old, step));
            if !is_in_place || self.request.renew_anonymous_volumes {
                removed.push(old.unwrap_or(&step.workload).clone());
            }
        }
        // The first check discards all anonymous volumes, so it fails only where `up -V` would not help.
        let anonymous = anonymous_volumes(&self.existing, &removed);
        self.lifecycle().discarding(&anonymous).check_removal(&removed)?;
        let mut discarded = anonymous;
        if !self.request.renew_anonymous_volumes {
            discarded.retain(|claim| !self.is_planned(claim));
        }
        self.lifecycle().discarding(&discarded).check_removal(&removed).map_err(|error| {
            Error::msg(format!(
                "{}\nThat data is in an anonymous volume. `up -V` deletes it, and starts the service with an empty one.",
                error.unprefixed()
            ))
        })
    }

    /// Gives the pods that will be created the user's Docker credentials for the registries of the project's images, and
    /// renews those of the `live` workloads.
    async fn plan_pull_secrets(&mut self, live: &[OwnedWorkload]) -> Result<()> {
        let steps = self.steps.iter_mut();
        let steps = steps.filter(|step| !step.keeps_pods() || step.action == Action::Start);
        let one_off = self.planned.one_off.iter_mut().map(|(pod, _)| pod);
        let created = steps.map(|step| &mut step.workload).chain(one_off).collect();
        let mut secrets = Vec::new();
        if let Some((secret, registries)) =
            pull_secrets::add(self.session, created, &self.images).await?
        {
            objects::check_ownership(self.session, std::slice::from_ref(&secret), &self.existing)
                .await?;
            node_paths::require_release_of_all(
                self.session,
                &self.tracker,
                Release::V0_4,
                "hiding your registry login",
            )
            .await?;
            let event = format!("Holds your credentials for {registries}, encrypted for the nodes");
            self.session.report("Secret", name(&secret), &event);
            secrets.push(secret);
        }
        let has_secrets =
            live.iter().any(|workload| workload.pod_spec()["imagePullSecrets"].is_array());
        // The copy of a plan needs no credentials.
        if has_secrets && self.session.simulation.is_none() {
            let operation = "renewing your registry login";
            match node_paths::require_release_of_all(
                self.session,
                &self.tracker,
                Release::V0_4,
                operation,
            )
            .await
            {
                Ok(()) => {
                    for name in
                        pull_secrets::renew(self.session, live, &self.images, &mut secrets).await?
                    {
                        self.session.report("Secret", &name, "Gets your current credentials");
                    }
                }
                Err(error) => self.session.ctx.io.warn(&error.unprefixed()),
            }
        }
        self.planned.supporting.append(&mut secrets);
        Ok(())
    }

    /// Whether a claim existed when the command began.
    pub fn had_claim(&self, claim: &str) -> bool {
        self.existing
            .iter()
            .any(|object| object["kind"] == "PersistentVolumeClaim" && name(object) == claim)
    }

    pub fn lifecycle(&self) -> Lifecycle<'_> {
        Lifecycle::new(self.session, &self.tracker, self.request.timeout)
    }

    /// Applies the plan, and returns when all services have started.
    pub async fn execute(&self, wait: WaitFlags) -> Result<()> {
        let session = self.session;
        let tracker = &self.tracker;
        let planned = &self.planned;
        let began = Instant::now();
        if self.namespace == Namespace::Missing {
            objects::create_namespace(session, &planned.namespace).await?;
        }
        self.remove_obsolete().await?;
        self.placement.record(session).await?;
        volumes::adopt(session, &self.adopted).await?;
        mounted_volumes::reserve(session, &self.checked.model).await?;
        let mut existing = self.existing.clone();
        classes::delete_unbound(session, &self.unbound).await?;
        existing.retain(|object| self.unbound.iter().all(|claim| uid(claim) != uid(object)));
        if self.request.renew_anonymous_volumes {
            let deleted = self.renew_anonymous_volumes().await?;
            existing.retain(|object| !deleted.contains(uid(object)));
        }
        // A port may move from one service to another, so unused Services go first.

        self.prune(&[]).await?;
        let services = tracker.read(|snapshot| Vec::from_iter(snapshot.services().cloned()))?;
        let changed =
            objects::changed(&planned.supporting, &[existing.clone(), services].concat())?;
        let created =
            self.steps.iter().filter(|step| step.action != Action::Keep).map(|step| &step.workload);
        let created = created.chain(planned.one_off.iter().map(|(pod, _)| pod));
        objects::apply(session, &changed, &Vec::from_iter(created.map(Workload::value))).await?;
        if !self.request.no_start {
            ports::await_balancers(session, tracker, &changed).await?;
        }
        own_settings::warn_about_served(session, &existing, &planned.supporting);
        self.mark_claims().await?;
        planned.upload(session).await?;
        self.lifecycle().launch_and_wait(&self.steps, wait).await?;
        self.prune(&existing).await?;
        if self.request.no_start {
            return Ok(());
        }
        backups::report_uncovered(session, planned.workloads.iter().map(Workload::value)).await;
        ports::report(session, tracker, &planned.workloads).await?;
        super::urls::report(session, tracker, &planned.plan, wait, began).await
    }

    /// Deletes the Services, and those of `existing`, that are no longer needed.
    async fn prune(&self, existing: &[Value]) -> Result<()> {
        let current = self.current_workloads();
        let is_candidate = |object: &Value| {
            let is_of_plan =
                label(object, labels::SERVICE).is_some_and(|name| current.contains(name));
            is_of_plan || !self.request.is_addition
        };
        objects::prune_where(
            self.session,
            &self.tracker,
            existing,
            &self.planned.supporting,
            &current,
            is_candidate,
        )
        .await
    }

    /// Records which uploads hold current data, updates backup settings, and adds the claims of release 85ef82b7 to
    /// their volume group.
    async fn mark_claims(&self) -> Result<()> {
        for claim in &self.switched {
            let was_superseded = find_annotation(claim, SUPERSEDED).is_some();
            // Null removes the annotation.
            let mark = if was_superseded { None } else { Some("true") };
            let patch = json!({"metadata": {"annotations": {SUPERSEDED: mark}}});
            self.session.patch(claim, patch).await?;
        }
        backups::update_settings(self.session, &self.planned.supporting, &self.existing).await?;
        for planned in &self.planned.supporting {
            let Some(old) = counterpart(&self.existing, planned) else { continue };
            let group = label(planned, VOLUME_GROUP);
            if label(old, VOLUME_GROUP) != group {
                let patch = json!({"metadata": {"labels": {VOLUME_GROUP: group}}});
                self.session.patch(old, patch).await?;
            }
        }
        Ok(())
    }

    /// The workloads that will match the plan. With `--no-recreate`, others keep an earlier configuration.
    fn current_workloads(&self) -> BTreeSet<&str> {
        let pairs = self.steps.iter().zip(&self.planned.workloads);
        let current = pairs.filter(|(step, planned)| {
            config_hash(step.workload.value()) == config_hash(planned.value())
        });
        current.map(|(_, planned)| planned.name()).collect()
    }

    /// The workloads to remove, and the orphans that stay. The former are surplus replicas, workloads whose service has
    /// moved to another one, and orphans on request.
    fn obsolete_and_orphans(&self) -> Result<(Vec<OwnedWorkload>, Vec<OwnedWorkload>)> {
        let mut obsolete = Vec::new();
        let mut orphans = Vec::new();
        for workload in self.tracker.read(|snapshot| snapshot.owned_workloads())? {
            if workload.is_among(&self.planned.workloads) {
                continue;
            }
            let is_requested = self.request.services.contains(&workload.owner().name);
            let is_defined =
                workload.record.services.iter().any(|service| self.checked.defines(&service.name));
            if is_requested {
                obsolete.push(workload);
            } else if !is_defined {
                orphans.push(workload);
            }
        }
        let removes_orphans = self.request.remove_orphans
            || self.checked.project.is_enabled("COMPOSE_REMOVE_ORPHANS");
        if removes_orphans {
            obsolete.append(&mut orphans);
        }
        Ok((obsolete, orphans))
    }

    async fn remove_obsolete(&self) -> Result<()> {
        if self.request.is_addition {
            return Ok(());
        }
        let (obsolete, orphans) = self.obsolete_and_orphans()?;
        if !self.checked.project.is_enabled("COMPOSE_IGNORE_ORPHANS") {
            warn_about_orphans(self.session, &orphans);
        }
        let mut claims = anonymous_volumes(&self.existing, &obsolete);
        claims.retain(|claim| !self.is_planned(claim));
        self.lifecycle().discarding(&claims).remove_all(&obsolete).await?;
        retire_volumes(self.session, &self.tracker, claims).await
    }

    /// Deletes the anonymous volumes of the workloads that will be created or replaced. Returns the claims' UIDs.
    async fn renew_anonymous_volumes(&self) -> Result<BTreeSet<&str>> {
        let mut replaced = self.tracker.read(|snapshot| snapshot.owned_workloads())?;
        let steps = self.steps.iter().filter(|step| !step.keeps_pods());
        let renewed = Vec::from_iter(steps.map(|step| step.workload.clone()));
        replaced.retain(|workload| workload.is_among(&renewed));
        let claims = anonymous_volumes(&self.existing, &renewed);
        self.lifecycle().discarding(&claims).remove_all(&replaced).await?;
        let deleted = delete_volumes(self.session, &self.tracker, claims).await?;
        Ok(deleted.into_iter().map(uid).collect())
    }
}

/// Adds the project's claims, and the workloads that can stay on their nodes, to the planner's inputs.
fn add_existing<'a>(
    inputs: &mut Inputs,
    objects: &[Value],
    workloads: impl Iterator<Item = &'a OwnedWorkload>,
) {
    inputs.keeps_containers = true;
    for claim in objects.iter().filter(|object| object["kind"] == kinds::CLAIM.name) {
        let is_on_clients_node = match (&inputs.binds, find_annotation(claim, SELECTED_NODE)) {
            (Binds::Nodes(nodes), Some(node)) => nodes.iter().any(|local| local == node),
            _ => true,
        };
        let given = find_annotation(claim, labels::NAME);
        let origin = match label(claim, labels::VOLUME) {
            Some(labels::ANONYMOUS) => given.map(String::from),
            Some(labels::BIND) if is_on_clients_node => given.map(names::bind_origin),
            // A dangling claim keeps its annotation, but must not be mounted again.
            _ => None,
        };
        inputs.claims.insert(name(claim).into(), origin);
    }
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

/// Describes the mounts whose data stays behind when the steps replace `live` workloads.
fn data_left_behind(live: &[OwnedWorkload], steps: &[Step], uploads: &[Upload]) -> Vec<String> {
    let mut problems = Vec::new();
    for step in steps.iter().filter(|step| step.action == Action::Replace) {
        if let Some(old) = live.iter().find(|old| old.name() == step.workload.name()) {
            problems.extend(data::left_behind(old, &step.workload, uploads));
        }
    }
    problems
}

/// Stops the command if services would start on other data, unless the user has confirmed that.
fn confirm(session: &Session<'_>, request: &Request, problems: &[String]) -> Result<()> {
    let problems = Vec::from_iter(problems.iter().map(|problem| printable(problem)));
    if request.is_confirmed || problems.is_empty() {
        for problem in &problems {
            session.ctx.io.warn(problem);
        }
        return Ok(());
    }
    Err(Error::msg(format!(
        "nothing was changed, because a service would start on other data than before:\n  {}\n\
         Copy what you need with `rkubectl compose cp`, then confirm with `rkubectl compose up --yes`.",
        problems.join("\n  ")
    )))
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
