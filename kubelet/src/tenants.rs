//! The node's state for [tenants](rkube_api::extensions::tenancy): the pods in which they build, and their last builds.

use crate::context::Context;
use crate::egress::Egress;
use crate::images::sharing::Viewer;
use crate::pod::spec::labels::POD_UID;
use crate::pod::spec::security::must_be_non_root;
use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::{Container, Pod};
use kube::api::{DeleteParams, Preconditions};
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use rkube_api::extensions::tenancy::BUILD_LABEL;
use rkube_builder::Network;
use rkube_builder::protocol::Built;
use rkube_cri::ContainerState;
use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::sync::Arc;

/// A client publishes or exports its image at once, so only the last builds matter.
const MAX_REMEMBERED_BUILDS: usize = 256;

/// The namespace on whose behalf the API server sends a request.
#[derive(Clone)]
pub struct Tenant {
    pub namespace: String,
    pub uid: String,
}

impl Tenant {
    pub fn viewer(&self) -> Viewer {
        Viewer::Tenant(self.namespace.clone())
    }
}

#[derive(Default)]
pub struct Tenants {
    /// The UIDs of the pods that have served a request.
    used_pods: Mutex<BTreeSet<String>>,
    builds: Mutex<VecDeque<FinishedBuild>>,
}

struct FinishedBuild {
    namespace_uid: String,
    digest: String,
    diff_ids: Vec<String>,
}

impl Tenants {
    pub fn remember(&self, tenant: &Tenant, built: &Built) {
        let diff_ids = &built.config["rootfs"]["diff_ids"];
        let mut builds = self.builds.lock();
        builds.truncate(MAX_REMEMBERED_BUILDS - 1);
        builds.push_front(FinishedBuild {
            namespace_uid: tenant.uid.clone(),
            digest: built.digest.clone(),
            diff_ids: rkube_api::object::owned_texts(diff_ids),
        });
    }

    pub fn has_built(&self, tenant: &Tenant, digest: &str) -> bool {
        let builds = self.builds.lock();
        builds.iter().any(|build| build.namespace_uid == tenant.uid && build.digest == digest)
    }

    pub fn has_built_layers(&self, tenant: &Tenant, diff_ids: &[String]) -> bool {
        let builds = self.builds.lock();
        builds.iter().any(|build| build.namespace_uid == tenant.uid && build.diff_ids == diff_ids)
    }
}

/// A running pod that serves one build or push. Dropping it deletes the pod.
pub struct BuildPod {
    context: Arc<Context>,
    pub tenant: Tenant,
    pub pod: Arc<Pod>,
    /// The ID of its sandbox.
    pub sandbox: String,
    pub egress: Egress,
}

impl BuildPod {
    /// # Errors
    /// The pod does not run on this node, is not a build pod, or has served another request.
    pub async fn claim(context: &Arc<Context>, tenant: &Tenant, name: &str) -> Result<Self> {
        let not_running = || format!("the pod {name} does not run on this node");
        let pod = context.known.find(&tenant.namespace, name).with_context(not_running)?;
        ensure!(
            pod.labels().contains_key(BUILD_LABEL),
            "the pod {name} lacks the label {BUILD_LABEL}"
        );
        let uid = pod.uid().unwrap_or_default();
        // A container starts only once the node enforces the pod's NetworkPolicies.
        let mut containers = context.runtime.list_containers().await?;
        containers.retain(|container| container.labels.get(POD_UID) == Some(&uid));
        let running = containers.into_iter().find(|c| c.state == ContainerState::Running);
        let sandbox = running.with_context(not_running)?.sandbox;
        let network = if is_on_host(&pod) {
            "/proc/self/ns/net".into()
        } else {
            context.runtime.sandbox_netns(&sandbox).await?
        };
        let network = File::open(network).context("failed to open the pod's network namespace")?;
        let mut used = context.builds.tenants.used_pods.lock();
        used.retain(|uid| context.known.has(uid));
        ensure!(used.insert(uid), "the pod {name} has served another request");
        Ok(Self {
            context: context.clone(),
            tenant: tenant.clone(),
            pod,
            sandbox,
            egress: Egress::Pod(network.into()),
        })
    }

    /// The container whose resources and security context the commands of a build get.
    pub fn container(&self) -> Container {
        let mut containers = self.pod.spec.iter().flat_map(|spec| &spec.containers);
        containers.next().cloned().unwrap_or_default()
    }

    /// Rejects a command that would have more privileges than admission has granted the pod.
    pub fn check_command(&self, network: Network, uid: u32) -> Result<()> {
        ensure!(
            network != Network::Host || is_on_host(&self.pod),
            "the node's network requires the flag --network=host, and a namespace whose pods may use it"
        );
        let container = self.container();
        let of_pod = self.pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
        let of_container = container.security_context.as_ref().and_then(|own| own.run_as_user);
        let pod_user = of_container.or(of_pod.and_then(|context| context.run_as_user));
        let forbids_root =
            must_be_non_root(&self.pod, &container) || pod_user.is_some_and(|user| user != 0);
        ensure!(
            uid != 0 || !forbids_root,
            "the pods of the namespace {} may not run as root; add a USER instruction before this one",
            self.tenant.namespace
        );
        Ok(())
    }
}

fn is_on_host(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true))
}

impl Drop for BuildPod {
    fn drop(&mut self) {
        let namespace = self.tenant.namespace.clone();
        let pods = Api::<Pod>::namespaced(self.context.client.clone(), &namespace);
        let name = self.pod.name_any();
        let preconditions = Preconditions { uid: self.pod.uid(), resource_version: None };
        tokio::spawn(async move {
            match pods.delete(&name, &DeleteParams::default().preconditions(preconditions)).await {
                Ok(_) => {}
                // The client was faster, so the pod is gone or no longer known to belong to this node.
                Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404 | 409) => {}
                Err(error) => {
                    tracing::warn!(%error, namespace, name, "failed to delete a build pod")
                }
            }
        });
    }
}
