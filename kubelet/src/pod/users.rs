//! The steps of a [`Job`] that put a pod with `hostUsers: false` into its user namespace.

use super::actions::Job;
use crate::user_namespaces::{Grant, IdRange, is_requested};
use k8s_openapi::api::core::v1::Container;
use rkube_cri::config::{ContainerConfig, PodSandboxConfig};

fn rejection(why: String) -> String {
    format!("spec.hostUsers cannot be applied: {why}")
}

impl Job {
    pub(super) async fn allocate_ids(&self) -> Result<(), String> {
        if !is_requested(&self.pod) {
            return Ok(());
        }
        let (context, uid) = (self.context.clone(), self.uid());
        let allocated = tokio::task::spawn_blocking(move || context.user_namespaces.allocate(&uid));
        allocated.await.map_err(|error| error.to_string())?.map_err(rejection)
    }

    fn id_range(&self) -> Result<Option<IdRange>, String> {
        self.context.user_namespaces.range_of(&self.pod).map_err(rejection)
    }

    pub(super) fn map_sandbox(&self, config: &mut PodSandboxConfig) -> Result<(), String> {
        if let Some(range) = self.id_range()? {
            range.apply_to_sandbox(config);
        }
        Ok(())
    }

    /// Must follow all changes to the container's mounts.
    pub(super) fn map_container(
        &self,
        spec: &Container,
        config: &mut ContainerConfig,
    ) -> Result<(), String> {
        let Some(range) = self.id_range()? else { return Ok(()) };
        range.apply_to_container(config);
        // The kernel cannot ID-map an overlay.
        let images = super::mounted::image_paths(&self.pod, spec);
        for mount in config.mounts.iter_mut().filter(|m| !images.contains(&&*m.container_path)) {
            range.apply_to_mount(mount);
        }
        Ok(())
    }

    /// The result must be held while the runtime starts the sandbox or a container.
    pub(super) fn grant_access(&self) -> Result<Option<Grant<'_>>, String> {
        let Some(range) = self.id_range()? else { return Ok(None) };
        self.context.user_namespaces.grant_access(range).map_err(rejection)
    }
}
