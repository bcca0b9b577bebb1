//! Connects a build to the node's images and sandboxes.

use crate::context::Context;
use crate::eviction::preemption::RunningBuild;
use crate::pod::execution::build_sandbox;
use anyhow::{Context as _, Result, anyhow};
use async_trait::async_trait;
use k8s_openapi::api::core::v1::Pod;
use rkube_api::extensions::images::{PullPolicy, copy_name, registry};
use rkube_builder::protocol::{BuildRequest, Credentials};
use rkube_builder::{Node, Sandbox};
use rkube_cri::config::AuthConfig;
use rkube_cri::oci::Descriptor;
use rkube_cri::store::PlatformImage;
use rkube_cri::{Map, Store};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The node as one build uses it.
pub struct BuildNode {
    context: Arc<Context>,
    pod: Pod,
    policy: PullPolicy,
    credentials: BTreeMap<String, Credentials>,
    running: RunningBuild,
}

impl BuildNode {
    /// # Errors
    /// An extra host is malformed.
    pub fn new(context: Arc<Context>, request: &BuildRequest) -> Result<Self> {
        Ok(Self {
            running: context.builds.running.register(),
            context,
            pod: build_sandbox::template(&request.extra_hosts)?,
            policy: if request.pull { PullPolicy::Always } else { PullPolicy::Missing },
            credentials: request.credentials.clone(),
        })
    }

    fn auth(&self, reference: &str) -> Option<AuthConfig> {
        self.credentials.get(registry(reference)).map(|credentials| AuthConfig {
            username: credentials.username.clone(),
            password: credentials.password.0.clone(),
            identity_token: credentials.identity_token.0.clone(),
            ..AuthConfig::default()
        })
    }
}

#[async_trait]
impl Node for BuildNode {
    async fn resolve(&self, reference: &str) -> Result<PlatformImage> {
        let auth = Vec::from_iter(self.auth(reference));
        let resolved = self.context.images.resolve(reference, self.policy, auth).await?;
        resolved
            .map(|resolved| resolved.image)
            .with_context(|| format!("the node lacks the image {reference}"))
    }

    async fn fetch_layer(&self, reference: &str, layer: &Descriptor, store: &Store) -> Result<()> {
        let auth = self.auth(reference).unwrap_or_default();
        let mut registry =
            self.context.images.repository(reference, auth).map_err(|error| anyhow!(error.0))?;
        let content = registry.get_blob(&layer.digest).await.map_err(|error| anyhow!(error.0))?;
        store.write_blob(content, Some(layer), Map::new()).await?;
        Ok(())
    }

    async fn is_registered(&self, manifest: &Descriptor) -> bool {
        matches!(self.context.images.store.image(&copy_name(&manifest.digest)).await, Ok(Some(_)))
    }

    async fn register(&self, manifest: &Descriptor) -> Result<()> {
        let images = &self.context.images;
        let name = copy_name(&manifest.digest);
        images.store.put_image(&name, manifest, Map::new()).await?;
        images.mark_changed();
        Ok(())
    }

    async fn start_sandbox(&self, host_network: bool) -> Result<Sandbox> {
        build_sandbox::start(&self.context, self.pod.clone(), host_network).await
    }

    async fn remove_sandbox(&self, sandbox: Sandbox) {
        build_sandbox::remove(&self.context, sandbox).await;
    }

    async fn preemption(&self) -> anyhow::Error {
        self.running.preemption().await
    }
}
