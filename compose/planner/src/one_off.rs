//! The pod of `compose run`.

use crate::labels::{self, WorkloadRecord};
use crate::model::{Mount, NetworkMode, Port, Service};
use crate::planner::{Member, Planner};
use crate::pod::Pod;
use crate::report::Report;
use crate::storage::Needs;
use crate::{
    External, Inputs, PathGroup, PublishedPort, Rejections, Upload, check, names, validate,
};
use rkube_compose_loader::Project;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The arguments of `compose run`.
#[derive(Clone, Debug, Default)]
pub struct OneOff {
    pub service: String,
    /// `--name`, or else random letters and digits that make the pod's name, `SERVICE-run-ID`, unique.
    pub id: String,
    /// Whether `id` is the whole name.
    pub is_named: bool,
    pub entrypoint: Option<Vec<String>>,
    pub command: Option<Vec<String>>,
    pub environment: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    pub user: Option<String>,
    pub working_dir: Option<String>,
    pub cap_add: Vec<String>,
    pub cap_drop: Vec<String>,
    /// `--volume`. Each replaces the service's mount with the same target.
    pub volumes: Vec<Mount>,
    pub tty: bool,
    /// Whether the container has a standard input. Unless `is_detached`, that is closed when the first client detaches.
    pub stdin: bool,
    pub is_detached: bool,
    /// `--service-ports`.
    pub service_ports: bool,
    /// `--publish`.
    pub ports: Vec<Port>,
}

/// The objects of one `compose run`, besides those of the service's dependencies.
#[derive(Clone, Debug)]
pub struct OneOffPlan {
    /// The objects to apply first, which services may share: the Namespace, policies, claims, secrets and configs.
    pub objects: Vec<Value>,
    pub pod: Value,
    /// The objects to delete with the pod: the Secret with its environment, and those for its published ports.
    pub owned: Vec<Value>,
    pub container: String,
    pub ports: Vec<PublishedPort>,
    pub uploads: Vec<Upload>,
    pub external: Vec<External>,
    pub volumes: BTreeMap<String, String>,
    pub path_groups: BTreeSet<PathGroup>,
}

/// Plans a one-off pod. It is on the service's networks, but lacks the label [`labels::SERVICE`], so it receives none
/// of the service's traffic and no controller adopts it.
///
/// # Errors
/// As [`plan`](crate::plan), and if the service does not exist or has no pod of its own.
pub fn plan_one_off(
    project: &Project,
    inputs: &Inputs,
    run: &OneOff,
) -> Result<OneOffPlan, Rejections> {
    let report = Report::new(project);
    let model = check::model(project, inputs, &report);
    let plan = model.and_then(|model| {
        let plan = Planner::new(project, &model, inputs, &report).one_off(run);
        check::spare_unselected(&model, |service| service == run.service, &report);
        plan
    });
    report.finish(plan).map(|(plan, _)| plan)
}

/// Lets a pod that runs once start on a node with disk pressure, if it mounts data in which it could delete files.
pub fn tolerate_full_disk(spec: &mut Value) {
    let is_data = |volume: &Value| {
        volume["persistentVolumeClaim"].is_object() || volume["hostPath"].is_object()
    };
    if rkube_api::object::list(&spec["volumes"]).iter().any(is_data) {
        let key = "node.kubernetes.io/disk-pressure";
        spec["tolerations"] = json!([{"key": key, "operator": "Exists", "effect": "NoSchedule"}]);
    }
}

impl OneOff {
    fn applied_to(&self, service: &Service) -> Service {
        let mut service = service.clone();
        if self.entrypoint.is_some() {
            service.entrypoint = self.entrypoint.clone();
            service.command = None;
        }
        service.command = self.command.clone().or(service.command);
        service.user = self.user.clone().or(service.user);
        service.working_dir = self.working_dir.clone().or(service.working_dir);
        service
            .environment
            .extend(self.environment.iter().map(|(k, v)| (k.clone(), Some(v.clone()))));
        service.labels.extend(self.labels.clone());
        service.cap_add.retain(|capability| !self.cap_drop.contains(capability));
        service.cap_drop.retain(|capability| !self.cap_add.contains(capability));
        service.cap_add.extend_from_slice(&self.cap_add);
        service.cap_drop.extend_from_slice(&self.cap_drop);
        service.volumes.extend_from_slice(&self.volumes);
        service.ports.retain(|_| self.service_ports);
        service.ports.extend_from_slice(&self.ports);
        service.tty = self.tty;
        service.stdin_open = self.stdin;
        service.container_name = None;
        service.pre_start.clear();
        service
    }
}

impl Planner<'_> {
    fn one_off(&self, run: &OneOff) -> Option<OneOffPlan> {
        let key = self.root.at("services").at(&run.service);
        let Some(service) = self.model.services.get(&run.service).map(|s| run.applied_to(s)) else {
            key.reject("there is no such service");
            return None;
        };
        if let NetworkMode::Service(owner) = service.network_mode() {
            let problem = format!(
                "a new pod cannot join the network namespace of {owner:?}; use `compose exec`"
            );
            key.at("network_mode").reject(problem);
            return None;
        }
        let members = [Member {
            service: &service,
            is_one_off: true,
            replica: None,
            ..self.member(&run.service)
        }];
        let container = members[0].object_name;
        let name = if run.is_named {
            names::shortened(&run.id, names::MAX_NAME_LEN)
        } else {
            names::suffixed(container, &format!("run-{}", run.id))
        };

        let of_services = self.publish_all().into_values().flatten();
        let avoided = BTreeSet::from_iter(of_services.map(|b| (b.port.published, b.port.protocol)));
        let bindings = self.publish(&members, &avoided).remove(&run.service).unwrap_or_default();

        let metadata = self.metadata().label(labels::ONE_OFF, container).label(labels::RUN, &name);
        let mut pod = Pod::new(&name, &metadata);
        let mut needs = Needs::default();
        let mut spec = self.pod_spec(&members, &bindings, &self.sharing(), &mut pod, &mut needs);
        spec["restartPolicy"] = json!("Never");
        if run.stdin && !run.is_detached {
            spec["containers"][0]["stdinOnce"] = json!(true);
        }
        tolerate_full_disk(&mut spec);
        let mut record =
            WorkloadRecord::new(&self.model.name, 1, self.records(&members, &bindings));
        record.services[0].container_name = run.is_named.then(|| run.id.clone());
        pod.metadata.set_json(labels::RECORD, &record);
        let object = self.object("Pod", &name, &pod.metadata, json!({"spec": spec}));

        let mut owned = pod.objects;
        // The Service must not take the name of a service's own, whatever `--name` is.
        let unique = names::hashed(&name);
        owned.extend(self.publishing_objects(&unique, &metadata, (labels::RUN, &name), &bindings));
        validate::objects(pod.shared_objects.iter().chain(&owned).chain([&object]), &key);
        Some(OneOffPlan {
            objects: [self.project_objects(&needs), pod.shared_objects].concat(),
            pod: object,
            owned,
            container: container.into(),
            ports: bindings.iter().map(|binding| binding.port).collect(),
            uploads: needs.uploads(),
            volumes: needs.volumes(),
            path_groups: needs.path_groups,
            external: needs.external.into_iter().collect(),
        })
    }
}
