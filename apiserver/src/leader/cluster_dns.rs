//! The Service `kube-system/kube-dns`, which charts name as their resolver. Its only endpoint is the address
//! at which every node serves cluster DNS.

use crate::core::Core;
use crate::leader::ensure::ensure;
use rkube_api::family::Family;
use rkube_api::{ApiError, Reason};
use rkube_store::{Key, Scope};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const NAMESPACE: &str = "kube-system";
const NAME: &str = "kube-dns";
const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Recreates the Service when it is deleted or could not be created at startup.
pub async fn run(api: &Arc<Core>, term: u64) {
    let service = Scope { name: Some(NAME.into()), ..Scope::namespace("services", NAMESPACE) };
    loop {
        let revision = api.storage.view().revision();
        match publish(api, term).await {
            Ok(()) => api.storage.changed(service.clone(), revision).await,
            Err(error) => {
                tracing::warn!(%error, "failed to create the Service kube-system/kube-dns, will retry");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Creates the Service and its EndpointSlice if they are missing. A user's Service of that name is not touched.
///
/// # Errors
/// The error of the rejected request.
pub async fn publish(api: &Arc<Core>, term: u64) -> Result<(), ApiError> {
    let address = api.config.cluster_dns();
    let ports = json!([{"name": "dns", "port": 53, "protocol": "UDP"},
        {"name": "dns-tcp", "port": 53, "protocol": "TCP"}]);
    let create = |cluster_ip: String| {
        let service = json!({"apiVersion": "v1", "kind": "Service",
            "metadata": {"name": NAME, "labels": {"k8s-app": NAME, MANAGED_BY: "rkube"}},
            "spec": {"clusterIP": cluster_ip, "ports": ports}});
        ensure(api, term, ("", "v1", "services"), NAMESPACE, service)
    };
    match create(address.to_string()).await {
        // The address is outside the service CIDR, or another Service has it.
        Err(error) if error.reason == Reason::Invalid => create(String::new()).await?,
        result => result?,
    }
    let stored = api.storage.view().get(&Key::new("services", NAMESPACE, NAME));
    let stored: Value =
        stored.and_then(|s| serde_json::from_slice(&s.json()).ok()).unwrap_or_default();
    if stored["metadata"]["labels"][MANAGED_BY] != "rkube" {
        return Ok(());
    }
    let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": NAME, "labels": {"kubernetes.io/service-name": NAME}},
        "addressType": Family::of(address).name(), "ports": ports,
        "endpoints": [{"addresses": [address], "conditions": {"ready": true}}]});
    ensure(api, term, ("discovery.k8s.io", "v1", "endpointslices"), NAMESPACE, slice).await
}
