//! The Deployment or Job of a service, chosen by its restart policy, and the objects around it.

use crate::health::Health;
use crate::labels::{self, Record, ServiceRecord};
use crate::model::Dependency;
use crate::object::compact;
use crate::placement::{NODE_LABEL, Sharing};
use crate::planner::{Member, Planner};
use crate::pod::Pod;
use crate::ports::Binding;
use crate::storage::Needs;
use crate::{ServicePlan, Workload, WorkloadKind, names, validate};
use serde_json::{Value, json};

/// The number of hexadecimal digits of a configuration hash.
const HASH_DIGITS: usize = 16;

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
                let text = service.restart.as_deref().unwrap_or_default();
                let (policy, limit) = text.split_once(':').unwrap_or((text, "0"));
                (member.key.at("restart"), policy, limit.parse())
            }
        };
        match (policy, limit) {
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

    /// The `restartPolicy`. Limited restarts are new pods, so that the last one keeps its log and its exit code.
    fn policy(self) -> &'static str {
        match self {
            Restart::Always => "Always",
            Restart::OnFailure => "OnFailure",
            Restart::Limited(_) => "Never",
        }
    }

    /// The workload's kind, and its spec without the pod template and the number of pods.
    ///
    /// A Job has an index for each replica, so that replicas finish independently and their number can change.
    fn workload(self, name: &str) -> (WorkloadKind, Value) {
        match self {
            Restart::Always => (
                WorkloadKind::Deployment,
                json!({
                    "selector": {"matchLabels": {labels::SERVICE: name}},
                    "strategy": {"type": "Recreate"},
                }),
            ),
            Restart::OnFailure => {
                (WorkloadKind::Job, json!({"completionMode": "Indexed", "backoffLimit": i32::MAX}))
            }
            Restart::Limited(limit) => (
                WorkloadKind::Job,
                json!({
                    "completionMode": "Indexed",
                    "backoffLimitPerIndex": limit,
                    // An evicted pod has not failed, and is replaced.
                    "podFailurePolicy": {"rules": [{
                        "action": "Ignore",
                        "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}],
                    }]},
                }),
            ),
        }
    }
}

impl Planner<'_> {
    /// Plans the services in the pod of `owner`.
    pub fn workload(
        &self,
        owner: &str,
        bindings: &[Binding],
        sharing: &Sharing,
        needs: &mut Needs,
    ) -> Vec<ServicePlan> {
        let members = self.members(owner);
        let first = &members[0];
        let name = first.object_name;
        self.check_replicas(&members);
        let metadata = self.metadata().label(labels::SERVICE, name);
        let mut pod = Pod::new(name, &metadata);
        let restart = Restart::of(first);
        let mut pod_spec = self.pod_spec(&members, bindings, sharing, &mut pod, needs);
        pod_spec["restartPolicy"] = json!(restart.policy());
        for (index, member) in members.iter().enumerate() {
            let policy = Restart::of(member).policy();
            if policy != restart.policy() {
                pod_spec["containers"][index]["restartPolicy"] = json!(policy);
            }
        }
        // Also with one replica, so that scaling does not change the template.
        pod_spec["topologySpreadConstraints"] = json!([{
            "maxSkew": 1,
            "topologyKey": NODE_LABEL,
            "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": {"matchLabels": {labels::SERVICE: name}},
        }]);

        let (kind, mut spec) = restart.workload(name);
        spec["template"] = json!({"metadata": pod.metadata.to_value(), "spec": pod_spec});
        let config_hash = names::digest(json!([&spec, &pod.hashed_facts]).to_string(), HASH_DIGITS);
        spec["template"]["metadata"] =
            pod.metadata.annotation(labels::CONFIG_HASH, &config_hash).to_value();
        let replicas = self.replicas(owner);
        let (kind_name, counts) = match kind {
            WorkloadKind::Deployment => ("Deployment", &["replicas"][..]),
            WorkloadKind::Job => ("Job", &["completions", "parallelism"][..]),
        };
        counts.iter().for_each(|count| spec[count] = json!(replicas));

        let records = self.records(&members, bindings);
        let mut own_metadata = metadata
            .clone()
            .with_user_labels(&first.service.deploy.labels, &first.key.at("deploy").at("labels"))
            .annotation(labels::CONFIG_HASH, &config_hash);
        own_metadata.set_json(labels::RECORD, &Record::new(replicas, records.clone()));

        let mut objects = [pod.shared_objects, pod.objects].concat();
        objects.extend(self.headless_service(first, &metadata));
        objects.extend(self.publishing_objects(name, &metadata, (labels::SERVICE, name), bindings));
        objects.push(self.object(kind_name, name, &own_metadata, json!({"spec": compact(spec)})));
        if !members.iter().any(|member| member.key.is_rejected()) {
            validate::objects(&objects, &first.key);
        }

        let workload = Workload { kind, name: name.into(), replicas, config_hash };
        let plan = |record: ServiceRecord| ServicePlan {
            workload: workload.clone(),
            runs_in: (record.name != owner).then(|| owner.to_owned()),
            objects: std::mem::take(&mut objects),
            record,
        };
        records.into_iter().map(plan).collect()
    }

    fn check_replicas(&self, members: &[Member]) {
        let owner = members[0].name;
        for member in members {
            if member.service.deploy.mode.as_deref().is_some_and(|mode| mode != "replicated") {
                member
                    .key
                    .at("deploy")
                    .at("mode")
                    .warn("ignored: only Docker Swarm implements this key");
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
