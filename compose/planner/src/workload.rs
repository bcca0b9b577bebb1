//! The workload of a service, chosen by its restart policy, and the objects around it.

use crate::health::Health;
use crate::labels::{self, ServiceRecord, WorkloadRecord};
use crate::model::Dependency;
use crate::object::compact;
use crate::placement::Sharing;
use crate::planner::{Member, Planner};
use crate::pod::Pod;
use crate::ports::Binding;
use crate::storage::Needs;
use crate::update::Update;
use crate::{ServicePlan, Workload, WorkloadKind, constraints, names, schedule, validate};
use rkube_api::extensions::compose::HTTP_PROBE;
use rkube_api::extensions::docker::ReplicaNames;
use rkube_api::extensions::kept::{self, Control};
use serde_json::{Value, json};

/// The number of hexadecimal digits of a configuration hash.
const HASH_DIGITS: usize = 16;
/// The number of a service's replicas whose names resolve. It keeps an annotation small.
const MAX_NAMED_REPLICAS: u32 = 100;

/// How often a scheduled run is repeated with `on-failure` and no count. It is the default of Kubernetes.
const DEFAULT_RETRIES: u32 = 6;

#[derive(Clone, Copy, PartialEq)]
enum Restart {
    Always,
    /// After a failure, without a limit.
    OnFailure,
    /// After a failure, at most this often.
    Limited(u32),
}

impl Restart {
    fn of(member: &Member) -> Restart {
        let service = member.service;
        let (key, policy, limit) = match &service.deploy.restart_policy {
            Some(policy) => {
                let key = member.key.at("deploy").at("restart_policy").at("condition");
                (
                    key,
                    policy.condition.as_deref().unwrap_or("any"),
                    Ok(policy.max_attempts.unwrap_or(0)),
                )
            }
            None => {
                // As in Swarm, where this order comes from.
                let default =
                    if service.deploy.update_config.starts_first() { "always" } else { "" };
                let text = service.restart.as_deref().unwrap_or(default);
                let (policy, limit) = text.split_once(':').unwrap_or((text, "0"));
                (member.key.at("restart"), policy, limit.parse())
            }
        };
        match (policy, limit) {
            ("always" | "unless-stopped" | "any", _) if service.is_scheduled() => {
                key.warn("ignored: a scheduled service is repeated only with `on-failure`");
                Restart::Limited(0)
            }
            ("on-failure", Ok(0)) if service.is_scheduled() => Restart::Limited(DEFAULT_RETRIES),
            ("always" | "unless-stopped" | "any", _) => Restart::Always,
            ("on-failure", Ok(0)) => Restart::OnFailure,
            ("on-failure", Ok(limit)) => Restart::Limited(limit),
            ("" | "no" | "none" | "false", _) => Restart::Limited(0),
            _ => {
                key.reject("expected `no`, `always`, `unless-stopped` or `on-failure[:COUNT]`");
                Restart::Limited(0)
            }
        }
    }

    /// The `restartPolicy`. Limited restarts are those of a [`Control`], or else new pods.
    fn policy(self) -> &'static str {
        match self {
            Restart::Always => "Always",
            Restart::OnFailure => "OnFailure",
            Restart::Limited(_) => "Never",
        }
    }

    /// The workload's kind, and its spec without the pod template and the number of pods. For a CronJob, it is that of its
    /// Jobs.
    ///
    /// A Job has an index for each replica, so that replicas finish independently and their number can change.
    fn workload(self, selector: Value, is_scheduled: bool) -> (WorkloadKind, Value) {
        // An evicted pod has not failed, and is replaced.
        let failure_policy = json!({"rules": [{
            "action": "Ignore",
            "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}],
        }]});
        match self {
            Restart::Limited(limit) if is_scheduled => (
                WorkloadKind::CronJob,
                json!({"backoffLimit": limit, "podFailurePolicy": failure_policy}),
            ),
            Restart::Always => (
                WorkloadKind::Deployment,
                json!({"selector": selector, "strategy": {"type": "Recreate"}}),
            ),
            Restart::OnFailure => {
                (WorkloadKind::Job, json!({"completionMode": "Indexed", "backoffLimit": i32::MAX}))
            }
            Restart::Limited(limit) => (
                WorkloadKind::Job,
                json!({
                    "completionMode": "Indexed",
                    "backoffLimitPerIndex": limit,
                    "podFailurePolicy": failure_policy,
                }),
            ),
        }
    }
}

/// The control of a service's container while it should run.
fn control(member: &Member) -> Control {
    Control {
        retries: if let Restart::Limited(limit) = Restart::of(member) { limit } else { 0 },
        start_period_seconds: Health::of(member)
            .map_or(0, |health| health.start_period.unsigned_abs()),
        ..Control::default()
    }
}

/// The name of the workload whose first replica has this number.
fn workload_name(owner: &Member, number: u32) -> String {
    match number {
        1 => owner.object_name.to_owned(),
        _ => names::hashed(&format!("{} {number}", owner.object_name)),
    }
}

impl Planner<'_> {
    /// The names of single replicas that differ from those of their pods and of the service. `parts` has the first
    /// number and the count of the replicas of each workload.
    fn replica_names(&self, owner: &Member, parts: &[Option<(u32, u32)>]) -> Vec<ReplicaNames> {
        let is_job = Restart::of(owner) != Restart::Always;
        let has_several = self.replicas(owner.name) > 1;
        let mut replicas = Vec::new();
        for &(first, count) in parts.iter().flatten() {
            let workload = workload_name(owner, first);
            for number in (first..=MAX_NAMED_REPLICAS).take(count as usize) {
                let mut replica =
                    ReplicaNames { pod_prefix: format!("{workload}-"), names: Vec::new() };
                if is_job {
                    let host_name = format!("{workload}-{}", number - first);
                    replica.pod_prefix = format!("{host_name}-");
                    replica.names.push(host_name);
                }
                if has_several {
                    replica.names.push(names::container(&self.model.name, owner.name, number));
                }
                if !replica.names.is_empty() {
                    replicas.push(replica);
                }
            }
        }
        replicas
    }

    /// Plans the services in the pod of `owner`.
    pub fn workload(
        &self,
        owner: &str,
        bindings: &[Binding],
        sharing: &Sharing,
        needs: &mut Needs,
    ) -> Vec<ServicePlan> {
        let mut members = self.members(owner);
        self.check_replicas(&members);
        self.check_schedule(&members);
        let (has_anonymous, has_other_claims) = self.claims_of(&members);
        let is_global = members[0].service.is_global();
        if is_global && has_other_claims {
            let key = members[0].key.at("deploy").at("mode");
            key.warn("ignored: the service mounts a volume, which is on one node");
        }
        // One template cannot give each replica its own claim, so such replicas have a workload each.
        let replicas = self.replicas(owner);
        let parts = match replicas {
            _ if is_global && !has_other_claims => vec![None],
            2.. if has_anonymous => (1..=replicas).rev().map(|number| Some((number, 1))).collect(),
            _ => vec![Some((1, replicas))],
        };
        let name = members[0].object_name;
        let metadata = self.metadata().label(labels::SERVICE, name);
        let update = self.update(&members, bindings, Restart::of(&members[0]) == Restart::Always);
        if update.rolling.is_some() {
            members.iter().for_each(|member| self.warn_about_two_writers(member));
        }
        let replica_names = self.replica_names(&members[0], &parts);
        let mut objects =
            Vec::from_iter(self.headless_service(&members, &metadata, &replica_names));
        objects.extend(self.publishing_objects(name, &metadata, (labels::SERVICE, name), bindings));
        // Docker sends traffic to a container whatever its health, but a rolling update must not.
        for service in
            objects.iter_mut().filter(|o| o["kind"] == "Service" && update.rolling.is_some())
        {
            service["spec"]["publishNotReadyAddresses"] = false.into();
        }
        objects.extend(self.routing_objects(&members, &metadata));
        let mut planned = Vec::new();
        for part in parts {
            members.iter_mut().for_each(|member| member.replica = part.map(|(number, _)| number));
            planned.push(self.part(
                &members,
                part.map(|(_, count)| count),
                bindings,
                &update,
                sharing,
                needs,
            ));
        }
        let (first, around, _) = planned.last().expect("a service has a workload");
        let workload = Workload { replicas, ..first.clone() };
        objects.splice(..0, around.clone());
        objects.extend(planned.into_iter().map(|(.., object)| object));
        if !members.iter().any(|member| member.key.is_rejected()) {
            validate::objects(&objects, &members[0].key);
        }

        let records = self.records(&members, bindings);
        let plan = |record: ServiceRecord| ServicePlan {
            workload: workload.clone(),
            runs_in: (record.name != owner).then(|| owner.to_owned()),
            objects: std::mem::take(&mut objects),
            record,
        };
        records.into_iter().map(plan).collect()
    }

    /// Plans one workload with `count` pods, or else one on each node. Also returns the objects that its pods read, and
    /// its own object.
    fn part(
        &self,
        members: &[Member],
        count: Option<u32>,
        bindings: &[Binding],
        update: &Update,
        sharing: &Sharing,
        needs: &mut Needs,
    ) -> (Workload, Vec<Value>, Value) {
        let first = &members[0];
        let number = members[0].replica.unwrap_or(1);
        let metadata = self.metadata().label(labels::SERVICE, first.object_name);
        let mut pod = Pod::new(first.object_name, &metadata);
        pod.keeps_versions = update.on_failure.is_some();
        let name = workload_name(first, number);
        let mut selector = json!({labels::SERVICE: first.object_name});
        if number > 1 {
            pod.metadata.labels.insert(labels::REPLICA.into(), name.clone());
            selector[labels::REPLICA] = json!(name);
        }
        let restart = if count.is_some() { Restart::of(first) } else { Restart::Always };
        let mut pod_spec = self.pod_spec(members, bindings, sharing, &mut pod, needs);
        pod_spec["restartPolicy"] = json!(restart.policy());
        for (index, member) in members.iter().enumerate() {
            let policy = Restart::of(member).policy();
            if policy != restart.policy() {
                pod_spec["containers"][index]["restartPolicy"] = json!(policy);
            }
        }
        if let Some(probe) = &update.port_probe {
            pod_spec["containers"][0]["startupProbe"] = probe.clone();
        }
        pod_spec["topologySpreadConstraints"] = constraints::spread(first);

        let selector = json!({"matchLabels": selector});
        let (kind, mut spec) = match count {
            Some(_) => restart.workload(selector, first.service.is_scheduled()),
            None => (WorkloadKind::DaemonSet, json!({"selector": selector})),
        };
        for (field, value) in update.hashed_rolling.iter().flatten() {
            spec[field] = value.clone();
        }
        spec["template"] = json!({"metadata": pod.metadata.to_value(), "spec": pod_spec});
        if kind == WorkloadKind::CronJob {
            let times = &first.service.extension;
            pod.hashed_facts.push(json!([times.schedule, times.timezone]).to_string());
            if let Some(limit) = times.timeout {
                spec["activeDeadlineSeconds"] = json!(limit.seconds());
            }
        }
        let config_hash = self.hash(&name, &mut spec, &pod.hashed_facts);
        for (field, value) in update.rolling.iter().flatten() {
            spec[field] = value.clone();
        }
        if kind == WorkloadKind::DaemonSet {
            // As in Docker, all containers are replaced at once.
            spec["updateStrategy"] =
                json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "100%"}});
        }
        if let Some(site) = &update.probed_site {
            pod.metadata.annotations.insert(HTTP_PROBE.into(), site.clone());
        }
        spec["template"]["metadata"] =
            pod.metadata.annotation(labels::CONFIG_HASH, &config_hash).to_value();
        let (kind_name, fields) = match kind {
            WorkloadKind::Deployment => ("Deployment", &["replicas"][..]),
            WorkloadKind::DaemonSet => ("DaemonSet", &[][..]),
            WorkloadKind::Job => ("Job", &["completions", "parallelism"][..]),
            WorkloadKind::CronJob => ("CronJob", &[][..]),
        };
        let replicas = count.unwrap_or(1);
        fields.iter().for_each(|field| spec[field] = json!(replicas));
        if kind == WorkloadKind::CronJob {
            spec = schedule::cron_job(first, json!(metadata.labels), spec);
        }

        let mut metadata = metadata
            .with_user_labels(&first.service.deploy.labels, &first.key.at("deploy").at("labels"))
            .annotation(labels::CONFIG_HASH, &config_hash);
        let mut record =
            WorkloadRecord::new(&self.model.name, replicas, self.records(members, bindings));
        record.offset = number - 1;
        record.on_failure = update.on_failure.clone();
        metadata.set_json(labels::RECORD, &record);
        if self.inputs.keeps_containers {
            for member in members {
                metadata.set_json(&kept::key(member.object_name), &control(member));
            }
        }
        let object = self.object(kind_name, &name, &metadata, json!({"spec": compact(spec)}));
        (
            Workload { kind, name, replicas, config_hash },
            [pod.shared_objects, pod.objects].concat(),
            object,
        )
    }

    /// The hash of a workload's spec. If only the nodes with the client's files differ from the existing workload, the
    /// spec gets that workload's nodes, so that a node which joins or leaves replaces nothing.
    fn hash(&self, name: &str, spec: &mut Value, facts: &[String]) -> String {
        const NODES: &str = "/template/spec/affinity/nodeAffinity";
        let digest = |spec: &Value| names::digest(json!([spec, facts]).to_string(), HASH_DIGITS);
        let mut pinned = spec.clone();
        if let Some(((hash, nodes), node_affinity)) =
            self.inputs.pinned.get(name).zip(pinned.pointer_mut(NODES))
        {
            node_affinity.clone_from(nodes);
            if digest(&pinned) == *hash {
                *spec = pinned;
            }
        }
        digest(spec)
    }

    fn check_replicas(&self, members: &[Member]) {
        let owner = members[0].name;
        for member in members {
            let key = member.key.at("deploy").at("mode");
            match member.service.deploy.mode.as_deref() {
                None | Some("replicated") => {}
                Some("global") if member.name == owner && self.replicas(owner) != 1 => {
                    key.reject("a global service has one replica on each node, and cannot be scaled");
                }
                Some("global") if member.name == owner => {}
                Some(_) => key.warn("ignored: only a service with its own pod has a mode, which is `replicated` or `global`"),
            }
            if member.name != owner
                && ![1, self.replicas(owner)].contains(&self.replicas(member.name))
            {
                let problem = format!(
                    "the service runs in each pod of {owner:?}; scale that service instead"
                );
                member.key.at("scale").reject(problem);
            }
        }
    }

    /// The records of a pod's services.
    pub fn records(&self, members: &[Member], bindings: &[Binding]) -> Vec<ServiceRecord> {
        let mut records = Vec::from_iter(members.iter().map(|member| ServiceRecord {
            name: member.name.into(),
            container: member.object_name.into(),
            container_name: member.service.container_name.clone(),
            image: self.model.image_name(member.name),
            command: self.command_line(member),
            depends_on: [(members[0].name.to_owned(), Dependency::default())].into(),
            ports: Vec::new(),
            unhealthy_after_seconds:
                Health::of(member).map(|health| health.unhealthy_after_seconds()),
        }));
        records[0].depends_on = self.pod_dependencies(members);
        records[0].ports = bindings.iter().map(|binding| binding.port).collect();
        records
    }
}
