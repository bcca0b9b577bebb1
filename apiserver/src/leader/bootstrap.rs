//! Creates the objects that every cluster has.
//!
//! They are created at startup, before the server reports that it is ready. Each is created only if it is missing, so a
//! restart changes nothing.

use crate::admission::SYSTEM_NAMESPACES;
use crate::core::Core;
use crate::leader::ensure::ensure;
use crate::leader::{api_services, cluster_dns, default_objects, endpoints, front_proxy, roles};
use futures::future::try_join_all;
use rkube_api::ApiError;
use rkube_api::authority::root_ca;
use rkube_api::family::Family;
use rkube_api::registry::SYSTEM_PRIORITY_CLASSES;
use serde_json::{Value, json};
use std::sync::Arc;

/// Creates the missing bootstrap objects. Independent objects are created concurrently, so that they share a sync.
pub async fn create_bootstrap_objects(api: &Arc<Core>, term: u64) -> Result<(), ApiError> {
    let namespaces = SYSTEM_NAMESPACES.map(|name| {
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        ensure(api, term, ("", "v1", "namespaces"), "", object)
    });
    try_join_all(namespaces).await?;
    let classes = SYSTEM_PRIORITY_CLASSES.map(|(name, value, description)| {
        let class = json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass",
            "metadata": {"name": name}, "value": value, "description": description});
        ensure(api, term, ("scheduling.k8s.io", "v1", "priorityclasses"), "", class)
    });
    let service = async {
        let service = kubernetes_service(api);
        ensure(api, term, ("", "v1", "services"), "default", service).await?;
        endpoints::publish(api, term, &api.storage.members()).await?;
        // A webhook or a quota must not block startup: `cluster_dns::run` logs the error and retries.
        let _ = cluster_dns::publish(api, term).await;
        Ok(())
    };
    tokio::try_join!(
        try_join_all(SYSTEM_NAMESPACES.map(|name| populate_namespace(api, term, name))),
        roles::establish(api, term),
        default_objects::create(api, term),
        try_join_all(classes),
        async {
            front_proxy::publish(api, term).await?;
            api_services::publish(api, term).await
        },
        service,
    )?;
    Ok(())
}

/// Creates the default ServiceAccount and the root CA ConfigMap, so that pods can be created immediately. Controllers
/// do this for other namespaces.
async fn populate_namespace(api: &Arc<Core>, term: u64, namespace: &str) -> Result<(), ApiError> {
    let account =
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
    let ca = root_ca(&api.pki().bundle());
    tokio::try_join!(
        ensure(api, term, ("", "v1", "serviceaccounts"), namespace, account),
        ensure(api, term, ("", "v1", "configmaps"), namespace, ca),
    )?;
    Ok(())
}

/// Builds the `kubernetes` Service, through which pods reach the API server.
pub fn kubernetes_service(api: &Core) -> Value {
    let config = &api.config;
    let address = config.service_address();
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {
            "name": "kubernetes",
            "labels": {"component": "apiserver", "provider": "kubernetes"},
        },
        "spec": {
            "type": "ClusterIP", "clusterIP": address, "clusterIPs": [address],
            "ipFamilies": [Family::of(address).name()], "ipFamilyPolicy": "SingleStack",
            "ports": [{"name": "https", "port": 443, "protocol": "TCP", "targetPort": config.secure_port}],
        },
    })
}
