//! Brings the cluster to the state that a project describes, for `up`, `run` and `watch`.
//!
//! [`Rollout::prepare`] checks everything and obtains the images, without changing the project. Each later step derives
//! its work from the cluster's state, so an interrupted rollout can be repeated.

use super::args::{ImageFlags, WaitFlags};
use super::decide::{self, Action, Recreate, Step, config_hash, pod_of, reference};
use super::down::{anonymous_volumes, delete_volumes, warn_about_orphans};
use super::images::{self, Obtained};
use super::lifecycle::Lifecycle;
use super::objects::{self, Namespace, SUPPORTING_KINDS};
use super::project::{Checked, invalid};
use super::session::{Session, kind_of};
use super::state::{OwnedWorkload, Workload};
use super::tracker::Tracker;
use super::{binds, ports};
use rkube_api::kinds::{self};
use rkube_api::object::uid;
use rkube_compose_planner::model::{BindSource, Mount};
use rkube_compose_planner::{
    Binds, External, Inputs, OneOff, Plan, Upload, labels, names, plan, plan_one_off,
};
use rkube_kubectl_core::error::{Error, Result};
use rkube_report::plan::Topic;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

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
    /// A pod whose image and objects are prepared as well. The caller creates it.
    pub one_off: Option<OneOff>,
}

/// The plan of a project, moved to the session's namespace and sorted by how its objects are applied.
pub struct Planned {
    pub plan: Plan,
    namespace: Value,
    supporting: Vec<Value>,
    /// In dependency order.
    pub workloads: Vec<OwnedWorkload>,
    /// The one-off pod, and the objects to delete with it.
    pub one_off: Option<(OwnedWorkload, Vec<Value>)>,
    uploads: Vec<Upload>,
    external: Vec<External>,
}

impl Planned {
    pub fn new(
        session: &Session<'_>,
        checked: &Checked,
        inputs: &Inputs,
        run: Option<&OneOff>,
    ) -> Result<Self> {
        let plan = plan(&checked.project, inputs).map_err(invalid)?;
        let plan = Plan { namespace: session.namespace.clone(), ..plan };
        let mut objects = Vec::from_iter(plan.all_objects().into_iter().cloned());
        let (mut uploads, mut external, mut one_off) =
            (plan.uploads.clone(), plan.external.clone(), None);
        let place = |object| in_namespace(object, &session.namespace);
        if let Some(run) = run {
            let plan = plan_one_off(&checked.project, inputs, run).map_err(invalid)?;
            let known = BTreeSet::from_iter(objects.iter().map(reference));
            objects.extend(
                plan.objects.into_iter().filter(|object| !known.contains(&reference(object))),
            );
            let known = BTreeSet::from_iter(uploads.iter().map(|upload| upload.claim.clone()));
            uploads
                .extend(plan.uploads.into_iter().filter(|upload| !known.contains(&upload.claim)));
            external.extend(plan.external);
            let pod = Workload::new(place(plan.pod)).map_err(Error::msg)?;
            one_off = Some((pod, plan.owned.into_iter().map(place).collect()));
        }
        let (mut namespace, mut supporting, mut workloads) = (Value::Null, Vec::new(), Vec::new());
        for object in objects.into_iter().map(place) {
            match kind_of(&object)? {
                kinds::NAMESPACE => namespace = object,
                kinds::DEPLOYMENT | kinds::JOB => {
                    workloads.push(Workload::new(object).map_err(Error::msg)?)
                }
                _ => supporting.push(object),
            }
        }
        Ok(Planned { plan, namespace, supporting, workloads, one_off, uploads, external })
    }

    /// The workloads and the one-off pod.
    fn runnables(&self) -> Vec<OwnedWorkload> {
        self.workloads.iter().chain(self.one_off.iter().map(|(pod, _)| pod)).cloned().collect()
    }
}

/// Moves a planned object to a namespace.
pub fn in_namespace(mut object: Value, namespace: &str) -> Value {
    let field = if object["kind"] == kinds::NAMESPACE.name { "name" } else { "namespace" };
    object["metadata"][field] = namespace.into();
    object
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
        let (run, model) = (request.one_off.as_ref(), &checked.model);
        let mut needed = request.services.clone();
        needed.extend(run.map(|run| run.service.clone()));
        let mut inputs = checked.inputs(&needed)?;
        (inputs.services, inputs.scale) = (Some(request.services.clone()), request.scale.clone());

        let mut sources =
            Vec::from_iter(model.bind_sources().filter(|source| needed.contains(source.service)));
        sources.extend(
            run.into_iter().flat_map(|run| bind_sources(checked, &run.service, &run.volumes)),
        );
        let has_ports = needed.iter().any(|name| !model.services[name].ports.is_empty())
            || run.is_some_and(|run| !run.ports.is_empty());
        let (tracker, existing, namespace, holders, binds) = tokio::try_join!(
            Tracker::start(session),
            session.list_metadata(&SUPPORTING_KINDS),
            Namespace::read(session),
            async {
                if has_ports { ports::holders(session).await } else { Ok(ports::Holders::new()) }
            },
            locate_binds(session, checked, !sources.is_empty()),
        )?;
        let live = tracker.read(|snapshot| snapshot.owned_workloads())?;
        namespace.check(session, !live.is_empty() || !existing.is_empty()).await?;
        inputs.binds = binds;
        inputs.taken_ports = holders.keys().copied().collect();
        inputs.allocated_ports =
            live.iter().map(|w| (w.owner().name.clone(), w.owner().ports.clone())).collect();

        // Builds can take long, so whatever does not depend on images is checked first.
        let draft = Planned::new(session, checked, &inputs, run)?;
        ports::check(&draft.runnables(), &holders)?;
        objects::check_external(session, &draft.external).await?;
        let is_live = matches!(inputs.binds, Binds::Nodes(_));
        let is_uploaded =
            |path| draft.uploads.iter().any(|upload| Path::new(path).starts_with(&upload.source));
        binds::create_sources(
            sources.into_iter().filter(|source| is_live || is_uploaded(source.path)),
            is_live && session.simulation.is_none(),
        )?;

        let images = images::obtain(session, checked, &needed, request.images).await?;
        inputs.images = images.by_service.clone();
        let planned = Planned::new(session, checked, &inputs, run)?;
        if namespace != Namespace::Missing {
            let workloads =
                |all: &[OwnedWorkload]| Vec::from_iter(all.iter().map(|w| w.value().clone()));
            let services = tracker.read(|snapshot| Vec::from_iter(snapshot.services().cloned()))?;
            let own = [existing.clone(), services, workloads(&live)].concat();
            let wanted = [planned.supporting.clone(), workloads(&planned.workloads)].concat();
            objects::check_ownership(session, &wanted, &own).await?;
        }
        let recreate = |workload: &OwnedWorkload| {
            let mut policies =
                workload.record.services.iter().filter_map(|s| request.recreate.get(&s.name));
            policies.next().copied().unwrap_or_default()
        };
        let steps =
            tracker.read(|snapshot| decide::steps(snapshot, &planned.workloads, recreate))?;
        let mut rollout = Rollout {
            session,
            checked,
            request,
            tracker,
            namespace,
            existing,
            images,
            planned,
            steps,
        };
        rollout.add_pull_secret().await?;
        Ok(rollout)
    }

    /// Gives the pods that will be created the user's Docker credentials for the registries of the project's images.
    async fn add_pull_secret(&mut self) -> Result<()> {
        let is_pulled = |workload: &OwnedWorkload| workload.runs_any(&self.images.pulled);
        let steps =
            self.steps.iter_mut().filter(|step| !step.keeps_pods()).map(|step| &mut step.workload);
        let created = steps.chain(self.planned.one_off.iter_mut().map(|(pod, _)| pod));
        let created = Vec::from_iter(created.filter(|workload| is_pulled(workload)));
        if created.is_empty() {
            return Ok(());
        }
        let services = created.iter().flat_map(|workload| &workload.record.services);
        let pulled = services.filter(|service| self.images.pulled.contains(&service.name));
        let credentials =
            rkube_kubectl_core::images::credentials(pulled.map(|service| service.image.as_str()))
                .await?;
        let Some(config) = rkube_kubectl_core::images::pull_secret(&credentials) else {
            return Ok(());
        };
        let registries = Vec::from_iter(credentials.keys().map(String::as_str)).join(",");
        let name = names::label_value(&format!("registry_{}_{registries}", self.session.project));
        for workload in created {
            let object = &mut workload.object;
            let pod =
                if object["kind"] == "Pod" { object } else { &mut object["spec"]["template"] };
            pod["spec"]["imagePullSecrets"] = json!([{"name": name}]);
        }
        let secret = kinds::SECRET.typed(json!({
            "metadata": {"name": name, "labels": {labels::PROJECT: names::label_value(&self.session.project)}},
            "type": "kubernetes.io/dockerconfigjson",
            "stringData": {".dockerconfigjson": config},
        }));
        objects::check_ownership(self.session, std::slice::from_ref(&secret), &self.existing)
            .await?;
        self.session.report("Secret", &name, &format!("Holds your credentials for {registries}"));
        self.planned.supporting.push(secret);
        Ok(())
    }

    pub fn lifecycle(&self) -> Lifecycle<'_> {
        Lifecycle::new(self.session, &self.tracker, self.request.timeout)
    }

    /// Applies the plan, and returns when all services have started.
    pub async fn execute(&self, wait: WaitFlags) -> Result<()> {
        let (session, tracker, planned) = (self.session, &self.tracker, &self.planned);
        if self.namespace == Namespace::Missing {
            objects::create_namespace(session, &planned.namespace).await?;
        }
        self.remove_obsolete().await?;
        let mut existing = self.existing.clone();
        if self.request.renew_anonymous_volumes {
            let deleted = self.renew_anonymous_volumes().await?;
            existing.retain(|object| !deleted.contains(uid(object)));
        }
        // A port may move from one service to another, so unused Services go first.
        let current = self.current_workloads();
        objects::prune(session, tracker, &[], &planned.supporting, &current).await?;
        let services = tracker.read(|snapshot| Vec::from_iter(snapshot.services().cloned()))?;
        let changed =
            objects::changed(&planned.supporting, &[existing.clone(), services].concat())?;
        let created =
            self.steps.iter().filter(|step| step.action != Action::Keep).map(|step| &step.workload);
        let created = created.chain(planned.one_off.iter().map(|(pod, _)| pod));
        objects::apply(session, &changed, &Vec::from_iter(created.map(Workload::value))).await?;
        ports::await_balancers(session, tracker, &changed).await?;
        self.upload().await?;
        self.lifecycle().launch_and_wait(&self.steps, wait).await?;
        objects::prune(session, tracker, &existing, &planned.supporting, &current).await?;
        ports::report(session, tracker, &planned.workloads).await
    }

    async fn upload(&self) -> Result<()> {
        let (session, planned) = (self.session, &self.planned);
        if planned.uploads.is_empty() {
            return Ok(());
        }
        if let Some(simulation) = session.simulation {
            simulation.skip(Topic::Node, "The files of bind mounts would be uploaded.".into());
            return Ok(());
        }
        let runnables = planned.runnables();
        let specs =
            Vec::from_iter(runnables.iter().map(|workload| &pod_of(workload.value())["spec"]));
        binds::upload(session.ctx, &session.namespace, &planned.uploads, &specs).await
    }

    /// The workloads that will match the plan. With `--no-recreate`, others keep an earlier configuration.
    fn current_workloads(&self) -> BTreeSet<&str> {
        let pairs = self.steps.iter().zip(&self.planned.workloads);
        let current = pairs.filter(|(step, planned)| {
            config_hash(step.workload.value()) == config_hash(planned.value())
        });
        current.map(|(_, planned)| planned.name()).collect()
    }

    /// Removes workloads whose service has moved to another one, and removes or reports orphans.
    async fn remove_obsolete(&self) -> Result<()> {
        let mut live = self.tracker.read(|snapshot| snapshot.owned_workloads())?;
        live.retain(|workload| {
            self.planned.workloads.iter().all(|planned| planned.name() != workload.name())
        });
        let (mut obsolete, mut orphans): (Vec<_>, Vec<_>) = live
            .into_iter()
            .partition(|workload| self.request.services.contains(&workload.owner().name));
        orphans.retain(|workload| {
            !workload.record.services.iter().any(|s| self.checked.defines(&s.name))
        });
        if self.request.remove_orphans || self.checked.is_enabled("COMPOSE_REMOVE_ORPHANS") {
            obsolete.append(&mut orphans);
        } else if !self.checked.is_enabled("COMPOSE_IGNORE_ORPHANS") {
            warn_about_orphans(self.session, &orphans);
        }
        self.lifecycle().remove_all(&obsolete).await
    }

    /// Deletes the anonymous volumes of the workloads that will be created or replaced. Returns the claims' UIDs.
    async fn renew_anonymous_volumes(&self) -> Result<BTreeSet<&str>> {
        let mut replaced = self.tracker.read(|snapshot| snapshot.owned_workloads())?;
        let steps = self
            .steps
            .iter()
            .filter(|step| matches!(step.action, Action::Create | Action::Replace));
        let renewed = Vec::from_iter(steps.map(|step| step.workload.clone()));
        replaced.retain(|workload| renewed.iter().any(|other| other.name() == workload.name()));
        self.lifecycle().remove_all(&replaced).await?;
        let claims = anonymous_volumes(&self.existing, &renewed);
        delete_volumes(self.session, &self.tracker, claims.clone()).await?;
        Ok(claims.into_iter().map(uid).collect())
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
        Ok(nodes) if nodes.is_empty() => Ok(Binds::Upload { content_hashes: BTreeMap::new() }),
        // Loopback ports and the mounts of disabled services must not require access to nodes.
        Err(_) if !has_binds && checked.model.bind_sources().next().is_none() => Ok(Binds::AnyNode),
        nodes => nodes.map(Binds::Nodes),
    }
}
