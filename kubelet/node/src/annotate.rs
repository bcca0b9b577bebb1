//! Annotations that the agent sets on its own Node.

use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client};
use serde_json::json;
use std::time::Duration;

/// The timeout for an update. It is short because callers do not update their routing meanwhile.
const PATCH_TIMEOUT: Duration = Duration::from_secs(2);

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

/// An annotation of this node, which is written only when its value changes.
pub struct Annotation {
    client: Client,
    node: String,
    key: &'static str,
    /// The value that the Node has; None if it is unknown.
    published: Option<String>,
}

impl Annotation {
    pub fn new(client: Client, node: &str, key: &'static str) -> Self {
        Annotation { client, node: node.into(), key, published: None }
    }

    /// Records the value that a watch shows.
    pub fn observe(&mut self, value: &str) {
        self.published = Some(value.into());
    }

    /// Sets the annotation, or removes it if the value is empty. Returns false if the caller must retry.
    pub async fn set(&mut self, value: &str) -> bool {
        if self.published.as_deref() != Some(value) {
            let result = self.patch(value).await.inspect_err(|error| {
                tracing::warn!(%error, annotation = self.key, "failed to annotate the node, will retry");
            });
            self.published = result.is_ok().then(|| value.to_owned());
        }
        self.published.is_some()
    }

    async fn patch(&self, value: &str) -> anyhow::Result<()> {
        let value = Some(value).filter(|value| !value.is_empty());
        let update = annotate(&self.client, &self.node, self.key, value);
        tokio::time::timeout(PATCH_TIMEOUT, update).await??;
        Ok(())
    }
}
