//! A provisioner for the claims of StatefulSets: each gets a dedicated volume, which is deleted once released.

use crate::history::{History, name_of};
use http::Request;
use kube::Client;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// The StorageClass of the claims that this provisioner handles.
pub const CLASS: &str = "sim";
pub const VOLUMES: &str = "/api/v1/persistentvolumes";
const SYNC_INTERVAL: Duration = Duration::from_millis(100);

/// Whether a claim or volume has the provisioner's class.
pub fn is_provided(object: &Value) -> bool {
    object["spec"]["storageClassName"] == CLASS
}

/// Runs until it is dropped, retrying failed requests.
pub async fn run(client: Client, history: Arc<History>) {
    loop {
        for request in due(&history) {
            let _ = client.request_text(request.expect("a request")).await;
        }
        tokio::time::sleep(SYNC_INTERVAL).await;
    }
}

fn due(history: &History) -> Vec<http::Result<Request<Vec<u8>>>> {
    let claims = history.objects("PersistentVolumeClaim");
    let volumes = history.objects("PersistentVolume");
    let waiting = claims.values().filter(|c| is_provided(c) && c["spec"]["volumeName"].is_null());
    let new = waiting.map(|claim| volume_for(claim));
    let new = new.filter(|volume| !volumes.contains_key(&name_of(volume))).map(|volume| {
        let request = Request::post(VOLUMES).header("content-type", "application/json");
        request.body(volume.to_string().into_bytes())
    });
    let old = volumes.values().filter(|v| is_provided(v) && v["status"]["phase"] == "Released");
    let old = old.map(|v| Request::delete(format!("{VOLUMES}/{}", name_of(v).1)).body(Vec::new()));
    new.chain(old).collect()
}

fn volume_for(claim: &Value) -> Value {
    let (namespace, name) = name_of(claim);
    let uid = claim["metadata"]["uid"].as_str().unwrap_or_default();
    json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": format!("pvc-{uid}")},
        "spec": {
            "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
            "storageClassName": CLASS, "hostPath": {"path": "/data"},
            "claimRef": {"namespace": namespace, "name": name, "uid": uid},
        },
    })
}
