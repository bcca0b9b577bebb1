//! User actions on autoscalers.

use super::{User, UserRequest};
use crate::history::{Name, path_of};
use crate::load;
use crate::scenario::SCALED;
use rand::RngExt;
use serde_json::{Value, json};

impl User {
    pub(super) fn autoscaler(&mut self) -> Value {
        let mut spec = self.demand();
        spec["scaleTargetRef"] =
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": SCALED});
        let window = self.rng.random_range(0..30);
        spec["behavior"] = json!({"scaleDown": {"stabilizationWindowSeconds": window}});
        json!({
            "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": SCALED}, "spec": spec,
        })
    }

    /// A random load and replica bounds. The load is often zero.
    fn demand(&mut self) -> Value {
        let rng = &mut self.rng;
        let load = rng.random_range(0..8_u32).saturating_sub(2);
        json!({
            "minReplicas": u32::from(rng.random_bool(0.3)), "maxReplicas": rng.random_range(1..5),
            "metrics": [load::metric(load)],
        })
    }

    /// An autoscaler is never deleted: its successor would treat a target with zero replicas as disabled.
    pub(super) fn on_autoscaler(&mut self, name: &Name) -> Option<UserRequest> {
        let path = format!("{}/{}", path_of("HorizontalPodAutoscaler", &name.0), name.1);
        Some(("PATCH", "", path, json!({"spec": self.demand()})))
    }
}
