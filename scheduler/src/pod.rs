//! The fields of a pod that scheduling reads, extracted once.

use crate::devices::claim::ClaimRef;
use crate::images;
use crate::profile::Profile;
use crate::resize;
use crate::resources::{self, Resources};
use crate::topology::TopologyKey;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Affinity, PodAffinity, PodAffinityTerm, PodAntiAffinity, Toleration, TopologySpreadConstraint,
    WeightedPodAffinityTerm,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use rkube_api::affinity::{self, NodeTerm};
use rkube_api::claims::claim_name;
use rkube_api::host_port::HostPort;
use rkube_api::object::typed::controller_of;
use rkube_api::selector::{LabelSelector, Operator, Requirement};
use rkube_runtime::pod::Spec;
use rkube_runtime::{ObjectKey, Pod};
use rkube_wire::diagnostics::Verdict;
use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

/// Labels of an object.
pub type Labels = BTreeMap<String, String>;

/// The labels of each namespace.
pub type Namespaces = HashMap<String, Labels>;

/// The scheduler's view of a pod. For a bound pod, the fields that only matter for choosing a node are empty: images,
/// node selector, node affinity, tolerations and spread constraints.
#[derive(Clone, Debug)]
pub struct PodInfo {
    /// Namespace and name.
    pub key: ObjectKey,
    /// The profile that schedules it; the default profile for a pod that has a node.
    pub profile: Arc<Profile>,
    /// Distinguishes it from an earlier pod of the same name.
    pub uid: Arc<str>,
    /// `metadata.generation`.
    pub generation: Option<i64>,
    /// Pods with a higher priority are scheduled first.
    pub priority: i32,
    /// It may preempt pods of lower priority.
    pub preempts: bool,
    /// Among pods of equal priority, the oldest is scheduled first.
    pub created: Timestamp,
    /// The labels, as a sorted slice: a map would take five times the memory.
    pub labels: Box<[(Box<str>, Box<str>)]>,
    /// It has a deletion timestamp.
    pub terminating: bool,
    /// Its kept containers are all at rest, so it does not count as one of its node's pods.
    pub is_at_rest: bool,
    /// The node that the pod is bound to.
    pub node: Option<Arc<str>>,
    /// `status.nominatedNodeName`
    pub nominated: Option<Arc<str>>,
    pub requests: Resources,
    /// CPU and memory for scoring, with defaults for containers without requests.
    pub non_zero_requests: (i64, i64),
    pub images: Box<[images::Name]>,
    /// The host ports.
    pub ports: Vec<HostPort>,
    /// `nodeSelector`: the labels that the node must have.
    pub node_selector: Vec<(String, String)>,
    /// Required node affinity: one of these terms must match the node. `None` if the pod has none.
    pub required_nodes: Option<Vec<NodeTerm>>,
    /// Preferred node affinity: terms with their weights.
    pub preferred_nodes: Vec<(i64, NodeTerm)>,
    pub tolerations: Vec<Toleration>,
    /// A hash of the UID of the pod's controller, such as a ReplicaSet. It is only used for scoring.
    pub controller: Option<u64>,
    /// Pod affinity and anti-affinity, if it has any.
    pub affinity_terms: Option<Box<AffinityTerms>>,
    pub spread_constraints: Vec<SpreadConstraint>,
    /// The distinct claims of its volumes.
    pub claims: Box<[PodClaim]>,
    /// Its ResourceClaims.
    pub resource_claims: Box<[ClaimRef]>,
    /// The names of the scheduling gates. The pod is not scheduled until they are removed.
    pub scheduling_gates: Vec<String>,
    /// The reason and message of the `PodScheduled` condition, if it is False.
    pub unscheduled: Option<(String, String)>,
    /// The annotation with the scheduler's last verdict.
    pub verdict: Option<Box<str>>,
}

/// A claim that a pod uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodClaim {
    /// Namespace and name.
    pub key: Arc<ObjectKey>,
    /// It is a generic ephemeral volume's claim, created for this pod alone.
    pub is_own: bool,
}

/// The terms of a pod's affinity and anti-affinity to other pods.
#[derive(Clone, Debug, Default)]
pub struct AffinityTerms {
    /// Required affinity.
    pub affinity: Vec<AffinityTerm>,
    /// Required anti-affinity.
    pub anti_affinity: Vec<AffinityTerm>,
    /// Preferred terms with their weights, which are negative for anti-affinity.
    pub preferred: Vec<(i64, AffinityTerm)>,
}

/// A term of pod affinity or anti-affinity.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AffinityTerm {
    /// Selects pods by their labels.
    pub selector: LabelSelector,
    /// Nodes with the same value of this label form one domain.
    pub topology_key: TopologyKey,
    /// The namespaces in which pods are selected.
    pub namespaces: Vec<String>,
    /// Selects further namespaces by their labels.
    pub namespace_selector: Option<LabelSelector>,
}

/// A topology spread constraint.
#[derive(Clone, Debug)]
pub struct SpreadConstraint {
    /// Selects the pods to count, in the same namespace.
    pub selector: LabelSelector,
    /// Nodes with the same value of this label form one domain.
    pub topology_key: TopologyKey,
    /// The maximum difference between a domain's pod count and the lowest count.
    pub max_skew: i64,
    /// With fewer domains than this, the lowest count is treated as 0.
    pub min_domains: i64,
    /// True for `DoNotSchedule`; false for `ScheduleAnyway`, which only affects the score.
    pub required: bool,
    /// Nodes that the pod's node selector or affinity excludes don't count.
    pub honor_affinity: bool,
    /// Nodes with taints that the pod does not tolerate don't count.
    pub honor_taints: bool,
}

impl PodInfo {
    /// Extracts the scheduling information from a pod.
    pub fn of(pod: &Pod) -> Self {
        Self::under(&Profile::shared_default(), pod)
    }

    /// Reads a pod that is scheduled with this profile.
    pub fn under(profile: &Arc<Profile>, pod: &Pod) -> Self {
        let meta = &pod.metadata;
        let empty = LazyCell::new(Spec::default);
        let spec = pod.spec.as_ref().unwrap_or_else(|| &empty);
        let labels = meta.labels.as_ref().unwrap_or(const { &Labels::new() });
        let key = ObjectKey::of(meta);
        let affinity = spec.affinity.as_ref();
        let waiting = pod.node().is_none().then_some(spec);
        let node_affinity = waiting.and(affinity);
        // A pod whose kept containers are at rest uses no resources and no ports.
        let is_at_rest =
            rkube_api::extensions::kept::Rest::of_status(pod.status.as_ref()).is_some();
        let counted = if is_at_rest { Default::default() } else { resize::counted(pod) };
        let controller = controller_of(meta);
        PodInfo {
            uid: meta.uid.as_deref().unwrap_or_default().into(),
            priority: spec.priority.unwrap_or(0),
            preempts: profile.preempts && spec.preemption_policy.as_deref() != Some("Never"),
            created: meta.creation_timestamp.as_ref().map_or(Timestamp::UNIX_EPOCH, |t| t.0),
            is_at_rest,
            terminating: meta.deletion_timestamp.is_some(),
            node: pod.node().map(Into::into),
            nominated: pod
                .status
                .as_ref()
                .and_then(|s| s.nominated_node_name.as_deref())
                .filter(|n| !n.is_empty())
                .map(Into::into),
            requests: Resources::of_pod(&counted),
            non_zero_requests: resources::non_zero_requests(&counted),
            images: waiting.map(|spec| images::of_pod(spec)).unwrap_or_default(),
            ports: HostPort::of(&counted),
            node_selector: Vec::from_iter(
                waiting.and_then(|spec| spec.node_selector.clone()).unwrap_or_default(),
            ),
            required_nodes: affinity::required_nodes(node_affinity),
            preferred_nodes: preferred_nodes(node_affinity),
            tolerations: waiting.and_then(|spec| spec.tolerations.clone()).unwrap_or_default(),
            controller: controller
                .map(|o| BuildHasherDefault::<DefaultHasher>::new().hash_one(&o.uid)),
            affinity_terms: affinity_terms(affinity, labels, &key.namespace),
            spread_constraints: match waiting.map(|s| s.topology_spread_constraints.as_deref()) {
                None => Vec::new(),
                Some(None | Some([])) => default_constraints(profile, controller, labels),
                Some(Some(own)) => own.iter().map(|c| spread_constraint(c, labels)).collect(),
            },
            scheduling_gates: spec
                .scheduling_gates
                .iter()
                .flatten()
                .map(|g| g.name.clone())
                .collect(),
            claims: claims_of(pod, &key.namespace),
            resource_claims: ClaimRef::all(pod, &key.namespace),
            unscheduled: unscheduled_condition(pod),
            verdict: waiting
                .and_then(|_| meta.annotations.as_ref()?.get(Verdict::ANNOTATION))
                .map(|text| text.as_str().into()),
            generation: pod.metadata.generation,
            labels: labels.iter().map(|(key, value)| (key[..].into(), value[..].into())).collect(),
            profile: profile.clone(),
            key,
        }
    }
}

impl PodInfo {
    /// Whether every node filters both pods alike, apart from pod affinity, spread constraints, volumes and devices.
    pub(crate) fn is_equivalent(&self, other: &PodInfo) -> bool {
        // All fields are listed, so that adding one forces a decision about whether it matters here.
        let PodInfo {
            profile,
            priority,
            requests,
            ports,
            node_selector,
            required_nodes,
            tolerations,
            key: _,
            uid: _,
            preempts: _,
            created: _,
            labels: _,
            terminating: _,
            is_at_rest: _,
            node: _,
            nominated: _,
            non_zero_requests: _,
            preferred_nodes: _,
            images: _,
            controller: _,
            affinity_terms: _,
            spread_constraints: _,
            claims: _,
            scheduling_gates: _,
            resource_claims: _,
            unscheduled: _,
            verdict: _,
            generation: _,
        } = self;
        Arc::ptr_eq(profile, &other.profile)
            && *priority == other.priority
            && *requests == other.requests
            && *ports == other.ports
            && *node_selector == other.node_selector
            && *required_nodes == other.required_nodes
            && *tolerations == other.tolerations
    }
}

impl AffinityTerm {
    /// Whether the term selects the pod.
    pub fn selects(&self, pod: &PodInfo, namespaces: &Namespaces) -> bool {
        let namespace = &pod.key.namespace;
        let by_labels = |s: &LabelSelector| namespaces.get(namespace).is_some_and(|l| s.matches(l));
        (self.namespaces.contains(namespace)
            || self.namespace_selector.as_ref().is_some_and(by_labels))
            && self.selector.matches(&*pod.labels)
    }
}

fn preferred_nodes(affinity: Option<&Affinity>) -> Vec<(i64, NodeTerm)> {
    let node = affinity.and_then(|a| a.node_affinity.as_ref());
    let preferred =
        node.and_then(|n| n.preferred_during_scheduling_ignored_during_execution.as_ref());
    preferred
        .into_iter()
        .flatten()
        .filter_map(|p| Some((i64::from(p.weight), NodeTerm::of(&p.preference)?)))
        .collect()
}

fn affinity_terms(
    affinity: Option<&Affinity>,
    labels: &Labels,
    namespace: &str,
) -> Option<Box<AffinityTerms>> {
    let no_near = PodAffinity::default();
    let no_apart = PodAntiAffinity::default();
    let near = affinity?.pod_affinity.as_ref().unwrap_or(&no_near);
    let apart = affinity?.pod_anti_affinity.as_ref().unwrap_or(&no_apart);
    let term = |t: &PodAffinityTerm| affinity_term(t, labels, namespace);
    let weighted = |t: &WeightedPodAffinityTerm| (i64::from(t.weight), term(&t.pod_affinity_term));
    let near_preferred = near.preferred_during_scheduling_ignored_during_execution.iter().flatten();
    let apart_preferred =
        apart.preferred_during_scheduling_ignored_during_execution.iter().flatten();
    let negative = |(weight, term): (i64, AffinityTerm)| (-weight, term);
    let terms = AffinityTerms {
        affinity: near
            .required_during_scheduling_ignored_during_execution
            .iter()
            .flatten()
            .map(term)
            .collect(),
        anti_affinity: apart
            .required_during_scheduling_ignored_during_execution
            .iter()
            .flatten()
            .map(term)
            .collect(),
        preferred: near_preferred
            .map(weighted)
            .chain(apart_preferred.map(weighted).map(negative))
            .collect(),
    };
    let none =
        terms.affinity.is_empty() && terms.anti_affinity.is_empty() && terms.preferred.is_empty();
    (!none).then(|| Box::new(terms))
}

/// The profile's default constraints, for a replica that has none. They count the pods with the labels that all
/// replicas of its controller share.
fn default_constraints(
    profile: &Profile,
    controller: Option<&OwnerReference>,
    labels: &Labels,
) -> Vec<SpreadConstraint> {
    const PER_POD_LABELS: [&str; 3] = [
        "apps.kubernetes.io/pod-index",
        "controller-revision-hash",
        "statefulset.kubernetes.io/pod-name",
    ];
    let kinds = ["ReplicaSet", "ReplicationController", "StatefulSet"];
    let shared: Vec<&String> =
        labels.keys().filter(|key| !PER_POD_LABELS.contains(&key.as_str())).collect();
    if shared.is_empty() || !controller.is_some_and(|c| kinds.contains(&c.kind.as_str())) {
        return Vec::new();
    }
    let alike = and_own(LabelSelector::everything(), shared.into_iter(), Operator::In, labels);
    let constraint =
        |c| SpreadConstraint { selector: alike.clone(), ..spread_constraint(c, labels) };
    profile.default_constraints.iter().map(constraint).collect()
}

fn affinity_term(term: &PodAffinityTerm, labels: &Labels, namespace: &str) -> AffinityTerm {
    let mut selector = selector(term.label_selector.as_ref());
    for (keys, operator) in
        [(&term.match_label_keys, Operator::In), (&term.mismatch_label_keys, Operator::NotIn)]
    {
        selector = and_own(selector, keys.iter().flatten(), operator, labels);
    }
    let mut namespaces = term.namespaces.clone().unwrap_or_default();
    let namespace_selector = term
        .namespace_selector
        .as_ref()
        .map(|s| LabelSelector::from_typed(s).unwrap_or(LabelSelector::nothing()));
    if namespaces.is_empty() && namespace_selector.is_none() {
        namespaces.push(namespace.into());
    }
    AffinityTerm {
        selector,
        topology_key: TopologyKey::new(&term.topology_key),
        namespaces,
        namespace_selector,
    }
}

fn spread_constraint(constraint: &TopologySpreadConstraint, labels: &Labels) -> SpreadConstraint {
    let own = constraint.match_label_keys.iter().flatten();
    let selector = selector(constraint.label_selector.as_ref());
    SpreadConstraint {
        selector: and_own(selector, own, Operator::In, labels),
        topology_key: TopologyKey::new(&constraint.topology_key),
        max_skew: i64::from(constraint.max_skew),
        min_domains: i64::from(constraint.min_domains.unwrap_or(1)),
        required: constraint.when_unsatisfiable != "ScheduleAnyway",
        honor_affinity: constraint.node_affinity_policy.as_deref() != Some("Ignore"),
        honor_taints: constraint.node_taints_policy.as_deref() == Some("Honor"),
    }
}

fn selector(
    typed: Option<&k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector>,
) -> LabelSelector {
    let parsed = typed.map(LabelSelector::from_typed);
    parsed.and_then(Result::ok).unwrap_or(LabelSelector::nothing())
}

/// Adds a requirement with the pod's own value for each of these labels that it has.
fn and_own<'k>(
    selector: LabelSelector,
    keys: impl Iterator<Item = &'k String>,
    operator: Operator,
    labels: &Labels,
) -> LabelSelector {
    keys.filter_map(|key| Some((key, labels.get(key)?))).fold(selector, |selector, (key, value)| {
        selector.and(Requirement { key: key.clone(), operator, values: vec![value.clone()] })
    })
}

fn claims_of(pod: &Pod, namespace: &str) -> Box<[PodClaim]> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let mut claims: Vec<PodClaim> = Vec::new();
    for volume in volumes {
        let Some(name) = claim_name(&pod.metadata, volume) else { continue };
        if !claims.iter().any(|claim| claim.key.name == name) {
            let is_own = volume.persistent_volume_claim.is_none();
            claims.push(PodClaim { key: ObjectKey::new(namespace, name).into(), is_own });
        }
    }
    claims.into()
}

fn unscheduled_condition(pod: &Pod) -> Option<(String, String)> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    let condition = conditions.iter().find(|c| c.type_ == "PodScheduled" && c.status == "False")?;
    // A message about an earlier generation has to be written again.
    let is_current = condition.observed_generation == pod.metadata.generation;
    let message = if is_current { condition.message.clone() } else { None };
    Some((condition.reason.clone().unwrap_or_default(), message.unwrap_or_default()))
}

#[cfg(test)]
pub(crate) fn info(value: serde_json::Value) -> Arc<PodInfo> {
    Arc::new(PodInfo::of(&serde_json::from_value(value).expect("a pod")))
}
