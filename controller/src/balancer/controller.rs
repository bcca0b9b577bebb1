//! The load balancer controller: builds the reconciler's view from the caches and executes its actions.

use super::{
    plan::{Action, Reconciler, View},
    service::{families, ingress_ports, is_balanced, keeps_local, ports, ports_in_use},
};
use crate::node::external_addresses;
use crate::{
    claim::ignore_not_found, common::namespace, context::Context, endpointslice::service_of,
};
use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{ConfigMap, Node, Service},
    discovery::v1::EndpointSlice,
    networking::v1::{Ingress, IngressClass},
};
use kube::api::Patch;
use rkube_api::extensions::balancer::{
    CONDITION, SETTINGS, Settings, can_share_ports, ingress, own_addresses,
};
use rkube_api::family::Dual;
use rkube_api::ingress::{Classes, class_of, serves_all_hosts};
use rkube_runtime::{
    ActError, Change, Controller, EventType, Index, ObjectKey, Recorder, Store, WorkQueue,
};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

struct Balancers {
    ctx: Context,
    services: Store<Service>,
    nodes: Store<Node>,
    slices: Store<EndpointSlice>,
    settings: Store<ConfigMap>,
    ingresses: Store<Ingress>,
    classes: Store<IngressClass>,
    events: Recorder,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new("service-lb", &ctx.metrics);
    let services = ctx.caches.store::<Service>();
    let nodes = ctx.caches.store::<Node>();
    let slices = ctx.caches.store::<EndpointSlice>();
    let settings = settings_store(&ctx).await;
    services.wait_synced().await;
    nodes.wait_synced().await;
    slices.wait_synced().await;
    let ingresses = ctx.caches.store::<Ingress>();
    let classes = ctx.caches.store::<IngressClass>();
    ingresses.wait_synced().await;
    classes.wait_synced().await;
    let all = services.clone();
    queue.feed(&ingresses, move |change: &Change<Ingress>| {
        let state = |ingress: &Ingress| {
            let is_terminating = ingress.metadata.deletion_timestamp.is_some();
            (class_of(ingress).map(str::to_owned), is_terminating, serves_all_hosts(ingress))
        };
        let is_same = change.old.as_deref().map(state) == change.new.as_deref().map(state);
        if is_same { Vec::new() } else { keys(&balanced(&all)) }
    });
    let all = services.clone();
    queue.feed(&classes, move |_: &Change<IngressClass>| keys(&balanced(&all)));
    let all = services.clone();
    queue.feed(&services, move |change: &Change<Service>| affected(&all, change));
    let all = services.clone();
    queue.feed(&nodes, move |change: &Change<Node>| {
        let face = |node: &Option<Arc<Node>>| {
            node.as_ref().map(|node| {
                (external_addresses([node.as_ref()]), ingress_ports(node), ports_in_use(node))
            })
        };
        if face(&change.old).unwrap_or_default() == face(&change.new).unwrap_or_default() {
            Vec::new()
        } else {
            keys(&balanced(&all))
        }
    });
    let all = services.clone();
    queue.feed(&settings, move |_: &Change<ConfigMap>| keys(&balanced(&all)));
    let all = services.clone();
    queue.feed(&slices, move |change: &Change<EndpointSlice>| {
        let key = change.latest().and_then(|slice| service_of(slice));
        let is_local = |key: &ObjectKey| {
            all.get(key).is_some_and(|service| is_balanced(&service) && keeps_local(&service))
        };
        key.filter(is_local).into_iter().collect()
    });
    let events = ctx.recorder("service-controller");
    let controller = Balancers {
        ctx: ctx.clone(),
        services,
        nodes,
        slices,
        settings,
        ingresses,
        classes,
        events,
    };
    ctx.run(controller, queue, 1).await;
}

/// A store of the ConfigMaps that have the name of the load balancer settings.
pub(crate) async fn settings_store(ctx: &Context) -> Store<ConfigMap> {
    let settings = ctx.caches.selected::<ConfigMap>(&format!("metadata.name={}", SETTINGS.1));
    settings.wait_synced().await;
    settings
}

/// The load balancer settings; empty if the ConfigMap does not exist.
pub(crate) fn settings(maps: &Store<ConfigMap>) -> Settings {
    Settings::read(maps.get(&ObjectKey::new(SETTINGS.0, SETTINGS.1)).as_deref())
}

fn keys(services: &[Arc<Service>]) -> Vec<ObjectKey> {
    services.iter().map(|service| ObjectKey::of(&service.metadata)).collect()
}

fn balanced(services: &Store<Service>) -> Vec<Arc<Service>> {
    let mut all = services.list();
    all.retain(|service| is_balanced(service));
    all
}

/// The changed Service, and those that need a port or an address which it has or had. A Service that never was a load
/// balancer affects none.
fn affected(services: &Store<Service>, change: &Change<Service>) -> Vec<ObjectKey> {
    let sides = || change.both().filter(|service| is_balanced(service));
    if sides().next().is_none() {
        let left = change.new.as_ref().and_then(|s| s.status.as_ref()?.load_balancer.as_ref());
        let has_left = left.is_some_and(|left| left.ingress.is_some());
        return has_left.then(|| change.key.clone()).into_iter().collect();
    }
    let taken: BTreeSet<_> = sides().flat_map(|service| ports(service)).collect();
    let addresses: BTreeSet<_> =
        sides().filter_map(|service| own_addresses(service)).flat_map(Dual::iter).collect();
    let others = balanced(services);
    let wants = |other: &Service| {
        let has_same =
            own_addresses(other).is_some_and(|own| own.iter().any(|ip| addresses.contains(&ip)));
        has_same || !addresses.is_empty() && ingress(other).len() < families(other).len()
    };
    let rivals = others.iter().filter(|other| !ports(other).is_disjoint(&taken) || wants(other));
    let rivals = rivals.map(|other| ObjectKey::of(&other.metadata));
    rivals.chain([change.key.clone()]).collect::<BTreeSet<_>>().into_iter().collect()
}

impl Balancers {
    /// The API server's ports, from the `kubernetes` Service's endpoints, and the kubelets' ports.
    fn reserved(&self, nodes: &[Arc<Node>]) -> BTreeMap<i32, &'static str> {
        let mut slices = self.slices.by_index(Index::Service, "kubernetes");
        slices.retain(|slice| namespace(&slice.metadata) == "default");
        let ports = slices.iter().flat_map(|slice| slice.ports.iter().flatten());
        let servers = ports.filter_map(|port| Some((port.port?, "the API server")));
        let agents = nodes.iter().filter_map(|node| {
            let endpoints = node.status.as_ref()?.daemon_endpoints.as_ref()?;
            Some((endpoints.kubelet_endpoint.as_ref()?.port, "the kubelet"))
        });
        agents.chain(servers).collect()
    }

    /// The oldest Ingress with which a Service cannot share the ports of the nodes.
    fn oldest_ingress(&self, service: &Service) -> Option<(Timestamp, ObjectKey)> {
        let mut classes = Classes::default();
        self.classes.list().iter().for_each(|class| classes.insert(class));
        let is_served = |ingress: &Arc<Ingress>| {
            classes.serve(ingress) && ingress.metadata.deletion_timestamp.is_none()
        };
        let can_share = can_share_ports(service);
        let served = self.ingresses.list().into_iter().filter(is_served);
        served
            .filter(|ingress| !can_share || serves_all_hosts(ingress))
            .filter_map(|i| {
                Some((i.metadata.creation_timestamp.as_ref()?.0, ObjectKey::of(&i.metadata)))
            })
            .min()
    }

    fn with_endpoints(&self, key: &ObjectKey) -> BTreeSet<String> {
        let mut slices = self.slices.by_index(Index::Service, &key.name);
        slices.retain(|slice| namespace(&slice.metadata) == key.namespace);
        let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
        let ready = endpoints.filter(|e| {
            e.conditions.as_ref().and_then(|conditions| conditions.ready) != Some(false)
        });
        ready.filter_map(|endpoint| endpoint.node_name.clone()).collect()
    }

    async fn write(&self, service: &Service, status: Value) -> Result<(), ActError> {
        let metadata = &service.metadata;
        let seen = json!({"uid": metadata.uid, "resourceVersion": metadata.resource_version});
        let patch = Patch::Strategic(json!({"metadata": seen, "status": status}));
        let key = ObjectKey::of(metadata);
        Ok(ignore_not_found(self.ctx.client.patch_status::<Service>(&key, patch).await)?)
    }
}

#[async_trait]
impl Controller for Balancers {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        "service-lb"
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<View> {
        let service = self.services.get(key)?;
        let with_endpoints =
            if keeps_local(&service) { self.with_endpoints(key) } else { BTreeSet::new() };
        let others = balanced(&self.services);
        let nodes = self.nodes.list();
        let reserved = self.reserved(&nodes);
        let pool = settings(&self.settings).pool;
        let oldest_ingress = self.oldest_ingress(&service);
        Some(View { service, others, nodes, with_endpoints, reserved, oldest_ingress, pool })
    }

    async fn act(&self, _key: &ObjectKey, view: &View, action: Action) -> Result<(), ActError> {
        let gone = json!({"$patch": "delete", "type": CONDITION});
        match action {
            Action::Serve { addresses, mode, condition } => {
                let entry = |ip: &String| json!({"ip": ip, "ipMode": mode});
                let ingress: Option<Vec<_>> =
                    (!addresses.is_empty()).then(|| addresses.iter().map(entry).collect());
                let balancer = json!({ "ingress": ingress });
                let status = json!({"loadBalancer": balancer, "conditions": [condition]});
                self.write(&view.service, status).await
            }
            Action::Clear => {
                let status = json!({"loadBalancer": {"ingress": null}, "conditions": [gone]});
                self.write(&view.service, status).await
            }
            Action::Withdraw => self.write(&view.service, json!({"conditions": [gone]})).await,
            Action::RecordEvent(condition) => {
                let kind = match condition.status.as_str() {
                    "True" => EventType::Normal,
                    _ => EventType::Warning,
                };
                let reason = &condition.reason;
                let message = &condition.message;
                self.events.event(view.service.as_ref(), kind, reason, message);
                Ok(())
            }
        }
    }
}
