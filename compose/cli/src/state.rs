//! Reads workloads and pods as Docker's services and containers. Pure.

use super::session::label;
use jiff::Timestamp;
use rkube_api::extensions::annotations;
use rkube_api::extensions::compose::workload_of;
use rkube_api::extensions::images::{digest_of, pod_reference};
use rkube_api::extensions::kept::{self, Control, Rest};
use rkube_api::object::{
    condition, find_annotation, is_finished, is_node_unreachable, is_terminating, list, name,
    number, text, uid,
};
use rkube_cli::RESTARTED_AT;
use rkube_compose_planner::labels::{self, ServiceRecord, WorkloadRecord};
use rkube_compose_planner::model::Condition;
use rkube_compose_planner::names;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The label with the index of a Job's pod, from 0.
const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";

/// The labels that the API server adds to a Job and its template, and that a copy of the Job must not have.
pub const GENERATED_LABELS: [&str; 4] = [
    "controller-uid",
    "job-name",
    "batch.kubernetes.io/controller-uid",
    "batch.kubernetes.io/job-name",
];

/// A Deployment, DaemonSet, Job or CronJob, planned or in the cluster, or a one-off pod.
#[derive(Clone, Debug)]
pub struct Workload<T> {
    pub object: T,
    pub record: WorkloadRecord,
}

/// A workload that does not borrow from a [`Snapshot`].
pub type OwnedWorkload = Workload<Value>;

impl<T: std::borrow::Borrow<Value>> Workload<T> {
    pub fn new(object: T) -> Result<Self, String> {
        let value = object.borrow();
        let failed = |error| format!("failed to read {}: {error}", rkube_why::object::shown(value));
        let record =
            WorkloadRecord::parse(find_annotation(value, labels::RECORD).unwrap_or_default())
                .map_err(failed)?;
        if record.services.is_empty() {
            return Err(failed("its record names no service".into()));
        }
        Ok(Workload { object, record })
    }

    pub fn value(&self) -> &Value {
        self.object.borrow()
    }

    pub fn owned(&self) -> OwnedWorkload {
        Workload { object: self.value().clone(), record: self.record.clone() }
    }

    pub fn name(&self) -> &str {
        name(self.value())
    }

    /// The name of its project. The label is only a hash of a name that is no DNS label.
    pub fn project(&self) -> &str {
        let of_label = label(self.value(), labels::PROJECT).unwrap_or_default();
        let recorded = self.record.project.as_deref();
        recorded.filter(|name| names::label_value(name) == of_label).unwrap_or(of_label)
    }

    /// Whether one of `workloads` has this workload's name.
    pub fn is_among(&self, workloads: &[OwnedWorkload]) -> bool {
        workloads.iter().any(|workload| workload.name() == self.name())
    }

    pub fn pod_spec(&self) -> &Value {
        &pod_of(self.value())["spec"]
    }

    pub fn is_job(&self) -> bool {
        self.value()["kind"] == "Job"
    }

    /// Whether it is a CronJob. Its pods have no controls, and the newest one stands for its container.
    pub fn has_schedule(&self) -> bool {
        self.value()["kind"] == "CronJob"
    }

    pub fn is_global(&self) -> bool {
        self.value()["kind"] == "DaemonSet"
    }

    pub fn is_one_off(&self) -> bool {
        self.value()["kind"] == "Pod"
    }

    /// Whether its controller replaces the pods after a change of the template.
    pub fn has_controller_for_updates(&self) -> bool {
        self.value()["kind"] == "Deployment" || self.is_global()
    }

    /// Whether a new version starts before the old one stops.
    pub fn is_rolling(&self) -> bool {
        self.value()["kind"] == "Deployment"
            && self.value()["spec"]["strategy"]["type"] != "Recreate"
    }

    /// Whether a pod has the workload's current version.
    pub fn is_current(&self, pod: &Value) -> bool {
        let is_equal =
            |key| find_annotation(pod, key) == find_annotation(pod_of(self.value()), key);
        [labels::CONFIG_HASH, RESTARTED_AT].into_iter().all(is_equal)
    }

    /// Whether all pods of a Deployment are current and available.
    pub fn is_rolled_out(&self) -> bool {
        let status = &self.value()["status"];
        let counts = ["replicas", "updatedReplicas", "availableReplicas"];
        number(&status["observedGeneration"]) >= number(&self.value()["metadata"]["generation"])
            && counts.iter().all(|count| number(&status[count]) == i64::from(self.replicas()))
    }

    /// The service that owns the pod.
    pub fn owner(&self) -> &ServiceRecord {
        &self.record.services[0]
    }

    pub fn service(&self, name: &str) -> Option<&ServiceRecord> {
        self.record.services.iter().find(|service| service.name == name)
    }

    /// Whether the workload runs any of the services.
    pub fn runs_any<'s>(&self, services: impl IntoIterator<Item = &'s String>) -> bool {
        services.into_iter().any(|name| self.service(name).is_some())
    }

    /// The number of pods in the spec, which `rkubectl scale` may have changed since the record was written.
    pub fn replicas(&self) -> u32 {
        let spec = &self.value()["spec"];
        let status = &self.value()["status"];
        let count = if !self.is_global() {
            &spec[if self.is_job() { "completions" } else { "replicas" }]
        } else if status["observedGeneration"].is_null() {
            &Value::Null
        } else {
            &status["desiredNumberScheduled"]
        };
        count.as_u64().and_then(|n| n.try_into().ok()).unwrap_or(1)
    }

    /// The numbers of the workload's replicas within their service.
    pub fn numbers(&self) -> std::ops::RangeInclusive<u32> {
        self.record.offset.saturating_add(1)..=self.record.offset.saturating_add(self.replicas())
    }

    /// The fields of the spec that give the workload `replicas` pods, and let it create them.
    pub fn scaled_spec(&self, replicas: u32) -> Value {
        let is_job = self.is_job();
        if self.is_global() || self.has_schedule() {
            json!({})
        } else if is_job {
            json!({"completions": replicas, "parallelism": replicas, "suspend": null})
        } else {
            json!({"replicas": replicas, "paused": null})
        }
    }

    /// The control with which new pods get a service's container. A workload of release 85ef82b7 has none.
    pub fn control(&self, service: &ServiceRecord) -> Option<Control> {
        Control::of(self.value(), &service.container)
    }

    /// Whether the workload creates no pods. That is how release 85ef82b7 stopped a service.
    pub fn is_suspended(&self) -> bool {
        let spec = &self.value()["spec"];
        spec["paused"] == true || spec["suspend"] == true
    }

    /// Whether a Job has a replica for which it creates no further pod.
    fn has_ended_index(&self) -> bool {
        let status = &self.value()["status"];
        ["completedIndexes", "failedIndexes"].iter().any(|field| !text(&status[field]).is_empty())
    }

    /// The first of the given conditions that is true.
    pub fn condition(&self, types: &[&str]) -> Option<&Value> {
        let mut conditions = list(&self.value()["status"]["conditions"]).iter();
        conditions.find(|c| c["status"] == "True" && types.contains(&text(&c["type"])))
    }

    /// Whether a container that has failed is started again.
    pub fn retries(&self) -> bool {
        let spec = &self.value()["spec"];
        let limit = spec["backoffLimitPerIndex"].as_i64().or(spec["backoffLimit"].as_i64());
        !self.is_one_off()
            && limit != Some(0)
            && self.condition(&["Failed", "FailureTarget"]).is_none()
    }

    /// A manifest that creates the workload again, not suspended, with `replicas` pods.
    pub fn definition(&self, replicas: u32) -> OwnedWorkload {
        let old = self.value();
        let mut record = self.record.clone();
        record.replicas = replicas;
        let metadata = &old["metadata"];
        let mut object = json!({
            "apiVersion": old["apiVersion"], "kind": old["kind"], "spec": old["spec"],
            "metadata": {"name": metadata["name"], "labels": metadata["labels"], "annotations": metadata["annotations"]},
        });
        let mut spec = self.scaled_spec(replicas);
        if self.is_job() {
            let labels = Value::from_iter(GENERATED_LABELS.map(|key| (key, Value::Null)));
            spec["selector"] = Value::Null;
            spec["template"] = json!({"metadata": {"labels": labels}});
        }
        let annotations = json!({labels::RECORD: json!(record).to_string()});
        json_patch::merge(
            &mut object,
            &json!({"metadata": {"annotations": annotations}, "spec": spec}),
        );
        Workload { object, record }
    }

    /// A manifest of the workload as it is, without what its controller has added.
    pub fn manifest(&self) -> OwnedWorkload {
        let has_replicas = !self.is_global() && !self.has_schedule();
        let mut manifest =
            self.definition(if has_replicas { self.replicas() } else { self.record.replicas });
        if let Some(annotations) = manifest.object["metadata"]["annotations"].as_object_mut() {
            annotations.retain(|key, _| !annotations::is_status(key));
        }
        manifest
    }

    /// Docker's name of one of the workload's containers.
    pub fn container_name(&self, project: &str, service: &ServiceRecord, number: u32) -> String {
        match &service.container_name {
            Some(name) => name.clone(),
            None if self.is_one_off() => format!("{project}-{}", self.name()),
            None => names::container(project, &service.name, number),
        }
    }
}

/// A project's objects at one time.
#[derive(Default)]
pub struct Snapshot<'a> {
    /// Sorted by name.
    pub workloads: Vec<Workload<&'a Value>>,
    pub one_offs: Vec<Workload<&'a Value>>,
    /// All pods, including one-off pods.
    pub pods: Vec<&'a Value>,
    pods_by_workload: BTreeMap<&'a str, Vec<&'a Value>>,
    /// Empty if the user may not read them.
    pub nodes: Vec<&'a Value>,
    /// Objects of other kinds.
    pub others: Vec<&'a Value>,
}

impl<'a> Snapshot<'a> {
    /// Sorts objects by their role. Those without a record, such as the pod that binds claims, are not services.
    pub fn new(objects: impl IntoIterator<Item = &'a Value>) -> Result<Self, String> {
        let mut snapshot = Snapshot::default();
        for object in objects {
            let has_record = find_annotation(object, labels::RECORD).is_some();
            match text(&object["kind"]) {
                "Deployment" | "DaemonSet" | "Job" | "CronJob" if has_record => {
                    snapshot.workloads.push(Workload::new(object)?)
                }
                "Pod" => {
                    if has_record && label(object, labels::ONE_OFF).is_some() {
                        snapshot.one_offs.push(Workload::new(object)?);
                    }
                    snapshot.pods.push(object);
                    if let Some(workload) = workload_of(object) {
                        snapshot.pods_by_workload.entry(workload).or_default().push(object);
                    }
                }
                "Node" => snapshot.nodes.push(object),
                _ => snapshot.others.push(object),
            }
        }
        snapshot.workloads.sort_by_key(|workload| name(workload.object));
        Ok(snapshot)
    }

    pub fn workload(&self, name: &str) -> Option<&Workload<&'a Value>> {
        let index = self.workloads.binary_search_by_key(&name, Workload::name).ok()?;
        Some(&self.workloads[index])
    }

    /// The workload or one-off pod with a UID.
    pub fn by_uid(&self, object_uid: &str) -> Option<&Workload<&'a Value>> {
        self.workloads
            .iter()
            .chain(&self.one_offs)
            .find(|workload| uid(workload.object) == object_uid)
    }

    /// Copies of the workloads.
    pub fn owned_workloads(&self) -> Vec<OwnedWorkload> {
        self.workloads.iter().map(Workload::owned).collect()
    }

    /// The Services.
    pub fn services(&self) -> impl Iterator<Item = &'a Value> {
        self.others.iter().copied().filter(|object| object["kind"] == "Service")
    }

    pub fn pod(&self, pod_uid: &str) -> Option<&'a Value> {
        self.pods.iter().copied().find(|pod| uid(pod) == pod_uid)
    }

    /// The pods of a workload, and those that an earlier workload of its name has left.
    pub fn pods_of(&self, workload: &str) -> Vec<&'a Value> {
        self.pods_by_workload.get(workload).cloned().unwrap_or_default()
    }

    /// The pods that the removal of a workload or of a one-off pod deletes.
    pub fn pods_to_remove(&self, workload: &OwnedWorkload) -> Vec<&'a Value> {
        if workload.is_one_off() {
            return self.pod(uid(workload.value())).into_iter().collect();
        }
        self.pods_of(workload.name())
    }

    /// Whether a pod's node is unreachable, so that the pod's status is out of date.
    pub fn is_stranded(&self, pod: &Value) -> bool {
        if let Some(node) = self.nodes.iter().find(|node| pod["spec"]["nodeName"] == name(node)) {
            return is_node_unreachable(node);
        }
        // The control plane changes only this condition of a pod that was ready, and gives no reason.
        let ready = condition(pod, "Ready");
        ready["status"] == "False"
            && ready["reason"].is_null()
            && condition(pod, "ContainersReady")["status"] == "True"
    }

    /// Whether a workload has never started a container in its current pods, and waits to pull an image again.
    pub fn is_stuck_pulling(&self, workload: &Workload<&'a Value>) -> bool {
        let containers = self.containers(workload);
        let waits =
            |c: &Container<'_>| c.status()["state"]["waiting"]["reason"] == "ImagePullBackOff";
        containers.iter().any(waits) && containers.iter().all(|container| container.id().is_none())
    }

    /// Whether no container of a workload runs, and none will until the workload is started.
    pub fn has_exited(&self, workload: &Workload<&'a Value>) -> bool {
        let is_idle = |pod: &Value| is_at_rest(pod) || !is_scheduled(pod);
        let pods = if workload.is_one_off() {
            vec![workload.object]
        } else {
            self.pods_of(workload.name())
        };
        self.containers(workload).iter().all(Container::is_idle) && pods.into_iter().all(is_idle)
    }

    /// Whether a Job must be created again in order to start, because it has permanently lost a pod.
    pub fn is_spent(&self, workload: &Workload<&'a Value>) -> bool {
        if !workload.is_job() {
            return false;
        }
        let has_ended = workload.condition(&["Complete", "Failed", "FailureTarget"]).is_some();
        let mut pods = self.replicas(workload).into_iter().flatten();
        let has_lost_pod = pods.any(|pod| is_finished(pod) || is_terminating(pod));
        workload.is_suspended() || workload.has_ended_index() || has_ended || has_lost_pod
    }

    /// Whether a workload is a migration that runs. See [`awaited_services`].
    pub fn is_migrating(&self, workload: &Workload<&'a Value>, awaited: &BTreeSet<&str>) -> bool {
        let mut containers = self.containers(workload).into_iter();
        workload.is_job()
            && containers
                .any(|c| awaited.contains(c.service.name.as_str()) && c.state() == State::Running)
    }

    /// Whether a rolling update has failed or was interrupted, so that pods of an earlier version still run.
    pub fn has_outdated_pods(&self, workload: &Workload<&'a Value>) -> bool {
        let mut pods = self.replicas(workload).into_iter().flatten();
        workload.is_rolling() && pods.any(|pod| !is_terminating(pod) && !workload.is_current(pod))
    }

    /// The current pod of each replica, and then the extra pods of a rolling update or of unreachable nodes.
    fn replicas(&self, workload: &Workload<&'a Value>) -> Vec<Option<&'a Value>> {
        if workload.is_one_off() {
            return vec![Some(workload.object)];
        }
        let mut pods = self.pods_of(workload.name());
        let created = |pod: &'a Value| text(&pod["metadata"]["creationTimestamp"]);
        if workload.has_schedule() {
            return vec![pods.into_iter().max_by_key(|pod| (!is_terminal(pod), created(pod)))];
        }
        let indexes = 0..workload.replicas();
        if workload.is_job() {
            let newest = |index: u32| {
                let index = index.to_string();
                let attempts =
                    pods.iter().copied().filter(|pod| label(pod, COMPLETION_INDEX) == Some(&index));
                attempts.max_by_key(|pod| (!is_terminal(pod), created(pod)))
            };
            return indexes.map(newest).collect();
        }
        // A Deployment replaces its evicted pods, but does not delete them.
        pods.retain(|pod| workload.is_suspended() || !is_terminal(pod));
        pods.sort_by_key(|pod| (is_terminating(pod), created(pod), name(pod)));
        let mut count = indexes.len();
        let may_have_extra_pods = workload.is_rolling() || workload.is_global();
        if may_have_extra_pods {
            let active = pods.iter().filter(|pod| !is_terminating(pod)).count();
            count = count.max(active);
        }
        (0..count).map(|index| pods.get(index).copied()).collect()
    }

    /// The containers of a workload, by service and replica.
    pub fn containers<'s>(&'s self, workload: &'s Workload<&'a Value>) -> Vec<Container<'s>> {
        let replicas = self.replicas(workload);
        let mut containers = Vec::new();
        for service in &workload.record.services {
            let numbered = replicas.iter().zip(*workload.numbers().start()..=u32::MAX);
            containers.extend(numbered.map(|(&pod, number)| Container {
                workload,
                service,
                number,
                pod,
                is_stranded: pod.is_some_and(|pod| self.is_stranded(pod)),
            }));
        }
        containers
    }

    /// The containers of all services, without one-off containers.
    pub fn all_containers(&self) -> Vec<Container<'_>> {
        self.workloads.iter().flat_map(|workload| self.containers(workload)).collect()
    }

    /// The containers of all services, and then the one-off containers.
    pub fn containers_and_one_offs(&self) -> Vec<Container<'_>> {
        let workloads = self.workloads.iter().chain(&self.one_offs);
        workloads.flat_map(|workload| self.containers(workload)).collect()
    }

    /// The latest warning event about an object.
    pub fn warning(&self, object: &Value) -> Option<&'a Value> {
        let events = self.others.iter().copied();
        let events = events.filter(|event| event["involvedObject"]["uid"] == uid(object));
        events.max_by_key(|event| text(&event["lastTimestamp"]))
    }
}

/// The services for whose completion some workloads wait.
pub fn awaited_services<'a>(
    dependents: impl Iterator<Item = &'a OwnedWorkload>,
) -> BTreeSet<&'a str> {
    let dependencies = dependents.flat_map(|workload| &workload.owner().depends_on);
    let awaited =
        dependencies.filter(|(_, dependency)| dependency.condition == Condition::Completed);
    awaited.map(|(name, _)| name.as_str()).collect()
}

/// A pod, or the pod template of a workload.
pub fn pod_of(object: &Value) -> &Value {
    object.pointer(pod_pointer(object)).unwrap_or(&Value::Null)
}

/// The JSON pointer of [`pod_of`].
pub fn pod_pointer(object: &Value) -> &'static str {
    match text(&object["kind"]) {
        "Pod" => "",
        "CronJob" => "/spec/jobTemplate/spec/template",
        _ => "/spec/template",
    }
}

pub fn is_scheduled(pod: &Value) -> bool {
    !text(&pod["spec"]["nodeName"]).is_empty()
}

/// Whether a pod has ended. One that exceeds its deadline fails at once, while its containers get their grace period.
pub fn is_terminal(pod: &Value) -> bool {
    let mut containers = list(&pod["status"]["containerStatuses"]).iter();
    is_finished(pod) && containers.all(|status| status["state"]["running"].is_null())
}

/// Whether a pod has ended, or all of its kept containers are at [`Rest`].
pub fn is_at_rest(pod: &Value) -> bool {
    is_terminal(pod) || Rest::of_pod(pod).is_some()
}

/// The status of a pod's container; null if it has none.
pub fn container_status<'a>(pod: &'a Value, container: &str) -> &'a Value {
    let mut statuses = list(&pod["status"]["containerStatuses"]).iter();
    statuses.find(|status| status["name"] == container).unwrap_or(&Value::Null)
}

/// The record of a container's latest exit; null if it has never exited.
pub fn last_exit(status: &Value) -> &Value {
    let current = &status["state"]["terminated"];
    if current.is_null() { &status["lastState"]["terminated"] } else { current }
}

/// One replica of a service.
#[derive(Clone, Copy)]
pub struct Container<'a> {
    pub workload: &'a Workload<&'a Value>,
    pub service: &'a ServiceRecord,
    /// Counts from 1.
    pub number: u32,
    pub pod: Option<&'a Value>,
    /// See [`Snapshot::is_stranded`].
    pub is_stranded: bool,
}

/// The state of a container, in Docker's terms.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum State {
    Created,
    Running,
    /// Holds the last exit code.
    Restarting(i64),
    /// Holds the exit code, unless the pod is gone.
    Exited(Option<i64>),
    /// It waits for its next scheduled run. Docker has no such state.
    Scheduled,
    /// Its node is unreachable. Docker has no such state.
    Unknown,
}

impl State {
    pub fn as_str(self) -> &'static str {
        match self {
            State::Created => "created",
            State::Running => "running",
            State::Restarting(_) => "restarting",
            State::Exited(_) => "exited",
            State::Scheduled => "scheduled",
            State::Unknown => "unknown",
        }
    }
}

impl<'a> Container<'a> {
    pub fn name(&self, project: &str) -> String {
        self.workload.container_name(project, self.service, self.number)
    }

    /// The container's entry in its workload's pod.
    pub fn spec(&self) -> &'a Value {
        let mut specs = list(&pod_of(self.workload.object)["spec"]["containers"]).iter();
        specs.find(|spec| spec["name"] == self.service.container).unwrap_or(&Value::Null)
    }

    /// The ports of `expose` and `ports`, such as `80/tcp`.
    pub fn exposed_ports(&self) -> Vec<String> {
        let shown = |port: &Value| {
            format!("{}/{}", port["containerPort"], text(&port["protocol"]).to_lowercase())
        };
        list(&self.spec()["ports"]).iter().map(shown).collect()
    }

    /// The container's status in its pod; null if it has none.
    pub fn status(&self) -> &'a Value {
        self.pod.map_or(&Value::Null, |pod| container_status(pod, &self.service.container))
    }

    /// The image that the container has: by its name in the project, unless its pod has another one.
    pub fn image(&self) -> &'a str {
        let recorded = self.service.image.as_str();
        let Some(pod) = self.pod else { return recorded };
        let mut specs = list(&pod["spec"]["containers"]).iter();
        let Some(spec) = specs.find(|spec| spec["name"] == self.service.container) else {
            return recorded;
        };
        let actual = text(&spec["image"]);
        let without_digest = |image: &'a str| image.split('@').next();
        let is_build =
            digest_of(actual).is_some_and(|digest| actual == pod_reference(Some(recorded), digest));
        // The reference of a build has no tag, so only the pod's version shows whether the name is its own.
        let is_recorded_build = is_build && self.workload.is_current(pod);
        if is_recorded_build || without_digest(actual) == without_digest(recorded) {
            recorded
        } else {
            actual
        }
    }

    /// The runtime's ID, which changes with each restart.
    pub fn id(&self) -> Option<&'a str> {
        self.status()["containerID"].as_str()
    }

    /// Whether a simulated node has the container.
    pub fn is_simulated(&self) -> bool {
        self.id().is_some_and(|id| id.starts_with("hollow:"))
    }

    /// The pod, unless it is ending.
    pub fn active_pod(&self) -> Option<&'a Value> {
        self.pod.filter(|pod| !is_finished(pod) && !is_terminating(pod))
    }

    /// The control in the container's pod.
    pub fn control(&self) -> Option<Control> {
        Control::of(self.active_pod()?, &self.service.container)
    }

    /// The agent's report about the kept container; null if there is none.
    pub fn condition(&self) -> &'a Value {
        let pod = self.active_pod().unwrap_or(&Value::Null);
        condition(pod, &kept::key(&self.service.container))
    }

    /// The number of the latest run, from 0.
    pub fn attempt(&self) -> i64 {
        number(&self.status()["restartCount"])
    }

    /// The number of restarts since a command started the container.
    pub fn restarts(&self) -> i64 {
        (self.attempt() - self.control().map_or(0, |control| control.from.into())).max(0)
    }

    /// Whether the container has not begun the run that a command has requested.
    pub fn is_pending(&self) -> bool {
        let Some(control) = self.control() else { return false };
        let has_begun = self.id().is_some() && self.attempt() >= i64::from(control.from);
        !control.stopped && !has_begun
    }

    /// The record of the latest exit since a command started the container; null if there is none.
    pub fn exit(&self) -> &'a Value {
        let is_first_run = self.restarts() == 0 && self.status()["state"]["running"].is_object();
        // During the first run that a control has requested, the status still has the exit of the run before.
        let is_exit_outdated = is_first_run && self.control().is_some();
        if self.is_pending() || is_exit_outdated { &Value::Null } else { last_exit(self.status()) }
    }

    pub fn exit_code(&self) -> Option<i64> {
        self.exit()["exitCode"].as_i64()
    }

    /// Whether the container does not run, and will not until it is started.
    pub fn is_idle(&self) -> bool {
        match self.reported_state() {
            State::Exited(_) => true,
            State::Created => self.stays_created(),
            _ => false,
        }
    }

    /// Whether a container that has not started is stopped, and no node can be about to start it.
    fn stays_created(&self) -> bool {
        if self.workload.has_schedule() {
            return false;
        }
        // A pod that does not exist yet will get the workload's control.
        let control = match self.pod {
            Some(_) => self.control(),
            None => self.workload.control(self.service),
        };
        let is_stopped = control.is_some_and(|control| control.stopped);
        let has_node = self.pod.is_some_and(is_scheduled);
        let is_confirmed_by_node = self.condition()["status"] == "False";
        is_stopped && (!has_node || is_confirmed_by_node)
    }

    /// The name of the container's node; empty if it has none.
    pub fn node(&self) -> &'a str {
        self.pod.map_or("", |pod| text(&pod["spec"]["nodeName"]))
    }

    /// Whether the container runs, but has not passed the probe of its port. One with a health check has no such probe.
    pub fn awaits_port(&self) -> bool {
        let has_probe = self.spec()["startupProbe"]["tcpSocket"].is_object();
        has_probe && self.state() == State::Running && self.status()["ready"] != true
    }

    pub fn state(&self) -> State {
        let reported = self.reported_state();
        let may_run = !self.is_idle() && reported != State::Scheduled;
        if self.is_stranded && may_run { State::Unknown } else { reported }
    }

    /// The state that the container's node has reported last.
    fn reported_state(&self) -> State {
        if self.status()["state"]["running"].is_object() {
            return State::Running;
        }
        if self.is_pending() {
            return State::Created;
        }
        let workload = self.workload;
        if workload.has_schedule() {
            return match self.active_pod() {
                Some(_) if self.exit_code().is_none() => State::Created,
                _ if workload.is_suspended() => State::Exited(self.exit_code()),
                _ => State::Scheduled,
            };
        }
        let is_over = workload.is_suspended()
            || workload.condition(&["Complete", "Failed"]).is_some()
            || self.pod.is_none() && workload.has_ended_index();
        let always_restarts = !workload.is_job() && !workload.is_one_off();
        match (self.exit_code(), self.condition()["status"].as_str()) {
            (Some(code), Some("False")) => State::Exited(Some(code)),
            (Some(code), Some(_)) => State::Restarting(code),
            (code, _) if is_over => State::Exited(code),
            (Some(code), _) if always_restarts || (code != 0 && workload.retries()) => {
                State::Restarting(code)
            }
            (None, _) if !self.pod.is_some_and(is_terminal) => State::Created,
            (code, _) => State::Exited(code),
        }
    }

    pub fn started_at(&self) -> Option<Timestamp> {
        text(&self.status()["state"]["running"]["startedAt"]).parse().ok()
    }

    /// `starting`, `healthy` or `unhealthy` for a running container with a health check.
    pub fn health(&self, now: Timestamp) -> Option<&'static str> {
        if self.is_stranded {
            return None;
        }
        let limit = self.service.unhealthy_after()?;
        let started = self.started_at()?;
        let is_unhealthy = match self.condition() {
            Value::Null => now.duration_since(started).as_secs_f64() >= limit.as_secs_f64(),
            condition => condition["reason"] == kept::UNHEALTHY,
        };
        Some(if self.status()["ready"] == true {
            "healthy"
        } else if is_unhealthy {
            "unhealthy"
        } else {
            "starting"
        })
    }
}
