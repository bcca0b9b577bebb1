//! The steps of a [`Job`] that put a pod with `hostUsers: false` into its user namespace.

use super::actions::Job;
use crate::user_namespaces::{Grant, IdRange, is_requested};
use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::Container;
use rkube_cri::config::{ContainerConfig, PodSandboxConfig};

const REJECTION: &str = "spec.hostUsers cannot be applied";

impl Job {
    pub(crate) async fn allocate_ids(&self) -> Result<()> {
        if !is_requested(&self.pod) {
            return Ok(());
        }
        let context = self.context.clone();
        let uid = self.uid();
        let allocated = tokio::task::spawn_blocking(move || context.user_namespaces.allocate(&uid));
        allocated.await?.context(REJECTION)
    }

    fn id_range(&self) -> Result<Option<IdRange>> {
        self.context.user_namespaces.range_of(&self.pod).context(REJECTION)
    }

    pub(crate) fn map_sandbox(&self, config: &mut PodSandboxConfig) -> Result<()> {
        if let Some(range) = self.id_range()? {
            range.apply_to_sandbox(config);
        }
        Ok(())
    }

    /// Must follow all changes to the container's mounts.
    pub(crate) fn map_container(
        &self,
        spec: &Container,
        config: &mut ContainerConfig,
    ) -> Result<()> {
        let Some(range) = self.id_range()? else { return Ok(()) };
        range.apply_to_container(config);
        // The kernel cannot ID-map an overlay.
        let images = crate::pod::spec::mounted::image_paths(&self.pod, spec);
        for mount in config.mounts.iter_mut().filter(|m| !images.contains(&&*m.container_path)) {
            range.apply_to_mount(mount);
        }
        Ok(())
    }

    /// The result must be held while the runtime starts the sandbox or a container.
    pub(crate) fn grant_access(&self) -> Result<Option<Grant<'_>>> {
        let Some(range) = self.id_range()? else { return Ok(None) };
        self.context.user_namespaces.grant_access(range).context(REJECTION)
    }
}
