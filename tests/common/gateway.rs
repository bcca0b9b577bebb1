//! Schemaless CRDs for the Gateway API's kinds.

use rkube_api::gateway::{GROUP, Kind};
use serde_json::{Value, json};

/// The CRD of one kind. ReferenceGrant uses an older version, as many releases do.
pub fn definition(kind: Kind) -> Value {
    let scope = if kind == Kind::GatewayClass { "Cluster" } else { "Namespaced" };
    let version = if kind == Kind::ReferenceGrant { "v1beta1" } else { "v1" };
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": kind.definition(),
            "annotations": {"api-approved.kubernetes.io": "unapproved, for tests"}},
        "spec": {"group": GROUP, "scope": scope, "names": {"kind": kind.name(), "plural": kind.plural()},
            "versions": [{"name": version, "served": true, "storage": true,
                "subresources": {"status": {}}, "schema": {"openAPIV3Schema": schema}}]},
    })
}
