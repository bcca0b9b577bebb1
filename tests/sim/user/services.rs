//! User actions on Services: those with selectors, and one whose Endpoints the user writes.

use super::{User, UserRequest};
use crate::history::path_of;
use crate::scenario::{GUARDED, OUTSIDE};
use rand::RngExt;
use serde_json::{Value, json};

impl User {
    /// Creates the run's missing Services.
    pub(super) async fn create_services(&mut self, namespace: &str) {
        for name in self.cast.among(&[&GUARDED[..], &[OUTSIDE]].concat()) {
            let selector = (name != OUTSIDE).then(|| json!({"app": name}));
            let service = json!({
                "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
                "spec": {"selector": selector, "ports": [{"port": 80}]},
            });
            self.post("Service", namespace, service).await;
        }
        if self.cast.has(OUTSIDE) {
            let endpoints = json!({
                "apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": OUTSIDE},
                "subsets": self.subsets(),
            });
            self.post("Endpoints", namespace, endpoints).await;
        }
    }

    fn subsets(&mut self) -> Value {
        let hosts = (1..5).filter(|n| *n == 1 || self.rng.random());
        let addresses: Vec<_> = hosts.map(|n| json!({"ip": format!("192.0.2.{n}")})).collect();
        json!([{"addresses": addresses, "ports": [{"port": 80}]}])
    }

    /// Changes or deletes Endpoints, including those that a controller manages.
    pub(super) fn on_endpoints(&mut self, namespace: &str, name: &str) -> Option<UserRequest> {
        let path = format!("{}/{name}", path_of("Endpoints", namespace));
        if self.rng.random_bool(0.2) {
            Some(("DELETE", "", path, Value::Null))
        } else {
            Some(("PATCH", "", path, json!({"subsets": self.subsets()})))
        }
    }
}
