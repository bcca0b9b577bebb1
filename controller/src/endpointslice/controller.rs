//! The EndpointSlice controller: builds the reconciler's view from the caches and executes its actions.

use super::{
    hints::{Capacity, Preference, ZONE, capacity, preference},
    plan::{MANAGER, Reconciler, View},
    slices::{Action, MANAGED_BY, SERVICE_NAME},
};
use crate::{
    claim::{if_same_uid, ignore_not_found, this_object},
    common::{namespace, pod_condition},
    context::Context,
    node::condition,
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{Node, Service},
    discovery::v1::EndpointSlice,
};
use kube::api::DeleteParams;
use parking_lot::Mutex;
use rkube_api::selector::LabelSelector;
use rkube_runtime::{
    ActError, Change, Client, ClientError, Controller, Index, ObjectKey, Pod, Store, WorkQueue,
};
use std::{collections::HashMap, sync::Arc};

struct Slices {
    ctx: Context,
    services: Store<Service>,
    pods: Store<Pod>,
    nodes: Store<Node>,
    slices: Store<EndpointSlice>,
    /// The time of the last observed change to each Service or its pods.
    seen: Mutex<HashMap<ObjectKey, Timestamp>>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("endpointslice", &ctx.metrics);
    let services = ctx.caches.store::<Service>();
    let pods = ctx.caches.store::<Pod>();
    let nodes = ctx.caches.store::<Node>();
    let slices = ctx.caches.store::<EndpointSlice>();
    services.wait_synced().await;
    pods.wait_synced().await;
    nodes.wait_synced().await;
    slices.wait_synced().await;
    queue.feed(&services, |change: &Change<Service>| vec![change.key.clone()]);
    queue.feed(&slices, |change: &Change<EndpointSlice>| {
        change.latest().and_then(|slice| service_of(slice)).into_iter().collect()
    });
    let all = services.clone();
    queue.feed(&pods, move |change: &Change<Pod>| {
        if affects_endpoint(change) {
            change.both().flat_map(|pod| services_of(&all, pod)).collect()
        } else {
            Vec::new()
        }
    });
    let all = services.clone();
    queue.feed(&nodes, move |change: &Change<Node>| {
        let hinted = |service: &&Arc<Service>| preference(service) != Preference::None;
        if change.old.as_ref().map(topology) == change.new.as_ref().map(topology) {
            Vec::new()
        } else {
            all.list().iter().filter(hinted).map(|s| ObjectKey::of(&s.metadata)).collect()
        }
    });
    let seen = Mutex::default();
    let controller = Slices { ctx: ctx.clone(), services, pods, nodes, slices, seen };
    ctx.run(controller, queue, 4).await;
}

/// The node fields that hints depend on: zone, CPU and readiness.
fn topology(node: &Arc<Node>) -> (Option<String>, Option<String>, bool) {
    let zone = node.metadata.labels.as_ref().and_then(|labels| labels.get(ZONE).cloned());
    let allocatable = node.status.as_ref().and_then(|status| status.allocatable.as_ref());
    let cpu = allocatable.and_then(|all| all.get("cpu")).map(|cpu| cpu.0.clone());
    (zone, cpu, condition(node, "Ready") == "True")
}

impl Slices {
    /// The time of the earliest timestamped change since the last call: the Service's creation or a pod's readiness
    /// transition.
    fn changed(&self, key: &ObjectKey, service: &Service, pods: &[Arc<Pod>]) -> Option<Timestamp> {
        let of_pod = |pod: &Arc<Pod>| {
            pod_condition(pod, "Ready")?.last_transition_time.as_ref().map(|time| time.0)
        };
        let made = service.metadata.creation_timestamp.as_ref().map(|time| time.0);
        let times = || pods.iter().filter_map(of_pod).chain(made);
        let latest = times().max()?;
        let before = self.seen.lock().insert(key.clone(), latest);
        times().filter(|time| before.is_none_or(|before| *time > before)).min()
    }
}

/// The Service that a slice belongs to.
pub(crate) fn service_of(slice: &EndpointSlice) -> Option<ObjectKey> {
    let name = slice.metadata.labels.as_ref()?.get(SERVICE_NAME)?;
    Some(ObjectKey::new(namespace(&slice.metadata), name))
}

/// The slices that `manager` created for a Service.
pub(crate) fn slices_of(
    slices: &Store<EndpointSlice>,
    service: &ObjectKey,
    manager: &str,
) -> Vec<Arc<EndpointSlice>> {
    let mut slices = slices.by_index(Index::Service, &service.name);
    slices.retain(|slice| {
        let labels = slice.metadata.labels.as_ref();
        namespace(&slice.metadata) == service.namespace
            && slice.metadata.deletion_timestamp.is_none()
            && labels.and_then(|l| l.get(MANAGED_BY)).is_some_and(|m| m == manager)
    });
    slices
}

/// The Services that select a pod.
pub(crate) fn services_of(services: &Store<Service>, pod: &Pod) -> Vec<ObjectKey> {
    let nearby = services.in_namespace(namespace(&pod.metadata));
    nearby.iter().filter(|s| selects(s, pod)).map(|s| ObjectKey::of(&s.metadata)).collect()
}

/// Whether a Service selects a pod.
pub(crate) fn selects(service: &Service, pod: &Pod) -> bool {
    let selector =
        service.spec.as_ref().and_then(|s| s.selector.as_ref()).filter(|s| !s.is_empty());
    selector.is_some_and(|selector| {
        let pairs = selector.iter().map(|(k, v)| (k.as_str(), v.as_str()));
        LabelSelector::from_map(pairs).matches(&pod.metadata.labels)
    })
}

/// Whether a pod change may affect its endpoint.
pub(crate) fn affects_endpoint(change: &Change<Pod>) -> bool {
    fn relevant_fields(pod: &Pod) -> impl PartialEq {
        let meta = &pod.metadata;
        let status = pod.status.as_ref();
        (
            &meta.labels,
            status.and_then(|status| status.pod_ips.as_ref()),
            status.and_then(|status| status.pod_ip.as_ref()),
            status.and_then(|status| status.phase.as_ref()),
            crate::common::is_ready(pod),
            pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()),
            meta.deletion_timestamp.is_some(),
        )
    }
    change.old.as_deref().map(relevant_fields) != change.new.as_deref().map(relevant_fields)
}

#[async_trait]
impl Controller for Slices {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "endpointslice"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let Some(service) = self.services.get(key) else {
            self.seen.lock().remove(key);
            return None;
        };
        let mut pods = self.pods.in_namespace(&key.namespace);
        pods.retain(|pod| selects(&service, pod));
        let names = pods.iter().filter_map(|pod| pod.spec.as_ref()?.node_name.clone());
        let nodes = names.filter_map(|n| Some((n.clone(), self.nodes.named("", &n)?))).collect();
        let slices = slices_of(&self.slices, key, MANAGER);
        let capacity = match preference(&service) {
            Preference::Proportional => capacity(self.nodes.list().iter().map(Arc::as_ref)),
            _ => Capacity::new(),
        };
        let changed = self.changed(key, &service, &pods);
        Some(View { service, pods, nodes, slices, capacity, changed })
    }

    async fn act(&self, _key: &ObjectKey, _view: &View, action: Action) -> Result<(), ActError> {
        Ok(write(&self.ctx.client, action).await?)
    }
}

/// Executes an action on a slice.
pub(crate) async fn write(client: &Client, action: Action) -> Result<(), ClientError> {
    match action {
        Action::Create(slice) => client.create(slice.as_ref()).await.map(drop),
        Action::Patch { slice, patch } => {
            let key = ObjectKey::of(&slice.metadata);
            let patch = if_same_uid(&slice.metadata, patch);
            client.patch::<EndpointSlice>(&key, patch).await.map(drop)
        }
        Action::Delete(slice) => {
            let uid = this_object(&slice.metadata);
            let params = DeleteParams::default().preconditions(uid);
            let key = ObjectKey::of(&slice.metadata);
            ignore_not_found(client.delete::<EndpointSlice>(&key, &params).await)
        }
    }
}
