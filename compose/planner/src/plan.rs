//! The objects of a project.

use crate::labels::{self, ServiceRecord};
use crate::planner::Planner;
use crate::report::Report;
use crate::{Inputs, Rejections, check};
use rkube_compose_loader::Project;
use serde_json::Value;
use std::path::PathBuf;

/// The objects of a project. Each has `apiVersion`, `kind`, a name and, unless it is the Namespace, a namespace.
#[derive(Clone, Debug)]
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
}

/// The objects of a service.
#[derive(Clone, Debug)]
pub struct ServicePlan {
    /// The service's name, container, dependencies, published ports and health check.
    pub record: ServiceRecord,
    pub workload: Workload,
    /// The service in whose pod this one runs (`network_mode: service:NAME`). That service has the objects of both.
    pub runs_in: Option<String>,
    /// Secrets, ConfigMaps, Services and a NetworkPolicy, and last the workload. Several services may list the
    /// same Secret or ConfigMap.
    pub objects: Vec<Value>,
}

/// The Deployment or Job of a service.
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
    /// An Indexed Job with one index for each replica. It must be recreated when its hash changes or it has finished.
    Job,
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
        let all = self.objects.iter().chain(self.services.iter().flat_map(|s| &s.objects));
        let mut seen = std::collections::BTreeSet::new();
        all.filter(|o| seen.insert((o["kind"].as_str(), o["metadata"]["name"].as_str()))).collect()
    }
}

/// Plans a project. Its warnings do not depend on the inputs, so only [`check`](crate::check) returns them.
///
/// # Errors
/// Everything that `check` rejects, and inputs that are missing or do not fit.
pub fn plan(project: &Project, inputs: &Inputs) -> Result<Plan, Rejections> {
    let report = Report::new(project);
    let model = check::model(project, &report);
    let plan = model.map(|model| Planner::new(project, &model, inputs, &report).project());
    report.finish(plan).map(|(plan, _)| plan)
}
