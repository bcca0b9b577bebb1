//! Annotations that the agent sets on its own Node.

use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client};
use serde_json::json;

/// Sets an annotation, or removes it if the value is None.
pub async fn annotate(
    client: &Client,
    node: &str,
    key: &str,
    value: Option<&str>,
) -> kube::Result<()> {
    let patch = Patch::Strategic(json!({"metadata": {"annotations": {key: value}}}));
    Api::<Node>::all(client.clone())
        .patch_status(node, &PatchParams::default(), &patch)
        .await
        .map(drop)
}
