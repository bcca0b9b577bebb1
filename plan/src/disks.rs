//! The agents' API for local volumes, with only the sizes tracked.

use crate::link::{Reply, reply};
use crate::nodes;
use crate::object::{self, NODES, VOLUMES, is_node_ready};
use http::{Method, StatusCode};
use rkube_api::claims::{LOCAL_FREE, LOCAL_UNLIMITED};
use rkube_api::object::text;
use rkube_api::quantity::Quantity;
use rkube_apiserver::plans::Fork;
use serde_json::{Value, json};
use std::collections::HashMap;
use tokio::sync::Mutex;
use tower::BoxError;

/// The disks of all nodes. A node's free capacity is in its annotation, as on a real cluster.
pub struct Disks {
    fork: Fork,
    /// The reserved bytes of the volumes that the copy has created, expanded or removed.
    reserved: Mutex<HashMap<String, i64>>,
}

impl Disks {
    pub fn new(fork: Fork) -> Self {
        Disks { fork, reserved: Mutex::default() }
    }

    /// Creates or expands a volume for `PUT`, and removes it for `DELETE`.
    pub async fn serve(
        &self,
        method: &Method,
        node: &str,
        volume: &str,
        body: &[u8],
    ) -> Result<Reply, BoxError> {
        let mut reserved = self.reserved.lock().await;
        let view = self.fork.view();
        if !is_node_ready(&view, node) {
            return Ok(reply(StatusCode::SERVICE_UNAVAILABLE, &json!({"message": "not ready"})));
        }
        let has = reserved.get(volume).copied().unwrap_or_else(|| self.real_size(volume));
        let wants = match *method {
            Method::PUT => {
                let request: Value = serde_json::from_slice(body)?;
                let is_unlimited = request["unlimited"] == true;
                let bytes = if is_unlimited { None } else { request["bytes"].as_i64() };
                bytes.unwrap_or(0).max(has)
            }
            _ => 0,
        };
        let annotations = &object::get(&view, NODES, "", node)["metadata"]["annotations"];
        if let Ok(free) = text(&annotations[LOCAL_FREE]).parse::<i64>() {
            let left = free.saturating_sub(wants - has);
            if left < 0 {
                let message = format!("not enough space for volume {volume}");
                return Ok(reply(StatusCode::INSUFFICIENT_STORAGE, &json!({"message": message})));
            }
            let patch = json!({"metadata": {"annotations": {LOCAL_FREE: left.to_string()}}});
            nodes::send(&self.fork, Method::PATCH, &format!("/api/v1/nodes/{node}"), &patch)
                .await?;
        }
        reserved.insert(volume.to_owned(), wants);
        Ok(reply(StatusCode::OK, &json!({"path": format!("/plan/{volume}"), "enforced": true})))
    }

    /// The bytes that a volume of the real cluster reserves.
    fn real_size(&self, volume: &str) -> i64 {
        let volume = object::get(self.fork.base(), VOLUMES, "", volume);
        let class = text(&volume["spec"]["storageClassName"]);
        let class = object::get(self.fork.base(), "storageclasses.storage.k8s.io", "", class);
        if class["parameters"][LOCAL_UNLIMITED] == "true" {
            return 0;
        }
        text(&volume["spec"]["capacity"]["storage"])
            .parse()
            .map_or(0, |size: Quantity| size.value())
    }
}
