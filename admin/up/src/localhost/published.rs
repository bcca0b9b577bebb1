//! Lists the forwarded ports in the ConfigMap [`LOCALHOST_PORTS`], from which clients learn the ports on `localhost`.

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client};
use rkube_api::extensions::docker::LOCALHOST_PORTS;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;

/// The delay before a failed write is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The ConfigMap's data.
pub type Ports = BTreeMap<String, String>;

/// Writes the ConfigMap at once, which replaces the ports of a previous run, and then after each change.
pub async fn keep(client: Client, mut ports: watch::Receiver<Ports>) {
    let (namespace, name) = LOCALHOST_PORTS;
    let api = Api::<ConfigMap>::namespaced(client, namespace);
    let params = PatchParams::apply("rkube-up").force();
    loop {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name},
            "data": *ports.borrow_and_update()});
        if let Err(error) = api.patch(name, &params, &Patch::Apply(object)).await {
            tracing::debug!(%error, "failed to list the forwarded ports in a ConfigMap, will retry");
            tokio::time::sleep(RETRY_DELAY).await;
        } else if ports.changed().await.is_err() {
            return;
        }
    }
}
