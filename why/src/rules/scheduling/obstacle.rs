//! The cause and the remedy for each obstacle in a scheduler's verdict.

use super::node_labels::{self, Unmet};
use crate::cluster::Cluster;
use crate::object::{amount, counted, joined};
use crate::remedy::Workload;
use crate::rules::capacity::{
    Reduction, Replicas, patch_resources, reduce, rounded_down, shared_volume, without_surge,
};
use crate::rules::node;
use crate::{Finding, Remedy, Severity};
use rkube_api::claims::SELECTED_NODE;
use rkube_api::extensions::compose;
use rkube_api::kinds;
use rkube_api::object::{claims_of, containers, is_finished, list, name, namespace, text};
use rkube_wire::diagnostics::{NodeGroup, Obstacle, Shortage};
use serde_json::{Value, json};

/// A pod, and the group of nodes on which it is closest to fitting.
pub struct Pending<'a, 'p> {
    pub cluster: &'p Cluster<'a>,
    pub pod: &'a Value,
    pub workload: &'p Workload<'a>,
    pub group: &'p NodeGroup,
    /// The number of nodes in the cluster.
    pub nodes: usize,
}

/// Whether the control plane sets a taint because of a node's condition.
pub fn is_condition_taint(key: &str) -> bool {
    key.starts_with("node.kubernetes.io/")
}

fn taint_text(key: &str, value: &str, effect: &str) -> String {
    format!("{key}{}{value}:{effect}", if value.is_empty() { "" } else { "=" })
}

/// Formats an amount of a verdict, which has CPU in thousandths and all else in whole units.
fn shown_amount(resource: &str, value: i64) -> String {
    amount(resource, to_milli(resource, value))
}

fn to_milli(resource: &str, value: i64) -> i64 {
    if resource == "cpu" { value } else { value.saturating_mul(1000) }
}

/// Describes an obstacle in a few words.
pub fn summary(obstacle: &Obstacle) -> String {
    match obstacle {
        Obstacle::Cordoned => "cordoned".into(),
        Obstacle::Taint { key, value, effect } => {
            format!("the taint {}", taint_text(key, value, effect))
        }
        Obstacle::NodeLabel { key, operator, values, .. } => {
            format!("does not match {}", node_labels::requirement_text(key, operator, values))
        }
        Obstacle::HostPort { port, protocol } => format!("host port {port}/{protocol} is in use"),
        Obstacle::Insufficient(Shortage { resource, free, .. }) => {
            format!("only {} of {resource} is free", shown_amount(resource, *free))
        }
        Obstacle::TooManyPods { max } => format!("at the limit of {max} pods"),
        Obstacle::SpreadSkew { topology_key, skew, max_skew } => {
            format!("the skew by {topology_key} would be {skew}, and maxSkew is {max_skew}")
        }
        Obstacle::SpreadLabelMissing { topology_key, .. } => format!("no label {topology_key}"),
        Obstacle::PodAffinity { .. } => "no pod that the pod affinity requires".into(),
        Obstacle::PodAntiAffinity { .. } => "a pod that the anti-affinity excludes".into(),
        Obstacle::ExistingPodAntiAffinity { .. } => {
            "a pod whose anti-affinity excludes this pod".into()
        }
        Obstacle::VolumeCapacity { free_bytes, .. } => {
            format!("only {} is free for volumes", shown_amount("storage", free_bytes.unwrap_or(0)))
        }
        Obstacle::Volume { message, .. }
        | Obstacle::Devices { message }
        | Obstacle::Other { message } => message.clone(),
        Obstacle::Unknown => "a reason that this version of rkubectl does not know".into(),
    }
}

impl<'a> Pending<'a, '_> {
    pub fn explain(&self, obstacle: &Obstacle) -> Vec<Finding> {
        let workload = self.workload;
        let node = self.group.closest.as_str();
        let finding = match obstacle {
            Obstacle::Cordoned => {
                let cause = self.cause(&format!("{} cordoned", self.subject("is", "are")));
                let remedy = Remedy::new(format!("allow new pods on {node}")).run(
                    "",
                    "uncordon {}",
                    &[node],
                );
                Finding::error("NodeCordoned", workload, cause).remedy(remedy)
            }
            Obstacle::Taint { key, value, effect } => return self.taint(key, value, effect),
            Obstacle::NodeLabel {
                is_affinity,
                key,
                operator,
                values,
                existing_values,
                similar_keys,
                ..
            } => {
                let unmet = Unmet {
                    is_affinity: *is_affinity,
                    key,
                    operator,
                    values,
                    existing_values,
                    similar_keys,
                };
                unmet.explain(workload, self.group)
            }
            Obstacle::HostPort { port, protocol } => self.host_port(*port, protocol),
            Obstacle::Insufficient(shortage) => self.shortage(shortage),
            Obstacle::TooManyPods { max } => {
                let cause = self
                    .cause(&format!("{} at the limit of {max} pods", self.subject("is", "are")));
                self.with_fewer_pods(Finding::error("TooManyPods", workload, cause))
                    .remedy(Remedy::new("add a node, or raise --max-pods of the agents"))
            }
            Obstacle::SpreadSkew { topology_key, .. } => {
                let cause = self.cause(&summary(obstacle));
                let relax = self.spread(
                    "spread the pods where possible",
                    topology_key,
                    "whenUnsatisfiable",
                    "ScheduleAnyway",
                );
                Finding::error("TopologySpreadUnmet", workload, cause)
                    .part(topology_key)
                    .remedy(relax)
            }
            Obstacle::SpreadLabelMissing { topology_key, similar_keys } => {
                let lack = self.subject("lacks", "lack");
                let cause = self.cause(&format!(
                    "{lack} the label {topology_key}, by which they must be spread"
                ));
                let remedy = match similar_keys.first() {
                    Some(near) => self.spread(
                        &format!("spread by the nearest existing label, {near}"),
                        topology_key,
                        "topologyKey",
                        near,
                    ),
                    None => self.spread(
                        "spread the pods where possible",
                        topology_key,
                        "whenUnsatisfiable",
                        "ScheduleAnyway",
                    ),
                };
                let label = Remedy::new("label the nodes").run(
                    "",
                    "label node {} {}=VALUE",
                    &[node, topology_key],
                );
                Finding::error("TopologySpreadUnmet", workload, cause)
                    .part(topology_key)
                    .remedy(remedy)
                    .remedy(label)
            }
            Obstacle::PodAffinity { topology_key } => self.pod_affinity(topology_key),
            Obstacle::PodAntiAffinity { topology_key }
            | Obstacle::ExistingPodAntiAffinity { topology_key } => {
                let why = format!(
                    "a required anti-affinity allows only one such pod for each {topology_key}"
                );
                let finding = Finding::error("PodAntiAffinityUnmet", workload, self.cause(&why))
                    .evidence(format!("{} {}", self.subject("has", "have"), summary(obstacle)));
                // A further node could not access a local volume.
                let more = if workload.shares_claim() { "" } else { ", or add a node" };
                let relax = format!(
                    "move the term to preferredDuringSchedulingIgnoredDuringExecution{more}"
                );
                self.with_fewer_pods(finding).remedy(workload.edit(relax))
            }
            Obstacle::VolumeCapacity { claim, requested_bytes, free_bytes } => {
                self.volume_capacity(claim, *requested_bytes, *free_bytes)
            }
            Obstacle::Volume { claim, message } => {
                if self.is_awaiting_retry(message) {
                    return Vec::new();
                }
                if message.contains(" uses claim ")
                    && let Some(finding) = shared_volume(
                        workload,
                        &self.cause("another pod uses its ReadWriteOncePod claim"),
                    )
                {
                    return vec![finding];
                }
                let action = match claim {
                    Some(claim) => format!(
                        "run the pod on a node that can access the volume of claim {claim}, or use another claim"
                    ),
                    None => "correct the claim that the message names".into(),
                };
                let places = self.placed_claims().into_iter();
                let places =
                    places.map(|(claim, node)| format!("claim {} is on node {node}", name(claim)));
                Finding::error("VolumeUnavailable", workload, self.cause(message))
                    .all_evidence(places)
                    .remedy(workload.edit(action))
            }
            Obstacle::Devices { .. } | Obstacle::Other { .. } | Obstacle::Unknown => {
                let remedy = workload.edit("change the requirement that the message names");
                let why = summary(obstacle);
                Finding::error("Unschedulable", workload, format!("its pods fit no node: {why}"))
                    .part(why)
                    .remedy(remedy)
            }
        };
        vec![finding]
    }

    /// The pod's claims that have their data on one node, each with that node.
    fn placed_claims(&self) -> Vec<(&'a Value, &'a str)> {
        let placed = |name: String| {
            let claim = self.cluster.get(kinds::CLAIM, namespace(self.pod), &name).found()?;
            Some((claim, claim["metadata"]["annotations"][SELECTED_NODE].as_str()?))
        };
        claims_of(self.pod).into_iter().filter_map(placed).collect()
    }

    /// Adds the claims that keep the pod on a node. A user of Compose may not know that an image has declared one.
    fn with_claims_on(&self, node: &str, mut finding: Finding) -> Finding {
        for (claim, place) in self.placed_claims() {
            if place != node {
                continue;
            }
            let symptom = match claim["metadata"]["annotations"][compose::NAME].as_str() {
                Some(volume) => format!("the Compose volume {volume}, which keeps its pod there"),
                None => "keeps its pod there".into(),
            };
            finding = finding.affects(claim, symptom);
        }
        finding
    }

    /// Whether a message is about a claim in which `claim::of_pod` found no fault: its volume is being provisioned, or
    /// it has been replaced since the scheduler's last attempt.
    fn is_awaiting_retry(&self, message: &str) -> bool {
        let is_readable = |name: &String| {
            self.cluster.get(kinds::CLAIM, namespace(self.pod), name).found().is_some()
        };
        ["unbound immediate", "is being deleted", "not found"]
            .iter()
            .any(|part| message.contains(part))
            && claims_of(self.pod).iter().all(is_readable)
    }

    fn cause(&self, why: &str) -> String {
        let pods = if self.workload.reference.kind == "Pod" { "it" } else { "a pod" };
        format!("{pods} cannot be scheduled, because {why}")
    }

    /// The group as the subject of a verb: `all 3 nodes are`.
    fn subject(&self, singular: &str, plural: &str) -> String {
        match self.group.nodes {
            1 => format!("node {} {singular}", self.group.closest),
            count if count == self.nodes => format!("all {count} nodes {plural}"),
            count => format!("{count} of {} nodes {plural}", self.nodes),
        }
    }

    /// Adds the remedies that need fewer pods at a time.
    fn with_fewer_pods(&self, finding: Finding) -> Finding {
        let scale = Replicas::of(self.cluster, self.workload).scale_down(self.workload);
        finding.remedy(without_surge(self.workload)).remedy(scale)
    }

    fn taint(&self, key: &str, value: &str, effect: &str) -> Vec<Finding> {
        let workload = self.workload;
        let node = self.group.closest.as_str();
        let taint = taint_text(key, value, effect);
        let cause = self.cause(&format!("{} the taint {taint}", self.subject("has", "have")));
        let finding = Finding::error("TaintNotTolerated", workload, cause).part(key);
        if is_condition_taint(key) {
            let found = self.cluster.get(kinds::NODE, "", node).found();
            let mut findings = found.map(node::condition_faults).unwrap_or_default();
            findings.retain(|finding| finding.severity == Severity::Error);
            if findings.is_empty() {
                let remedy = Remedy::new("find out why the node is unhealthy").run(
                    "",
                    "why node {}",
                    &[node],
                );
                findings.push(finding.remedy(remedy));
            }
            return findings.into_iter().map(|found| self.with_claims_on(node, found)).collect();
        }
        let mut tolerations = list(&workload.pod_spec()["tolerations"]).to_vec();
        let is_near = |own: &Value| {
            own["key"] == key || crate::rules::labels::is_typo(text(&own["key"]), key)
        };
        let near = tolerations.iter().find(|own| is_near(own)).map(|own| {
            let [key, value, effect] = ["key", "value", "effect"].map(|field| text(&own[field]));
            format!(
                "the nearest toleration is for {}",
                taint_text(key, value, effect).trim_end_matches(':')
            )
        });
        tolerations.push(match value {
            "" => json!({"key": key, "operator": "Exists", "effect": effect}),
            value => json!({"key": key, "value": value, "effect": effect}),
        });
        let remove =
            Remedy::new("remove the taint").run("", "taint node {} {}:{}-", &[node, key, effect]);
        let tolerate =
            workload.patch_spec("tolerate the taint", json!({"tolerations": tolerations}));
        vec![finding.all_evidence(near).remedy(tolerate).remedy(remove)]
    }

    fn host_port(&self, port: i32, protocol: &str) -> Finding {
        let node = &self.group.closest;
        let pods = self
            .cluster
            .quietly(|| self.cluster.list_where(kinds::POD, "", &format!("spec.nodeName={node}")));
        let has_port = |pod: &&Value| {
            let mut ports =
                containers(&pod["spec"]).flat_map(|container| list(&container["ports"]));
            !is_finished(pod)
                && ports.any(|own| own["hostPort"] == port && own["protocol"] == protocol)
        };
        let holder = pods.unwrap_or_default().iter().find(has_port);
        let holder =
            holder.map(|pod| format!("on {node}, pod {}/{} uses it", namespace(pod), name(pod)));
        let cause = self
            .cause(&format!("{} host port {port}/{protocol} in use", self.subject("has", "have")));
        let finding = Finding::error("HostPortInUse", self.workload, cause).part(port.to_string());
        self.with_fewer_pods(finding.all_evidence(holder)).remedy(
            self.workload.edit("use another hostPort, or a Service of type LoadBalancer instead"),
        )
    }

    fn shortage(&self, shortage: &Shortage) -> Finding {
        let workload = self.workload;
        let resource = shortage.resource.as_str();
        let Shortage { requested, free, largest_allocatable, .. } = *shortage;
        let show = |value| match (resource, shown_amount(resource, value)) {
            ("cpu", amount) if value > 1000 && value % 1000 == 0 => format!("{amount} CPUs"),
            ("cpu", amount) => format!("{amount} CPU"),
            (_, amount) => format!("{amount} of {resource}"),
        };
        let which = if self.group.nodes == self.nodes { "node" } else { "suitable node" };
        if largest_allocatable == 0 {
            let removed = json!({"requests": {resource: null}, "limits": {resource: null}});
            let has_it = |own: &Value| {
                ["requests", "limits"].iter().any(|field| !own[field][resource].is_null())
            };
            let patch = patch_resources(workload.pod_spec(), |container| {
                if has_it(&container["resources"]) { removed.clone() } else { Value::Null }
            });
            let cause = self.cause(&format!("it requests {resource}, which no {which} provides"));
            return Finding::error("ResourceNotProvided", workload, cause)
                .part(resource)
                .remedy(Remedy::new(format!(
                    "add a node with {resource}, or install its device plugin"
                )))
                .remedy(patch.map(|patch| workload.patch_spec("remove the request", patch)));
        }
        let replicas = Replicas::of(self.cluster, workload);
        let exceeds_every_node = requested > largest_allocatable;
        let fitting = if !exceeds_every_node {
            replicas.share(free)
        } else if resource == "cpu" && (50..=replicas.share(free)).contains(&(requested / 1000)) {
            // `cpu: 250` is usually meant to be `250m`.
            requested / 1000
        } else {
            // The other half is for the additional pods of a rollout.
            replicas.share(free / 2).max(1)
        };
        let from = to_milli(resource, requested);
        let to = to_milli(resource, fitting);
        let lower = reduce(workload, &[Reduction { field: "requests", resource, from, to }]);
        let most_free = format!("{} has the most free: {}", self.group.closest, show(free));
        let request = format!("it requests {}", show(requested));
        if requested > largest_allocatable {
            let cause = self.cause(&format!(
                "{request}, and the largest {which} has {}",
                show(largest_allocatable)
            ));
            let lower =
                lower.unwrap_or_else(|| workload.edit(format!("request at most {}", show(free))));
            return Finding::error("RequestTooLarge", workload, cause)
                .part(resource)
                .evidence(most_free)
                .remedy(lower)
                .remedy(Remedy::new(format!("add a node with at least {}", show(requested))));
        }
        let cause = self
            .cause(&format!("{request}, and {} less than that free", self.subject("has", "have")));
        let placed =
            format!("{} of {} are scheduled", replicas.placed, counted(replicas.wanted, "replica"));
        let finding = Finding::error("InsufficientCapacity", workload, cause)
            .part(resource)
            .evidence(format!("{most_free}, which is {} too little", show(requested - free)))
            .all_evidence((replicas.wanted > 1).then_some(placed));
        // An application does not run on a small fraction of its request.
        let lower = if to >= from / 10 { lower } else { None };
        self.with_fewer_pods(finding).remedy(lower).remedy(
            Remedy::new("add a node, or lower the requests of other pods").run(
                "",
                "describe node {}",
                &[&self.group.closest],
            ),
        )
    }

    /// A remedy that sets a field of the topology spread constraints with this key.
    fn spread(&self, action: &str, topology_key: &str, field: &str, value: &str) -> Remedy {
        let mut constraints = list(&self.workload.pod_spec()["topologySpreadConstraints"]).to_vec();
        for constraint in constraints.iter_mut().filter(|own| own["topologyKey"] == topology_key) {
            constraint[field] = value.into();
            if let Some(fields) = constraint.as_object_mut()
                && value == "ScheduleAnyway"
            {
                fields.remove("minDomains");
            }
        }
        constraints.push(json!({"$patch": "replace"}));
        self.workload.patch_spec(action, json!({"topologySpreadConstraints": constraints}))
    }

    fn pod_affinity(&self, topology_key: &str) -> Finding {
        let terms =
            list(&self.pod["spec"]["affinity"]["podAffinity"][node_labels::REQUIRED]).iter();
        let selectors = terms.filter_map(|term| {
            rkube_api::selector::LabelSelector::from_value(&term["labelSelector"]).ok()
        });
        let why = format!(
            "it must share a {topology_key} with a pod {}, and no suitable node has one",
            joined(selectors)
        );
        Finding::error("PodAffinityUnmet", self.workload, self.cause(&why))
            .remedy(Remedy::new("start the pod that it must run beside"))
            .remedy(self.workload.edit("correct the labels and the topologyKey of the affinity"))
    }

    fn volume_capacity(&self, claim: &str, requested: i64, free: Option<i64>) -> Finding {
        let object = crate::ObjectRef::new(kinds::CLAIM, namespace(self.pod), claim);
        let node = &self.group.closest;
        let requested = shown_amount("storage", requested);
        let cause = match free {
            Some(free) => format!(
                "it requests {requested}, and {node} has only {} free for volumes",
                shown_amount("storage", free)
            ),
            None => format!("it requests {requested}, and {node} reports no capacity for volumes"),
        };
        // Half of the space leaves some for images, logs and other volumes.
        let size = free.and_then(|free| rounded_down("storage", to_milli("storage", free / 2)));
        let smaller = size.map(|size| {
            let patch = json!({"spec": {"resources": {"requests": {"storage": size}}}});
            Remedy::new(format!("recreate the claim, which has no data yet, with {size}"))
                .recreate(&object, &patch)
        });
        Finding::error("ClaimTooLarge", &object, cause)
            .remedy(smaller)
            .remedy(Remedy::new("add a node with more disk space"))
    }
}
