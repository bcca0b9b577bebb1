//! Executes a plan's actions. Each is a separate future that yields an [`Outcome`]; none touches the worker's state.
//!
//! The actions on the sandbox, the cgroup and the containers are in [`super::sandbox`], [`super::cgroup`],
//! [`super::start`] and [`super::stop`].

use super::cleanup::{clean, release};
use crate::context::Context;
use crate::host::files::remove_dir_if_exists;
use crate::images::pull::ImageError;
use crate::pod::patch::status_patch;
use crate::pod::plan::Action;
use crate::pod::spec::containers::find_any;
use crate::pod::spec::env::Placement;
use crate::pod::spec::start::log_path;
use crate::pod::volumes;
use anyhow::{Context as _, Result, anyhow};
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus, ResourceRequirements};
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, Patch, PatchParams, Preconditions};
use rkube_api::extensions::temporary::is_temporary;
use rkube_cri::{self as cri, Sandbox};
use rkube_runtime::EventType;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::RwLock;
use tokio_util::sync::CancellationToken;

/// The result of an action.
#[derive(Debug)]
pub enum Outcome {
    Prepared(Result<()>),
    Pulled { container: String, result: Result<String, ImageError> },
    SandboxRun(Result<Sandbox>),
    Started { container: String, result: Result<cri::Container, StartFailure> },
    Resized { done: Vec<(String, ResourceRequirements)>, result: Result<()> },
    Inspected { id: String, found: Option<cri::Container> },
    Removed(String),
    SandboxStopped { id: String, result: Result<()> },
    SandboxRemoved { id: String, result: Result<()> },
    Reported { status: Box<PodStatus>, result: Result<Box<Pod>, ReportError> },
    Finalized(Result<()>),
    Released(Result<()>),
    Cleaned(Result<()>),
    SandboxInspected { id: String, found: Option<Sandbox> },
    Nothing,
}

/// A container that could not be created or started.
#[derive(Debug)]
pub struct StartFailure {
    /// The waiting reason, such as `CreateContainerConfigError`.
    pub reason: &'static str,
    pub message: String,
    /// The container's status, if it was created.
    pub container: Option<Box<cri::Container>>,
}

/// Why a status update failed.
#[derive(Debug)]
pub enum ReportError {
    /// The pod was deleted, or replaced by another of the same name.
    Gone,
    /// A retryable error.
    Failed(String),
}

/// The inputs of an action.
#[derive(Clone)]
pub struct Job {
    pub context: Arc<Context>,
    pub pod: Arc<Pod>,
    pub sandbox: Option<Sandbox>,
    /// See [`crate::pod::rules::restarts::round`].
    pub round: u32,
    /// See [`State::holders`](crate::pod::state::State::holders).
    pub holders: Vec<cri::Container>,
    /// Fires when the pod begins to terminate. It cancels queued starts and postStart hooks.
    pub terminating: CancellationToken,
    /// The actions that change the pod's layers or volumes share this lock. A [visit](super::visit) excludes them.
    pub files: Arc<RwLock<()>>,
    /// The status stored in the API server.
    pub known: Option<PodStatus>,
}

impl std::fmt::Debug for Job {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_tuple("Job").field(&self.uid()).finish()
    }
}

impl Job {
    /// Executes one action.
    pub async fn run(self, action: Action) -> Outcome {
        if matches!(action, Action::RunSandbox { .. } | Action::Start { .. }) {
            let uid = self.uid();
            let allowed = crate::storage::standby::fence::until_allowed(&self.context, &uid);
            if self.terminating.run_until_cancelled(allowed).await.is_none() {
                return Outcome::Nothing;
            }
        }
        let changes_files = matches!(
            action,
            Action::Prepare
                | Action::Start { .. }
                | Action::Remove { .. }
                | Action::RemoveSandbox { .. }
                | Action::Release
                | Action::Clean
        );
        let _files = if changes_files { Some(self.files.clone().read_owned().await) } else { None };
        match action {
            Action::Prepare => Outcome::Prepared(self.prepare().await),
            Action::Pull { container } => self.pull(container).await,
            Action::RunSandbox { attempt } => self.run_sandbox(attempt).await,
            Action::Start { container, attempt, image, target } => {
                self.start(container, attempt, image, target).await
            }
            Action::Resize { containers, before } => self.resize(containers, before).await,
            Action::Stop { container, id, deadline, hook, message } => {
                self.stop(&container, &id, deadline, hook, &message).await
            }
            Action::Remove { id, container, attempt } => self.remove(id, &container, attempt).await,
            Action::StopSandbox { id } => self.stop_sandbox(id).await,
            Action::RemoveSandbox { id } => self.remove_sandbox(id).await,
            Action::Report(status) => self.report(status).await,
            Action::Finalize => Outcome::Finalized(self.finalize().await),
            Action::Release => Outcome::Released(self.release().await),
            Action::Clean => Outcome::Cleaned(self.clean().await),
            Action::Cancel(_) => Outcome::Nothing,
        }
    }

    pub fn uid(&self) -> String {
        self.pod.uid().unwrap_or_default()
    }

    pub(super) fn place(&self) -> Placement {
        let mut place = self.context.place.clone();
        let host = self.pod.spec.as_ref().and_then(|s| s.host_network) == Some(true);
        place.pod_ips = match &self.sandbox {
            Some(_) if host => place.host_ips.clone(),
            Some(sandbox) => sandbox.ips.clone(),
            None => Vec::new(),
        };
        place
    }

    /// A container's spec, or one with only the name if the pod no longer lists the container.
    pub fn spec_of(&self, name: &str) -> Container {
        let known = find_any(&self.pod, name).map(|(spec, _)| spec.into_owned());
        known.unwrap_or_else(|| Container { name: name.to_owned(), ..Container::default() })
    }

    pub fn log_of(&self, container: &str, attempt: u32) -> PathBuf {
        let namespace = self.pod.namespace().unwrap_or_default();
        let name = self.pod.name_any();
        let logs = self.context.config.log_dir(&namespace, &name, &self.uid());
        logs.join(log_path(container, attempt))
    }

    pub(crate) fn warn(&self, reason: &str, message: impl AsRef<str>) {
        self.context.recorder.pod(&self.pod, None, EventType::Warning, reason, message);
    }

    pub(crate) fn container_event(
        &self,
        spec: &Container,
        level: EventType,
        reason: &str,
        message: &str,
    ) {
        self.context.recorder.pod(&self.pod, Some(&spec.name), level, reason, message);
    }

    /// Watches the objects that back the pod's volumes. If the pod has CSI volumes, that includes its claims, so that
    /// expansions are noticed.
    fn track(&self) {
        let mut keys = volumes::objects_of(&self.pod);
        if self.context.csi.refresh_seconds(&self.uid()).is_some() {
            keys.extend(volumes::claims_of(&self.pod));
        }
        self.context.objects.track(&self.uid(), &keys);
    }

    pub(super) async fn prepare_volumes(&self) -> Result<()> {
        let dir = self.context.config.pod_dir(&self.uid());
        fs::create_dir_all(dir.join("volumes"))
            .with_context(|| format!("failed to create {}", dir.display()))?;
        let waited = self.terminating.run_until_cancelled(self.wait_for_predecessors()).await;
        waited
            .context("the pod is terminating")?
            .inspect_err(|error| self.warn("FailedMount", format!("{error:#}")))?;
        self.track();
        let sources = volumes::Sources {
            pod: &self.pod,
            dir: &dir,
            place: &self.place(),
            objects: &self.context.objects,
            local: &self.context.volumes,
            replicas: &self.context.replicas,
            csi: &self.context.csi,
        };
        let made = sources.prepare().await;
        self.track();
        made.inspect_err(|error| self.warn("FailedMount", format!("{error:#}"))).map(drop)
    }

    async fn prepare(&self) -> Result<()> {
        self.prepare_volumes().await?;
        let assigned = self.context.devices.assign(&self.pod).await;
        assigned.inspect_err(|error| self.warn("FailedDevices", format!("{error:#}")))?;
        let prepared = self.context.dra.prepare(&self.pod).await;
        prepared
            .inspect_err(|error| self.warn("FailedPrepareDynamicResources", format!("{error:#}")))
    }

    async fn pull(self, container: String) -> Outcome {
        let Some((spec, _)) = find_any(&self.pod, &container) else { return Outcome::Nothing };
        Outcome::Pulled { result: self.obtain_images(&spec).await, container }
    }

    /// Finds or pulls the images of a container and of its volumes. Returns the reference of the former.
    pub(super) async fn obtain_images(&self, spec: &Container) -> Result<String, ImageError> {
        let images = &self.context.images;
        let image = match self.kept_image(spec).await {
            Some(image) => image,
            None => images.ensure(&self.pod, spec).await?,
        };
        images.ensure_volumes(&self.pod, spec).await?;
        Ok(image)
    }

    async fn report(self, status: Box<PodStatus>) -> Outcome {
        let namespace = self.pod.namespace().unwrap_or_default();
        let api: Api<Pod> = Api::namespaced(self.context.client.clone(), &namespace);
        let patch = status_patch(&self.uid(), self.known.as_ref(), &status);
        let sent = api
            .patch_status(&self.pod.name_any(), &PatchParams::default(), &Patch::Strategic(patch))
            .await;
        let result = match sent {
            Ok(pod) => Ok(Box::new(pod)),
            Err(kube::Error::Api(e)) if e.code == 404 || e.code == 409 => Err(ReportError::Gone),
            Err(error) => Err(ReportError::Failed(error.to_string())),
        };
        Outcome::Reported { status, result }
    }

    async fn finalize(&self) -> Result<()> {
        let namespace = self.pod.namespace().unwrap_or_default();
        let api: Api<Pod> = Api::namespaced(self.context.client.clone(), &namespace);
        let params = DeleteParams {
            grace_period_seconds: Some(0),
            preconditions: Some(Preconditions { uid: Some(self.uid()), resource_version: None }),
            ..DeleteParams::default()
        };
        match api.delete(&self.pod.name_any(), &params).await {
            Ok(_) => Ok(()),
            // The pod is already deleted, or was replaced by another pod of the same name.
            Err(kube::Error::Api(status)) if status.code == 404 || status.code == 409 => Ok(()),
            Err(error) => Err(anyhow!("{error}")),
        }
    }

    async fn release(&self) -> Result<()> {
        let result = release(&self.context, &self.uid()).await;
        if let Err(error) = &result {
            self.warn("FailedUnmount", format!("{error:#}"));
        }
        let unprepared = self.context.dra.release(&self.uid()).await;
        if let Err(error) = &unprepared {
            self.warn("FailedUnprepareDynamicResources", format!("{error:#}"));
        }
        let result = result.and(unprepared);
        delay_if_failed(&result).await;
        result
    }

    async fn clean(&self) -> Result<()> {
        let namespace = self.pod.namespace().unwrap_or_default();
        let name = self.pod.name_any();
        if is_temporary(&self.pod.metadata) {
            let logs = self.context.config.log_dir(&namespace, &name, &self.uid());
            volumes::in_background(move || Ok(remove_dir_if_exists(&logs)?)).await?;
        }
        clean(self.context.clone(), self.uid(), Some((namespace, name))).await
    }
}

/// A failed action is planned again as soon as its outcome is known, so delay the outcome.
pub(super) async fn delay_if_failed<E>(result: &Result<(), E>) {
    if result.is_err() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
