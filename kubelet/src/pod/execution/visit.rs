//! Gives the agent a container's files as the container sees them, whether it runs or not.
//!
//! # Guarantees
//!
//! - A container that does not run cannot start during a visit, and its pod keeps its volumes until the visit has ended.
//! - What is written to a container that has never run is there at its first start.
//! - If a running container exits during a visit, the visit fails, because its volumes may have disappeared.

use super::actions::Job;
use super::views;
use crate::host::private_root::PrivateRoot;
use crate::host::rooted::Handle;
use crate::pod::spec::env::environment;
use crate::pod::spec::labels::{CONTAINER_NAME, POD_UID};
use crate::pod::volumes::{self, in_background};
use crate::poll_delays::PollDelays;
use crate::storage::file_sync::container::Files;
use crate::storage::standby::fence;
use anyhow::{Error, Result, anyhow, ensure};
use k8s_openapi::api::core::v1::Container;
use rkube_api::extensions::kept;
use rkube_cri::{self as cri, ContainerState};
use std::io;
use std::time::Duration;
use tokio::sync::RwLockWriteGuard;

/// How long a container may take to finish starting or exiting.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

enum Found<'a> {
    Running {
        id: String,
        root: Handle,
    },
    /// With the ID of the instance that has run last.
    Idle(Option<String>, RwLockWriteGuard<'a, ()>),
}

impl Job {
    /// Runs `work` with the container's root directory, on a thread that may block.
    pub async fn visit(
        &self,
        spec: &Container,
        work: impl FnOnce(&Handle) -> io::Result<()> + Send + 'static,
    ) -> Result<()> {
        let mut obstacle = anyhow!("the container is still starting or stopping");
        let found = tokio::time::timeout(SETTLE_TIMEOUT, self.settled(spec, &mut obstacle)).await;
        match found.map_err(|_| obstacle)?? {
            Found::Running { id, root } => {
                in_background(move || Ok(work(&root)?)).await?;
                let has_stayed = self.running_root(&id).await.is_ok();
                ensure!(has_stayed, "the container has exited during the copy; repeat the command");
                Ok(())
            }
            Found::Idle(last, _files) => Ok(self.assemble(spec, last).await?.enter(work).await?),
        }
    }

    /// Waits until the container runs or is idle. `obstacle` receives the last failure that the wait has retried.
    async fn settled(&self, spec: &Container, obstacle: &mut Error) -> Result<Found<'_>> {
        let mut delays = PollDelays::default();
        loop {
            if let Some(last) = self.last_instance(spec).await?
                && last.state == ContainerState::Running
            {
                match self.running_root(&last.id).await {
                    Ok(root) => return Ok(Found::Running { id: last.id, root }),
                    Err(error) => *obstacle = error.context("failed to open the container's root"),
                }
            } else {
                fence::until_allowed(&self.context, &self.uid()).await;
                let files = self.files.write().await;
                let last = self.last_instance(spec).await?;
                if last.as_ref().is_none_or(|last| last.state == ContainerState::Exited) {
                    return Ok(Found::Idle(last.map(|last| last.id), files));
                }
            }
            delays.next().await;
        }
    }

    async fn last_instance(&self, spec: &Container) -> Result<Option<cri::Container>> {
        let uid = self.uid();
        let mut instances = self.context.runtime.list_containers().await?;
        instances.retain(|instance| {
            instance.labels.get(POD_UID) == Some(&uid)
                && instance.labels.get(CONTAINER_NAME) == Some(&spec.name)
        });
        Ok(instances.into_iter().max_by_key(|instance| instance.attempt))
    }

    async fn running_root(&self, id: &str) -> Result<Handle> {
        let pid = self.context.runtime.container_pid(id).await?;
        Ok(Files::of_process(pid, id)?.root)
    }

    /// Prepares what a start would mount.
    async fn assemble(&self, spec: &Container, last: Option<String>) -> Result<PrivateRoot> {
        ensure!(!self.terminating.is_cancelled(), "the container is being removed");
        ensure!(!kept::controls(&self.pod.metadata).is_empty(), "the container is not running");
        let context = &self.context;
        let runtime = context.runtime.as_ref();
        let uid = self.uid();
        let dir = context.config.pod_dir(&uid);
        self.prepare_volumes().await?;
        let services = context.objects.services().await;
        let place = self.place();
        let env = environment(&self.pod, spec, &place, &dir, &services, &context.objects).await?;
        let layer = match last {
            Some(last) => runtime.root_mount(&last).await?,
            None => {
                let image = self.obtain_images(spec).await.map_err(|e| anyhow!(e.message))?;
                volumes::populate::run(context, &self.pod, spec, &image, &env).await?;
                volumes::image::create_initial_layer(runtime, &dir, &uid, &spec.name, &image)
                    .await?
            }
        };
        let images = context.images.volume_names(&self.pod, spec).await?;
        volumes::image::mount(runtime, &dir, &uid, &images).await?;
        let security = spec.security_context.as_ref();
        Ok(PrivateRoot {
            scratch: dir.join("visit"),
            layer,
            is_read_only: security.and_then(|it| it.read_only_root_filesystem) == Some(true),
            mounts: views::volume_mounts(&self.pod, spec, &dir, &env)?,
        })
    }
}
