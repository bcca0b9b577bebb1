//! The objects of a project.

use crate::labels::{self, ServiceRecord};
use crate::planner::Planner;
use crate::report::Report;
use crate::storage::Needs;
use crate::{Diagnostic, Inputs, PathGroup, Rejections, check, dependency_order, validate};
use rkube_compose_loader::Project;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// The objects of a project. Each has `apiVersion`, `kind`, a name and, unless it is the Namespace, a namespace.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub namespace: String,
    /// The objects to apply before any service: the Namespace, then NetworkPolicies and claims.
    pub objects: Vec<Value>,
    /// In dependency order.
    pub services: Vec<ServicePlan>,
    /// The files to send before the services start.
    pub uploads: Vec<Upload>,
    /// Objects that the user must have created in the namespace.
    pub external: Vec<External>,
    /// The name that Docker gives each named or external volume, by the name of its claim.
    pub volumes: BTreeMap<String, String>,
    /// The groups of the planned pods that mount paths of a node, or share volumes with pods that do.
    pub path_groups: BTreeSet<PathGroup>,
    /// The projects whose default networks are named as `external` networks.
    pub joined_projects: Vec<String>,
    /// The host and the path of each route for an exact path, also of services that are not planned.
    pub exact_paths: Vec<(String, String)>,
    /// Those of [`check`](crate::check), and those that depend on the images.
    pub warnings: Vec<Diagnostic>,
}

/// The objects of a service.
#[derive(Clone, Debug)]
pub struct ServicePlan {
    /// The service's name, container, dependencies, published ports and health check.
    pub record: ServiceRecord,
    pub workload: Workload,
    /// The service in whose pod this one runs (`network_mode: service:NAME`). That service has the objects of both.
    pub runs_in: Option<String>,
    /// Secrets, ConfigMaps, Services, Ingresses and NetworkPolicies, and last the workloads. Several services may
    /// list the same Secret or ConfigMap.
    pub objects: Vec<Value>,
}

/// The workload of a service. If the service has anonymous volumes, each replica after the first has a further one.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Workload {
    pub kind: WorkloadKind,
    pub name: String,
    pub replicas: u32,
    /// The value of [`labels::CONFIG_HASH`]. While it is unchanged, applying the workload replaces no pod.
    pub config_hash: String,
}

impl Workload {
    /// The label selector of the workload's pods.
    pub fn pod_selector(&self) -> String {
        labels::pod_selector(&self.name)
    }
}

/// The kind of a [`Workload`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum WorkloadKind {
    /// For a service that always restarts.
    Deployment,
    /// For a service that runs on every node.
    DaemonSet,
    /// An Indexed Job with one index for each replica. It must be recreated when its hash changes or it has finished.
    Job,
    /// For a service with a schedule.
    CronJob,
}

/// A file or directory of the client that a claim must contain.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Upload {
    pub claim: String,
    /// An absolute path on the client.
    pub source: PathBuf,
    /// The path in the claim.
    pub path: String,
    /// The services that mount the source or a part of it.
    pub services: Vec<String>,
}

/// An object that stands for an `external` volume, secret or config.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct External {
    /// `PersistentVolumeClaim`, `Secret` or `ConfigMap`.
    pub kind: &'static str,
    pub name: String,
    /// The key that a Secret or ConfigMap must have.
    pub key: Option<String>,
}

impl Plan {
    /// A service by its name in the project.
    pub fn service(&self, name: &str) -> Option<&ServicePlan> {
        self.services.iter().find(|service| service.record.name == name)
    }

    /// Every object once, in the order in which to apply them.
    pub fn all_objects(&self) -> Vec<&Value> {
        let objects = self.objects.iter().chain(self.services.iter().flat_map(|s| &s.objects));
        let mut seen = BTreeSet::new();
        objects
            .filter(|o| seen.insert((o["kind"].as_str(), o["metadata"]["name"].as_str())))
            .collect()
    }
}

/// Plans a project.
///
/// # Errors
/// Everything that `check` rejects, and inputs that are missing or do not fit.
pub fn plan(project: &Project, inputs: &Inputs) -> Result<Plan, Rejections> {
    let report = Report::new(project);
    let model = check::model(project, inputs, &report);
    let plan = model.map(|model| {
        let plan = Planner::new(project, &model, inputs, &report).project();
        check::spare_unselected(&model, |service| inputs.selects(service), &report);
        plan
    });
    report.finish(plan).map(|(plan, warnings)| Plan { warnings, ..plan })
}

impl Planner<'_> {
    pub fn project(&self) -> Plan {
        for name in self.inputs.scale.keys().filter(|n| !self.model.services.contains_key(*n)) {
            self.root.at("services").at(name).reject("cannot scale: there is no such service");
        }
        let is_selected = |name: &str| self.inputs.selects(name);
        self.check_container_names();
        let mut ports = self.publish_all();
        let sharing = self.sharing();
        let mut needs = Needs::default();
        let mut services = Vec::new();
        for owner in self.owners() {
            if self.model.pod_members(owner).into_iter().any(is_selected) {
                let ports = ports.remove(owner).unwrap_or_default();
                services.extend(self.workload(owner, &ports, &sharing, &mut needs));
            }
        }
        Plan {
            warnings: Vec::new(),
            namespace: self.namespace.clone(),
            objects: self.project_objects(&needs),
            services: in_dependency_order(services),
            uploads: needs.uploads(),
            volumes: needs.volumes(),
            path_groups: needs.path_groups,
            external: needs.external.into_iter().collect(),
            joined_projects: self.joined_projects(),
            exact_paths: self.exact_paths(),
        }
    }

    fn check_container_names(&self) {
        let mut owners = BTreeMap::new();
        for (service, definition) in &self.model.services {
            if let Some(name) = &definition.container_name
                && self.inputs.selects(service)
                && let Some(other) = owners.insert(name, service)
                && self.inputs.starts_both(service, other)
            {
                let key = self.root.at("services").at(service).at("container_name");
                key.reject(format!(
                    "container name {name:?} is already in use by service {other:?}"
                ));
            }
        }
    }

    /// The Namespace, the NetworkPolicies and the claims.
    pub fn project_objects(&self, needs: &Needs) -> Vec<Value> {
        let metadata = self.metadata().annotation(labels::NAME, &self.model.name);
        let mut objects = vec![self.object("Namespace", &self.namespace, &metadata, json!({}))];
        validate::objects(&objects, &self.root.at("name"));
        let policies = self.network_policies();
        validate::objects(&policies, &self.root.at("networks"));
        let claims =
            Vec::from_iter(needs.claims.values().filter_map(|(c, _)| self.claim_object(c)));
        validate::objects(&claims, &self.root.at("volumes"));
        objects.extend(policies.into_iter().chain(claims));
        objects
    }
}

fn in_dependency_order(mut services: Vec<ServicePlan>) -> Vec<ServicePlan> {
    let ordered = dependency_order(services.iter().map(|service| &service.record));
    let positions: BTreeMap<String, usize> =
        ordered.into_iter().map(|record| record.name.clone()).zip(0..).collect();
    services.sort_by_key(|service| positions[&service.record.name]);
    services
}
