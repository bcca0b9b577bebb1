//! Diffs existing EndpointSlices against the desired endpoints, with as few writes as possible.

use crate::common::{controlled_by, fnv32, generated_name, name, suffix_of, typed_diff, uid};
use jiff::Timestamp;
use k8s_openapi::{
    api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

/// The label that names a slice's Service.
pub(crate) const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// The label that names the managing controller.
pub(crate) const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";

/// The annotation with the time of the triggering change, from which proxies measure their latency.
const TRIGGER_TIME_ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    Create(Box<EndpointSlice>),
    /// Merge this into a slice, with a resource version precondition.
    Patch {
        slice: Arc<EndpointSlice>,
        patch: Value,
    },
    Delete(Arc<EndpointSlice>),
}

/// The desired slices of one object.
pub(crate) struct Wanted<'a> {
    /// The object that owns the slices and provides their name prefix.
    pub owner: &'a ObjectMeta,
    /// The owner's kind, in the core API group.
    pub kind: &'static str,
    /// The complete label set of the slices.
    pub labels: BTreeMap<String, String>,
    /// The complete annotation set of the slices; `None` leaves annotations unchanged.
    pub annotations: Option<BTreeMap<String, String>>,
    /// The trigger time for writes that change endpoints.
    pub changed: Option<Timestamp>,
    /// The maximum number of endpoints in a slice.
    pub per_slice: usize,
    /// The desired endpoints.
    pub groups: Groups,
}

/// Endpoints with the same IP family and ports share slices.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Groups(BTreeMap<(String, String), Group>);

#[derive(Clone, Debug, Default, PartialEq)]
struct Group {
    ports: Vec<EndpointPort>,
    endpoints: Vec<Endpoint>,
}

impl Groups {
    /// Adds endpoints to a group. A group without endpoints gets an empty slice.
    pub fn add(
        &mut self,
        family: &str,
        ports: Vec<EndpointPort>,
        endpoints: impl IntoIterator<Item = Endpoint>,
    ) {
        let group = self.0.entry((family.into(), key_of(Some(&ports)))).or_default();
        group.ports = ports;
        group.endpoints.extend(endpoints);
    }

    /// Whether there is a group for an IP family.
    pub fn has(&self, family: &str) -> bool {
        self.0.keys().any(|(known, _)| known == family)
    }
}

/// An order-independent key for a list of ports.
fn key_of(ports: Option<&[EndpointPort]>) -> String {
    let mut texts: Vec<String> =
        ports.unwrap_or_default().iter().map(|p| json!(p).to_string()).collect();
    texts.sort();
    texts.join(",")
}

/// The actions that turn the existing slices into the desired ones.
pub(crate) fn plan(wanted: Wanted, existing: &[Arc<EndpointSlice>]) -> Vec<Action> {
    let mut slices = BTreeMap::<(String, String), Vec<Arc<EndpointSlice>>>::new();
    for slice in existing {
        let key = (slice.address_type.clone(), key_of(slice.ports.as_deref()));
        slices.entry(key).or_default().push(slice.clone());
    }
    let mut taken = existing.iter().map(|s| name(&s.metadata).to_owned()).collect();
    let mut actions = Vec::new();
    let mut emptied = Vec::new();
    for (key, group) in &wanted.groups.0 {
        let mut existing = slices.remove(key).unwrap_or_default();
        existing.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
        let mut needs_placeholder = group.endpoints.is_empty();
        for draft in drafts(existing, group.endpoints.clone(), wanted.per_slice) {
            // A group without endpoints keeps one slice as a placeholder.
            if draft.endpoints.is_empty() && !std::mem::take(&mut needs_placeholder) {
                emptied.extend(draft.slice);
                continue;
            }
            actions.extend(match draft.slice.clone() {
                Some(slice) => change(&wanted, slice, draft),
                None => Some(create(&wanted, &key.0, &group.ports, draft.endpoints, &mut taken)),
            });
        }
    }
    // Delete last, so that an endpoint that moves between slices is never missing.
    actions.extend(slices.into_values().flatten().chain(emptied).map(Action::Delete));
    actions
}

fn change(wanted: &Wanted, slice: Arc<EndpointSlice>, draft: Draft) -> Option<Action> {
    let diff = |old: &Option<BTreeMap<String, String>>, new: &BTreeMap<String, String>| {
        typed_diff(Some(&old.clone().unwrap_or_default()), new)
    };
    let labels = diff(&slice.metadata.labels, &wanted.labels);
    let annotations =
        wanted.annotations.as_ref().and_then(|new| diff(&slice.metadata.annotations, new));
    if !draft.changed && labels.is_none() && annotations.is_none() {
        return None;
    }
    let mut patch = json!({ "metadata": { "resourceVersion": slice.metadata.resource_version } });
    for (key, value) in [("labels", labels), ("annotations", annotations)] {
        if let Some(value) = value {
            patch["metadata"][key] = value;
        }
    }
    if draft.changed {
        patch["endpoints"] = json!(draft.endpoints);
        let has_trigger_time = slice
            .metadata
            .annotations
            .as_ref()
            .is_some_and(|all| all.contains_key(TRIGGER_TIME_ANNOTATION));
        if wanted.changed.is_some() || (has_trigger_time && wanted.annotations.is_none()) {
            patch["metadata"]["annotations"][TRIGGER_TIME_ANNOTATION] =
                json!(wanted.changed.map(|t| t.to_string()));
        }
    }
    Some(Action::Patch { slice, patch })
}

fn create(
    wanted: &Wanted,
    family: &str,
    ports: &[EndpointPort],
    endpoints: Vec<Endpoint>,
    taken: &mut HashSet<String>,
) -> Action {
    let owner = wanted.owner;
    let seed = fnv32([uid(owner).as_bytes(), family.as_bytes()]);
    let candidates = (0u32..)
        .map(|n| suffix_of(fnv32([&seed.to_le_bytes()[..], &n.to_le_bytes()[..]])))
        .map(|suffix| generated_name(name(owner), &suffix));
    let changed = wanted.changed.map(|time| (TRIGGER_TIME_ANNOTATION.to_owned(), time.to_string()));
    let annotations: BTreeMap<String, String> =
        wanted.annotations.clone().unwrap_or_default().into_iter().chain(changed).collect();
    // The search terminates, because there are more candidate names than slices.
    let slice_name = { candidates }.find(|name| taken.insert(name.clone()));
    Action::Create(Box::new(EndpointSlice {
        metadata: ObjectMeta {
            name: slice_name,
            generate_name: Some(format!("{}-", name(owner))),
            namespace: owner.namespace.clone(),
            labels: Some(wanted.labels.clone()),
            annotations: Some(annotations).filter(|all| !all.is_empty()),
            owner_references: Some(vec![controlled_by(owner, "v1", wanted.kind)]),
            ..ObjectMeta::default()
        },
        address_type: family.into(),
        endpoints: Some(endpoints),
        ports: Some(ports.to_vec()),
    }))
}

/// A slice and its desired endpoints.
struct Draft {
    slice: Option<Arc<EndpointSlice>>,
    endpoints: Vec<Endpoint>,
    changed: bool,
}

/// Distributes the endpoints. Each stays in its slice; new ones go into slices that are written anyway, then into other
/// slices with free space, then into new slices.
fn drafts(
    existing: Vec<Arc<EndpointSlice>>,
    endpoints: Vec<Endpoint>,
    per_slice: usize,
) -> Vec<Draft> {
    let mut wanted: BTreeMap<String, Endpoint> =
        endpoints.into_iter().map(|e| (identity(&e), e)).collect();
    let mut drafts: Vec<Draft> = existing.into_iter().map(|s| keep(s, &mut wanted)).collect();
    let mut rest: Vec<Endpoint> = wanted.into_values().rev().collect();
    drafts.sort_by_key(|draft| !draft.changed);
    for draft in &mut drafts {
        while draft.endpoints.len() < per_slice
            && let Some(endpoint) = rest.pop()
        {
            draft.endpoints.push(endpoint);
            draft.changed = true;
        }
    }
    while !rest.is_empty() || drafts.is_empty() {
        let share = rest.split_off(rest.len().saturating_sub(per_slice));
        let endpoints = share.into_iter().rev().collect();
        drafts.push(Draft { slice: None, endpoints, changed: true });
    }
    drafts
}

/// Drafts an existing slice, keeping and updating the endpoints that are still desired.
fn keep(slice: Arc<EndpointSlice>, wanted: &mut BTreeMap<String, Endpoint>) -> Draft {
    let old = slice.endpoints.as_deref().unwrap_or_default();
    let endpoints: Vec<_> = old.iter().filter_map(|e| wanted.remove(&identity(e))).collect();
    let changed = endpoints != old;
    Draft { slice: Some(slice), endpoints, changed }
}

fn identity(endpoint: &Endpoint) -> String {
    let target = endpoint.target_ref.as_ref();
    let part = |field: Option<&Option<String>>| field.cloned().flatten().unwrap_or_default();
    let pod = part(target.map(|t| &t.name));
    let uid = part(target.map(|t| &t.uid));
    format!("{pod}/{uid}/{}", endpoint.addresses.join(","))
}
