//! The cluster-scoped default objects: the mandatory priority levels and flow schemas, the default ServiceCIDR, the
//! StorageClasses for local volumes, and the IngressClass of the built-in proxy.

use crate::admission::{default_ingress_class, default_storage_class};
use crate::core::Core;
use crate::leader::ensure::ensure;
use futures::future::try_join_all;
use ipnet::IpNet;
use rkube_api::ApiError;
use rkube_api::claims::{DEFAULT_CLASS, LOCAL_CLASS, LOCAL_PROVISIONER};
use rkube_api::extensions::standby;
use rkube_api::family::{Dual, Family};
use rkube_api::ingress;
use rkube_store::{Key, View};
use serde_json::{Value, json};
use std::sync::Arc;

const FLOW_CONTROL_GROUP: &str = "flowcontrol.apiserver.k8s.io";
const STORAGE_GROUP: &str = "storage.k8s.io";
const NETWORKING_GROUP: &str = "networking.k8s.io";

/// Creates the objects that are missing.
pub async fn create(api: &Arc<Core>, term: u64) -> Result<(), ApiError> {
    let levels = levels().map(|level| {
        ensure(api, term, (FLOW_CONTROL_GROUP, "v1", "prioritylevelconfigurations"), "", level)
    });
    let schemas = schemas()
        .map(|schema| ensure(api, term, (FLOW_CONTROL_GROUP, "v1", "flowschemas"), "", schema));
    let range = json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
        "metadata": {"name": "kubernetes"},
        "spec": {"cidrs": Vec::from_iter(api.config.service_cidr.iter())}});
    let range = ensure(api, term, (NETWORKING_GROUP, "v1", "servicecidrs"), "", range);
    let is_default = default_storage_class(&api.storage.view()).is_none();
    let classes = [storage_class(is_default), standby_class()]
        .map(|class| ensure(api, term, (STORAGE_GROUP, "v1", "storageclasses"), "", class));
    let classes = try_join_all(classes);
    let is_default = default_ingress_class(&api.storage.view()).is_none();
    let entrance = ingress_class(is_default);
    let entrance = ensure(api, term, (NETWORKING_GROUP, "v1", "ingressclasses"), "", entrance);
    tokio::try_join!(try_join_all(levels), try_join_all(schemas), range, classes, entrance)?;
    Ok(())
}

/// The IP families of the default ServiceCIDR.
pub fn families(view: &View) -> Option<Dual<Family>> {
    let object = view.get(&Key::new("servicecidrs.networking.k8s.io", "", "kubernetes"))?;
    let mut object: Value = serde_json::from_slice(&object.json()).ok()?;
    let ranges: Vec<IpNet> = serde_json::from_value(object["spec"]["cidrs"].take()).ok()?;
    Dual::first_of(ranges).map(Dual::families)
}

/// The IngressClass of the built-in proxy. It is marked as the default only if there is no other default.
fn ingress_class(is_default: bool) -> Value {
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
        "metadata": {"name": ingress::CLASS,
            "annotations": {ingress::DEFAULT_CLASS: is_default.to_string()}},
        "spec": {"controller": ingress::CONTROLLER}})
}

/// The StorageClass for volumes on a node's local disk, provisioned on the node of the first pod. It is marked as the
/// default only if there is no other default.
fn storage_class(is_default: bool) -> Value {
    json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": {"name": LOCAL_CLASS, "annotations": {DEFAULT_CLASS[0]: is_default.to_string()}},
        "provisioner": LOCAL_PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer",
        "reclaimPolicy": "Delete", "allowVolumeExpansion": true})
}

/// The StorageClass for local volumes with a copy on a second node.
fn standby_class() -> Value {
    let mut class = storage_class(false);
    class["metadata"] = json!({"name": standby::CLASS});
    class["parameters"] =
        json!({"standby": "true", "interval": "1m", "failover": "automatic", "maxDataLoss": "5m"});
    class
}

/// A mandatory flow control object, which ensures that no user is locked out.
fn mandatory(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": format!("{FLOW_CONTROL_GROUP}/v1"), "kind": kind,
        "metadata": {"name": name, "annotations": {"apf.kubernetes.io/autoupdate-spec": "true"}},
        "spec": spec})
}

fn levels() -> [Value; 2] {
    const KIND: &str = "PriorityLevelConfiguration";
    let exempt = json!({"type": "Exempt",
        "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}});
    let rest = json!({"type": "Limited", "limited": {"nominalConcurrencyShares": 5,
        "lendablePercent": 0, "limitResponse": {"type": "Reject"}}});
    [mandatory(KIND, "exempt", exempt), mandatory(KIND, "catch-all", rest)]
}

fn schemas() -> [Value; 2] {
    const KIND: &str = "FlowSchema";
    let rules = |groups: &[&str]| {
        let subject = |name: &&str| json!({"kind": "Group", "group": {"name": name}});
        json!([{
            "subjects": groups.iter().map(subject).collect::<Vec<_>>(),
            "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"],
                "clusterScope": true, "namespaces": ["*"]}],
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
        }])
    };
    let exempt = json!({"priorityLevelConfiguration": {"name": "exempt"},
        "matchingPrecedence": 1, "rules": rules(&["system:masters"])});
    let rest = json!({"priorityLevelConfiguration": {"name": "catch-all"},
        "matchingPrecedence": 10_000, "distinguisherMethod": {"type": "ByUser"},
        "rules": rules(&["system:unauthenticated", "system:authenticated"])});
    [mandatory(KIND, "exempt", exempt), mandatory(KIND, "catch-all", rest)]
}
