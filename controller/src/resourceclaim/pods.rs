//! Creates a ResourceClaim for each template that a pod references, and records the names in the pod's status. Also
//! reserves claims for pods that bypassed the scheduler.

use super::{Consumer, is_bound, owner};
use crate::{
    claim::{if_same_version, ignore_not_found},
    common::{controlled_by, fnv32, generated_name, is_active, name, suffix_of, uid},
    context::Context,
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        core::v1::PodResourceClaim,
        resource::v1::{ResourceClaim, ResourceClaimTemplate},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::api::Patch;
use rkube_api::object::typed::find_annotation;
use rkube_runtime::{
    ActError, Change, Controller, EventType, ObjectKey, Plan, Pod, Reconcile, Recorder, Store,
    WorkQueue,
    resource_claim::{
        allocation, claim_name, consumers, entries, is_controlled_by_pod, is_reserved_for,
        needs_claim,
    },
};
use serde_json::json;
use std::sync::Arc;

/// The annotation on a generated claim that names its entry in the pod's `resourceClaims`.
const POD_CLAIM_NAME_ANNOTATION: &str = "resource.kubernetes.io/pod-claim-name";
/// How many names are tried for one claim.
const MAX_NAME_ATTEMPTS: u8 = 4;

/// A pod, its templates, and the existing claims under its claims' current or candidate names.
pub struct View {
    pub pod: Arc<Pod>,
    pub claims: Vec<Arc<ResourceClaim>>,
    pub templates: Vec<Arc<ResourceClaimTemplate>>,
}

#[derive(Debug, PartialEq)]
pub enum Action {
    Create(Box<ResourceClaim>),
    /// Record an entry's claim name in the pod's status.
    Record {
        entry: String,
        claim: String,
    },
    /// Add the pod to the claim's consumers.
    Reserve(Arc<ResourceClaim>),
    /// Record a warning that a claim cannot be created.
    Warn(String),
}

pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Action> {
        if !is_active(&view.pod) {
            return Plan::none();
        }
        let entries = entries(view.pod.spec.as_deref());
        let step = |entry: &PodResourceClaim| match &entry.resource_claim_template_name {
            Some(_) if !needs_claim(view.pod.status.as_ref(), entry) => None,
            Some(template) => view.generate(entry, template),
            None => view.reserve(view.claim(entry.resource_claim_name.as_ref()?)?),
        };
        Plan::of(entries.filter_map(step).collect())
    }
}

impl View {
    fn claim(&self, wanted: &str) -> Option<&Arc<ResourceClaim>> {
        self.claims.iter().find(|claim| name(&claim.metadata) == wanted)
    }

    /// The next step for an entry that names a template.
    fn generate(&self, entry: &PodResourceClaim, template: &str) -> Option<Action> {
        let pod = &self.pod;
        let is_recorded = |claim: &ResourceClaim| {
            claim_name(pod.status.as_ref(), entry) == Some(name(&claim.metadata))
        };
        let is_own = |claim: &&Arc<ResourceClaim>| {
            is_controlled_by_pod(claim, &pod.metadata)
                && (is_recorded(claim)
                    || find_annotation(&claim.metadata, POD_CLAIM_NAME_ANNOTATION)
                        == Some(&entry.name))
        };
        match names(pod, entry).filter_map(|name| self.claim(&name)).find(is_own) {
            Some(claim) if is_recorded(claim) => self.reserve(claim),
            Some(claim) => Some(Action::Record {
                entry: entry.name.clone(),
                claim: name(&claim.metadata).to_owned(),
            }),
            None => Some(match self.new_claim(entry, template) {
                Ok(claim) => Action::Create(Box::new(claim)),
                Err(why) => Action::Warn(format!("PodResourceClaim {}: {why}", entry.name)),
            }),
        }
    }

    fn new_claim(&self, entry: &PodResourceClaim, template: &str) -> Result<ResourceClaim, String> {
        let found = self.templates.iter().find(|known| name(&known.metadata) == template);
        let found = found.ok_or_else(|| format!("ResourceClaimTemplate {template:?} not found"))?;
        let template = found.spec.clone().unwrap_or_default();
        let ObjectMeta { labels, mut annotations, .. } = template.metadata.unwrap_or_default();
        annotations
            .get_or_insert_default()
            .insert(POD_CLAIM_NAME_ANNOTATION.into(), entry.name.clone());
        let free = names(&self.pod, entry).find(|name| self.claim(name).is_none());
        let metadata = ObjectMeta {
            name: Some(free.ok_or("all candidate names for the ResourceClaim are in use")?),
            namespace: self.pod.metadata.namespace.clone(),
            owner_references: Some(vec![controlled_by(&self.pod.metadata, "v1", "Pod")]),
            annotations,
            labels,
            ..ObjectMeta::default()
        };
        Ok(ResourceClaim { metadata, spec: template.spec, status: None })
    }

    fn reserve(&self, claim: &Arc<ResourceClaim>) -> Option<Action> {
        let has_it = is_reserved_for(claim, uid(&self.pod.metadata));
        let is_open = allocation(claim).is_some() && claim.metadata.deletion_timestamp.is_none();
        (is_bound(&self.pod) && is_open && !has_it).then(|| Action::Reserve(claim.clone()))
    }
}

/// The current and candidate names of an entry's claim. They are derived from the pod, so that the API server rejects a
/// duplicate caused by a stale cache or a lost response.
fn names(pod: &Pod, entry: &PodResourceClaim) -> impl Iterator<Item = String> {
    let base = format!("{}-{}", name(&pod.metadata), entry.name);
    let generated = (0..MAX_NAME_ATTEMPTS).map(move |attempt| {
        let hash = fnv32([&[attempt], uid(&pod.metadata).as_bytes(), entry.name.as_bytes()]);
        generated_name(&base, &suffix_of(hash))
    });
    claim_name(pod.status.as_ref(), entry).map(str::to_owned).into_iter().chain(generated)
}

struct PodClaims {
    ctx: Context,
    pods: Store<Pod>,
    claims: Store<ResourceClaim>,
    templates: Store<ResourceClaimTemplate>,
    events: Recorder,
}

pub async fn start(ctx: &Context) {
    let queue = WorkQueue::new("resource_claim_pod", &ctx.metrics);
    let pods = ctx.caches.store::<Pod>();
    let claims = ctx.caches.store::<ResourceClaim>();
    let templates = ctx.caches.store::<ResourceClaimTemplate>();
    templates.wait_synced().await;
    queue.feed(&pods, |change: &Change<Pod>| {
        let entry = change.new.as_ref().and_then(|pod| entries(pod.spec.as_deref()).next());
        entry.map(|_| change.key.clone()).into_iter().collect()
    });
    let all = pods.clone();
    queue.feed(&claims, move |change: &Change<ResourceClaim>| {
        match change.latest().and_then(|claim| owner(claim)) {
            Some(pod) => vec![pod],
            None if change.old.as_deref().and_then(allocation).is_some() => Vec::new(),
            None => pods_referencing(&all, &change.key, |entry| &entry.resource_claim_name),
        }
    });
    let all = pods.clone();
    queue.feed(&templates, move |change: &Change<ResourceClaimTemplate>| {
        pods_referencing(&all, &change.key, |entry| &entry.resource_claim_template_name)
    });
    let events = ctx.recorder("resource_claim");
    ctx.run(PodClaims { ctx: ctx.clone(), pods, claims, templates, events }, queue, 4).await;
}

/// The pods that reference `object` in `field` of a `resourceClaims` entry.
fn pods_referencing(
    pods: &Store<Pod>,
    object: &ObjectKey,
    field: fn(&PodResourceClaim) -> &Option<String>,
) -> Vec<ObjectKey> {
    let near = pods.in_namespace(&object.namespace).into_iter();
    let found = near.filter(|pod| {
        entries(pod.spec.as_deref()).any(|e| field(e).as_ref() == Some(&object.name))
    });
    found.map(|pod| ObjectKey::of(&pod.metadata)).collect()
}

#[async_trait]
impl Controller for PodClaims {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "resourceclaim"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let pod = self.pods.get(key)?;
        let claims = entries(pod.spec.as_deref()).flat_map(|entry| names(&pod, entry));
        let claims = claims.filter_map(|name| self.claims.named(&key.namespace, &name)).collect();
        let templates =
            entries(pod.spec.as_deref()).flat_map(|entry| &entry.resource_claim_template_name);
        let templates = templates.filter_map(|name| self.templates.named(&key.namespace, name));
        Some(View { claims, templates: templates.collect(), pod })
    }

    async fn act(&self, key: &ObjectKey, view: &View, action: Action) -> Result<(), ActError> {
        let client = &self.ctx.client;
        let pod = view.pod.as_ref();
        let warn = |message: &str| {
            self.events.event(pod, EventType::Warning, "FailedResourceClaimCreation", message);
        };
        match action {
            Action::Create(claim) => {
                // If the name is taken, a later attempt sees the existing claim.
                client.create(claim.as_ref()).await.inspect_err(|error| {
                    if !error.is_already_exists() && !error.is_namespace_terminating() {
                        warn(&error.to_string());
                    }
                })?;
            }
            Action::Record { entry, claim } => {
                let patch = json!({"metadata": {"uid": pod.metadata.uid}, "status": {
                    "resourceClaimStatuses": [{"name": entry, "resourceClaimName": claim}]}});
                ignore_not_found(client.patch_status::<Pod>(key, Patch::Strategic(patch)).await)?;
            }
            Action::Reserve(claim) => {
                let name = key.name.clone();
                let uid = uid(&pod.metadata).to_owned();
                let new = Consumer { api_group: None, resource: "pods".into(), name, uid };
                let all = [consumers(&claim), &[new]].concat();
                let patch =
                    if_same_version(&claim.metadata, json!({"status": {"reservedFor": all}}));
                client
                    .patch_status::<ResourceClaim>(&ObjectKey::of(&claim.metadata), patch)
                    .await?;
            }
            Action::Warn(message) => warn(&message),
        }
        Ok(())
    }
}
