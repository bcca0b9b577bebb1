//! Connects a build to the node's images and sandboxes.

use crate::context::Context;
use crate::diagnostics::oom;
use crate::egress::Egress;
use crate::eviction::builds::limited_cgroup;
use crate::eviction::preemption::RunningBuild;
use crate::host::cgroup::MemoryPeak;
use crate::images::sharing::Viewer;
use crate::pod::execution::build_sandbox;
use crate::tenants::BuildPod;
use anyhow::{Context as _, Result, anyhow};
use async_trait::async_trait;
use bytes::Bytes;
use http::Request;
use http_body_util::Empty;
use k8s_openapi::api::core::v1::Pod;
use rkube_api::extensions::images::{PullPolicy, copy_name, registry};
use rkube_builder::protocol::{BuildRequest, Credentials};
use rkube_builder::{Network, Node, Sandbox};
use rkube_cri::config::AuthConfig;
use rkube_cri::oci::Descriptor;
use rkube_cri::store::PlatformImage;
use rkube_cri::{Map, Store};
use rkube_transport::proxy::Stream;
use rkube_transport::tls::{self, Verifier};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The node as one build uses it.
pub struct BuildNode {
    context: Arc<Context>,
    /// The template of an administrator's sandboxes.
    template: Pod,
    /// The pod in which all commands of a tenant run instead.
    tenant_pod: Option<BuildPod>,
    viewer: Viewer,
    policy: PullPolicy,
    credentials: BTreeMap<String, Credentials>,
    running: RunningBuild,
}

impl BuildNode {
    /// # Errors
    /// An extra host is malformed.
    pub fn new(
        context: Arc<Context>,
        request: &BuildRequest,
        viewer: Viewer,
        tenant_pod: Option<BuildPod>,
    ) -> Result<Self> {
        Ok(Self {
            running: context.builds.running.register(),
            context,
            tenant_pod,
            viewer,
            template: build_sandbox::template(&request.extra_hosts)?,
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
        let resolved =
            self.context.images.resolve(&self.viewer, reference, self.policy, auth).await?;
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

    async fn connect(&self, request: &mut Request<Empty<Bytes>>) -> Result<Stream> {
        let egress = self.tenant_pod.as_ref().map_or(&Egress::Node, |pod| &pod.egress);
        let tls = || Arc::new(tls::client(Verifier::system()).with_no_client_auth());
        egress.connect(request, tls).await.map_err(|error| anyhow!(error))
    }

    fn check_command(&self, network: Network, uid: u32) -> Result<()> {
        self.tenant_pod.as_ref().map_or(Ok(()), |pod| pod.check_command(network, uid))
    }

    async fn start_sandbox(&self, host_network: bool) -> Result<Sandbox> {
        match &self.tenant_pod {
            Some(pod) => build_sandbox::of_pod(&self.context, pod).await,
            None => build_sandbox::start(&self.context, self.template.clone(), host_network).await,
        }
    }

    fn oom_kills(&self, sandbox: &Sandbox) -> u64 {
        let cgroup = self.context.config.cgroup_of(uid_of(sandbox));
        memory_peak(&self.context, &cgroup).map_or(0, |peak| peak.kills)
    }

    fn has_reached_memory_limit(&self, sandbox: &Sandbox) -> bool {
        let cgroup = limited_cgroup(&self.context.config, uid_of(sandbox));
        let peak = memory_peak(&self.context, &cgroup);
        oom::reached(peak, peak.and_then(|peak| peak.limit))
    }

    async fn remove_sandbox(&self, sandbox: Sandbox) {
        if self.tenant_pod.is_none() {
            build_sandbox::remove(&self.context, sandbox).await;
        }
    }

    async fn preemption(&self) -> anyhow::Error {
        self.running.preemption().await
    }
}

fn uid_of(sandbox: &Sandbox) -> &str {
    sandbox.config.metadata.as_ref().map_or("", |metadata| &metadata.uid)
}

fn memory_peak(context: &Context, cgroup: &str) -> Option<MemoryPeak> {
    if cgroup.is_empty() {
        return None;
    }
    context.cgroups.memory_peak(cgroup)
}
