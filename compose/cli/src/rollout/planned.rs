//! The planner's result for one command: the services and the one-off pod together.

use super::data::SUPERSEDED;
use super::decide::reference;
use crate::binds;
use crate::project::{Checked, invalid};
use crate::session::{Session, kind_of};
use crate::state::{OwnedWorkload, Workload, pod_of};
use rkube_api::extensions::docker::{ContainerOptions, options_of_containers};
use rkube_api::kinds;
use rkube_api::object::name;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::{
    External, Inputs, OneOff, PathGroup, Plan, Upload, plan, plan_one_off,
};
use rkube_wire::plan::Topic;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The plan of a project, in the session's namespace and sorted by how its objects are applied.
#[derive(Clone, Default)]
pub struct Planned {
    pub plan: Plan,
    pub namespace: Value,
    pub supporting: Vec<Value>,
    /// In dependency order.
    pub workloads: Vec<OwnedWorkload>,
    /// The one-off pod, and the objects to delete with it.
    pub one_off: Option<(OwnedWorkload, Vec<Value>)>,
    pub uploads: Vec<Upload>,
    pub external: Vec<External>,
    /// The name of each named or external volume, by the name of its claim.
    pub volumes: BTreeMap<String, String>,
    pub path_groups: BTreeSet<PathGroup>,
}

impl Planned {
    pub fn new(
        session: &Session<'_>,
        checked: &Checked,
        inputs: &Inputs,
        run: Option<&OneOff>,
    ) -> Result<Self> {
        let inputs = &Inputs { namespace: Some(session.namespace.clone()), ..inputs.clone() };
        let plan = plan(&checked.project, inputs).map_err(invalid)?;
        let mut objects = Vec::from_iter(plan.all_objects().into_iter().cloned());
        let mut uploads = plan.uploads.clone();
        let mut external = plan.external.clone();
        let mut volumes = plan.volumes.clone();
        let mut path_groups = plan.path_groups.clone();
        let mut one_off = None;

        if let Some(run) = run {
            let plan = plan_one_off(&checked.project, inputs, run).map_err(invalid)?;
            let known = BTreeSet::from_iter(objects.iter().map(reference));
            objects.extend(
                plan.objects.into_iter().filter(|object| !known.contains(&reference(object))),
            );
            for upload in &plan.uploads {
                // An upload that only `--volume` requests holds no service's data.
                let is_used_by_service = checked
                    .model
                    .all_bind_sources()
                    .any(|source| upload.source == Path::new(source.path));
                if is_used_by_service {
                    continue;
                }
                if let Some(claim) = objects.iter_mut().find(|object| name(object) == upload.claim)
                {
                    claim["metadata"]["annotations"][SUPERSEDED] = "true".into();
                }
            }
            let known = BTreeSet::from_iter(uploads.iter().map(|upload| upload.claim.clone()));
            uploads
                .extend(plan.uploads.into_iter().filter(|upload| !known.contains(&upload.claim)));
            external.extend(plan.external);
            volumes.extend(plan.volumes);
            path_groups.extend(plan.path_groups);
            let pod = Workload::new(plan.pod).map_err(Error::msg)?;
            one_off = Some((pod, plan.owned));
        }
        let mut namespace = Value::Null;
        let mut supporting = Vec::new();
        let mut workloads = Vec::new();
        for object in objects {
            match kind_of(&object)? {
                kinds::NAMESPACE => namespace = object,
                kinds::DEPLOYMENT | kinds::DAEMON_SET | kinds::JOB | kinds::CRON_JOB => {
                    workloads.push(Workload::new(object).map_err(Error::msg)?)
                }
                _ => supporting.push(object),
            }
        }
        Ok(Planned {
            plan,
            namespace,
            supporting,
            workloads,
            one_off,
            uploads,
            external,
            volumes,
            path_groups,
        })
    }

    pub async fn upload(&self, session: &Session<'_>) -> Result<()> {
        if self.uploads.is_empty() {
            return Ok(());
        }
        if let Some(simulation) = session.simulation {
            simulation.skip(Topic::Node, "The files of bind mounts would be uploaded.".into());
            return Ok(());
        }
        let runnables = self.runnables();
        let specs = Vec::from_iter(runnables.iter().map(Workload::pod_spec));
        binds::upload(session.ctx, &session.namespace, &self.uploads, &specs).await
    }

    /// A service whose container the agents before 0.4 would not start.
    pub fn service_for_release_0_4(&self) -> Result<Option<String>> {
        for workload in self.runnables() {
            let options = options_of_containers(pod_of(workload.value())).map_err(invalid)?;
            if options.values().any(ContainerOptions::needs_release_0_4) {
                return Ok(Some(workload.owner().name.clone()));
            }
        }
        Ok(None)
    }

    /// The workloads and the one-off pod.
    pub fn runnables(&self) -> Vec<OwnedWorkload> {
        self.workloads.iter().chain(self.one_off.iter().map(|(pod, _)| pod)).cloned().collect()
    }
}
