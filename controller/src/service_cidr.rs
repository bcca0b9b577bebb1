//! Marks ServiceCIDRs as ready, and delays their deletion while a Service depends on one of their ranges.

use crate::claim::{if_same_version, ignore_not_found, without_finalizer};
use crate::context::Context;
use async_trait::async_trait;
use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use kube::{Api, ResourceExt};
use rkube_runtime::{ActError, Change, Controller, ObjectKey, Plan, Reconcile, Store, WorkQueue};
use serde_json::json;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

const NAME: &str = "service-cidr-controller";
const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// The default ServiceCIDR. The API server allocates from its configured range whether or not this object exists.
const DEFAULT_SERVICE_CIDR: &str = "kubernetes";
/// The interval at which a terminating ServiceCIDR is checked for Services.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The next write to a ServiceCIDR.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    AddFinalizer,
    /// Sets the `Ready` condition.
    Report(bool, Timestamp),
    /// Removes the finalizer unless a Service depends on the ranges.
    Release,
}

#[derive(Clone, Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = Arc<ServiceCIDR>;
    type Action = Action;

    fn reconcile(&self, cidr: &Arc<ServiceCIDR>, now: Timestamp) -> Plan<Action> {
        let is_live = cidr.metadata.deletion_timestamp.is_none();
        let is_held = cidr.finalizers().iter().any(|finalizer| finalizer == FINALIZER);
        let mut conditions =
            cidr.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let ready = conditions.find(|c| c.type_ == "Ready").map(|c| c.status == "True");
        let mut plan = Plan::none();
        if is_live && !is_held && cidr.name_any() != DEFAULT_SERVICE_CIDR {
            plan.push(Action::AddFinalizer);
        } else if ready != Some(is_live) {
            plan.push(Action::Report(is_live, now));
        } else if !is_live && is_held {
            plan.push(Action::Release);
            plan.recheck(RECHECK_INTERVAL);
        }
        plan
    }
}

fn contains(cidr: &ServiceCIDR, address: &IpAddr) -> bool {
    let ranges = cidr.spec.iter().flat_map(|spec| spec.cidrs.iter().flatten());
    ranges.filter_map(|range| range.parse::<IpNet>().ok()).any(|range| range.contains(address))
}

struct Cidrs {
    ctx: Context,
    cidrs: Store<ServiceCIDR>,
}

impl Cidrs {
    /// Whether a Service has an address that only this ServiceCIDR covers. The Services are listed
    /// from the API, because a cache may lack one that was created just before the deletion.
    async fn is_needed(&self, cidr: &ServiceCIDR) -> Result<bool, kube::Error> {
        let services =
            Api::<Service>::all(self.ctx.client.kube().clone()).list(&Default::default()).await?;
        let mut live = self.cidrs.list();
        live.retain(|other| other.metadata.deletion_timestamp.is_none());
        let specs = services.iter().filter_map(|service| service.spec.as_ref());
        let addresses = specs.flat_map(|spec| spec.cluster_ips.iter().flatten());
        let mut addresses = addresses.filter_map(|address| address.parse().ok());
        Ok(addresses
            .any(|ip| contains(cidr, &ip) && !live.iter().any(|other| contains(other, &ip))))
    }
}

#[async_trait]
impl Controller for Cidrs {
    type Key = ObjectKey;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        NAME
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &ObjectKey) -> Option<Arc<ServiceCIDR>> {
        self.cidrs.get(key)
    }

    async fn act(
        &self,
        key: &ObjectKey,
        cidr: &Arc<ServiceCIDR>,
        action: Action,
    ) -> Result<(), ActError> {
        let client = &self.ctx.client;
        let meta = &cidr.metadata;
        let written = match action {
            Action::AddFinalizer => {
                let finalizers = [cidr.finalizers(), &[FINALIZER.into()]].concat();
                let patch = if_same_version(meta, json!({"metadata": {"finalizers": finalizers}}));
                client.patch::<ServiceCIDR>(key, patch).await
            }
            Action::Report(is_ready, now) => {
                let (status, reason, message) = if is_ready {
                    ("True", "Ready", "Kubernetes Service CIDR is ready")
                } else {
                    (
                        "False",
                        "Terminating",
                        "waiting for the Services that use this range to be deleted",
                    )
                };
                let condition = json!({"type": "Ready", "status": status, "reason": reason, "message": message,
                    "lastTransitionTime": now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()});
                let others =
                    cidr.status.iter().flat_map(|status| status.conditions.iter().flatten());
                let others =
                    others.filter(|other| other.type_ != "Ready").map(|other| json!(other));
                let conditions: Vec<_> = others.chain([condition]).collect();
                let patch = if_same_version(meta, json!({"status": {"conditions": conditions}}));
                client.patch_status::<ServiceCIDR>(key, patch).await
            }
            Action::Release if self.is_needed(cidr).await? => return Ok(()),
            Action::Release => {
                client.patch::<ServiceCIDR>(key, without_finalizer(meta, FINALIZER)).await
            }
        };
        Ok(ignore_not_found(written.map(drop))?)
    }
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new(NAME, &ctx.metrics);
    let cidrs = ctx.caches.store::<ServiceCIDR>();
    cidrs.wait_synced().await;
    queue.feed(&cidrs, |change: &Change<ServiceCIDR>| vec![change.key.clone()]);
    ctx.run(Cidrs { ctx: ctx.clone(), cidrs }, queue, 1).await;
}
