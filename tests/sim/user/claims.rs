//! User actions on claims, and administrator actions on their volumes.

use super::{User, UserRequest};
use crate::history::{Name, path_of};
use crate::provisioner::{VOLUMES, is_provided};
use rand::RngExt;
use serde_json::{Value, json};

impl User {
    /// Creates the missing claims and volumes.
    pub(super) async fn create_claims(&mut self, namespace: &str) {
        for n in 0..3 {
            let claim = json!({
                "apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "metadata": {"name": format!("data-{n}")},
                "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "",
                    "resources": {"requests": {"storage": "1Gi"}}},
            });
            let _ = self.send("POST", &path_of("PersistentVolumeClaim", namespace), claim).await;
            let volume = json!({
                "apiVersion": "v1", "kind": "PersistentVolume",
                "metadata": {"name": format!("disk-{n}")},
                "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
                    "hostPath": {"path": "/data"}},
            });
            let _ = self.send("POST", VOLUMES, volume).await;
        }
    }

    pub(super) fn on_claim(&mut self, name: &Name) -> Option<UserRequest> {
        let path = format!("{}/{}", path_of("PersistentVolumeClaim", &name.0), name.1);
        self.rng.random_bool(0.7).then_some(("DELETE", "", path, Value::Null))
    }

    /// Clears the `claimRef` of a released volume, if it is unchanged.
    pub(super) fn on_volume(&mut self, name: &Name, volume: &Value) -> Option<UserRequest> {
        let free = json!([
            {"op": "test", "path": "/spec/claimRef/uid", "value": volume["spec"]["claimRef"]["uid"]},
            {"op": "remove", "path": "/spec/claimRef"},
        ]);
        let is_released = volume["status"]["phase"] == "Released" && !is_provided(volume);
        is_released.then(|| ("PATCH", "", format!("{VOLUMES}/{}", name.1), free))
    }
}
