//! Executes a plan's actions. Each is a separate future that yields an [`Outcome`]; none touches the worker's state.

use super::cleanup::{clean, release};
use super::runtime_queries::{PollDelays, retry_until_response};
use super::{lifecycle, stray_task, views};
use crate::context::Context;
use crate::diagnostics::inflow;
use crate::host::{cgroup::Cgroups, cni_results, oci_runtime::RUNC_HANDLER};
use crate::metrics::time_cgroup;
use crate::node::machine::max_tasks;
use crate::pod::patch::status_patch;
use crate::pod::plan::Action;
use crate::pod::rules::{demands, resize};
use crate::pod::spec::containers::{Role, find_any};
use crate::pod::spec::env::{Placement, environment};
use crate::pod::spec::resources::{self, PodLimits};
use crate::pod::spec::sandbox::sandbox_config;
use crate::pod::spec::security::{Seccomp, join_pid_namespace};
use crate::pod::spec::start::{self, ConfigInputs, container_config, log_path};
use crate::pod::spec::{labels, mounted};
use crate::pod::state::after;
use crate::pod::volumes;
use crate::user_namespaces;
use anyhow::{Context as _, Result, anyhow};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus, ResourceRequirements};
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, Patch, PatchParams, Preconditions};
use rkube_cri::config::{ContainerConfig, PodSandboxConfig};
use rkube_cri::{self as cri, ContainerState, Sandbox};
use rkube_runtime::EventType;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The minimum time between SIGTERM and SIGKILL after a hook that failed or used up the grace period.
const GRACE_AFTER_HOOK_SECONDS: i64 = 2;
/// How long the stop signal may wait for the pod to leave its Services.
const MAX_STOP_DELAY: Duration = Duration::from_secs(10);

/// The result of an action.
#[derive(Debug)]
pub enum Outcome {
    Prepared(Result<()>),
    Pulled { container: String, result: Result<String, crate::images::pull::ImageError> },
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
    pub container: Option<cri::Container>,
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
    /// The status stored in the API server.
    pub known: Option<PodStatus>,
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
            Action::RemoveSandbox { id } => {
                let result = self.context.runtime.remove_sandbox(&id).await;
                let result = result.map_err(anyhow::Error::from);
                if let Err(error) = &result {
                    stray_task::delete(
                        &self.context.config.container_runtime_endpoint,
                        &error.to_string(),
                    )
                    .await;
                }
                repair_if_failed(&id, &result).await;
                Outcome::SandboxRemoved { id, result }
            }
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

    fn place(&self) -> Placement {
        let mut place = self.context.place.clone();
        let host = self.pod.spec.as_ref().and_then(|s| s.host_network) == Some(true);
        place.pod_ips = match &self.sandbox {
            Some(_) if host => place.host_ips.clone(),
            Some(sandbox) => sandbox.ips.clone(),
            None => Vec::new(),
        };
        place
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

    async fn prepare(&self) -> Result<()> {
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
        made.inspect_err(|error| self.warn("FailedMount", format!("{error:#}")))?;
        let assigned = self.context.devices.assign(&self.pod).await;
        assigned.inspect_err(|error| self.warn("FailedDevices", format!("{error:#}")))?;
        let prepared = self.context.dra.prepare(&self.pod).await;
        prepared
            .inspect_err(|error| self.warn("FailedPrepareDynamicResources", format!("{error:#}")))
    }

    pub(crate) fn warn(&self, reason: &str, message: impl AsRef<str>) {
        self.context.recorder.pod(&self.pod, None, EventType::Warning, reason, message);
    }

    async fn pull(self, container: String) -> Outcome {
        let Some((spec, _)) = find_any(&self.pod, &container) else { return Outcome::Nothing };
        let images = &self.context.images;
        let mut result = match self.kept_image(&spec).await {
            Some(image) => Ok(image),
            None => images.ensure(&self.pod, &spec).await,
        };
        if result.is_ok()
            && let Err(error) = images.ensure_volumes(&self.pod, &spec).await
        {
            result = Err(error);
        }
        Outcome::Pulled { container, result }
    }

    // --- sandbox ---

    async fn run_sandbox(self, attempt: u32) -> Outcome {
        let Some(result) = self.try_sandbox(attempt).await.transpose() else {
            return Outcome::Nothing;
        };
        if let Err(error) = &result {
            let message = format!("Failed to create pod sandbox: {error:#}");
            self.warn("FailedCreatePodSandBox", message);
        }
        Outcome::SandboxRun(result)
    }

    /// Returns None if the pod began to terminate while the start was queued.
    async fn try_sandbox(&self, attempt: u32) -> Result<Option<Sandbox>> {
        let context = &self.context;
        let uid = self.uid();
        let mut handler = context.objects.runtime_handler(&self.pod).await?;
        // The default may be crun, which reports user namespaces but fails to create a sandbox with one.
        let is_managed = context.config.managed_runtime_cni_dir.is_some();
        if handler.is_empty() && is_managed && user_namespaces::is_requested(&self.pod) {
            handler = RUNC_HANDLER.into();
        }
        let demands = demands::of_pod(&self.pod);
        let capabilities = demands::verify(&demands, context.runtime.as_ref(), &handler).await?;
        for message in demands::without_effect(&demands, &capabilities) {
            self.warn("FieldWithoutEffect", message);
        }
        self.check_host_ports().await?;
        self.allocate_ids().await?;
        let create = self.create_sandbox(attempt, &handler);
        let created = context.starts.sandboxes.run(&self.terminating, create).await;
        let Some(id) = created.transpose()? else { return Ok(None) };
        let sandbox = if context.own(&id, &uid) {
            self.wait_for_sandbox_exit(&id).await
        } else {
            self.inspect_sandbox(&id).await
        };
        let sandbox = sandbox.with_context(|| format!("sandbox {id} is gone"))?;
        self.write_hosts(&sandbox).context("failed to write hosts file")?;
        self.set_network(&sandbox).await;
        if self.has_own_network() {
            context.network.guard(&uid).await?;
        }
        Ok(Some(sandbox))
    }

    /// Creates the pod's cgroup and its sandbox, and returns the id of the sandbox.
    pub(crate) async fn create_sandbox(&self, attempt: u32, handler: &str) -> Result<String> {
        let context = &self.context;
        let uid = self.uid();
        let limits = resources::pod_limits(&self.pod);
        self.change_cgroup(move |cgroups, pod| {
            time_cgroup("create", || cgroups.create(pod, &limits))
        })
        .await
        .with_context(|| format!("failed to create cgroup of pod {uid}"))?;
        self.limit_pids()
            .await
            .with_context(|| format!("failed to set the PID limit of pod {uid}"))?;
        let config = self.sandbox_config(attempt)?;
        fs::create_dir_all(&config.log_directory)
            .with_context(|| format!("failed to create {}", config.log_directory))?;
        let _access = self.grant_access()?;
        let create = context.runtime.run_sandbox(&config, handler);
        context.addresses.allocate(&self.pod, create).await.map_err(|error| anyhow!(error.message))
    }

    fn sandbox_config(&self, attempt: u32) -> Result<PodSandboxConfig> {
        let resolv = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        let mut config = sandbox_config(&self.pod, attempt, &self.context.config, &resolv)?;
        self.map_sandbox(&mut config)?;
        Ok(config)
    }

    /// Runs on a blocking thread, because the change may wait for systemd.
    async fn change_cgroup(
        &self,
        change: impl FnOnce(&Cgroups, &str) -> std::io::Result<()> + Send + 'static,
    ) -> std::io::Result<()> {
        let context = self.context.clone();
        let cgroup = self.context.config.cgroup_of(&self.uid());
        tokio::task::spawn_blocking(move || change(&context.cgroups, &cgroup)).await?
    }

    async fn limit(&self, limits: PodLimits) -> Result<()> {
        let set = self
            .change_cgroup(move |cgroups, pod| {
                time_cgroup("update", || cgroups.limit(pod, &limits))
            })
            .await;
        set.with_context(|| format!("failed to set cgroup limits of pod {}", self.uid()))
    }

    pub(crate) async fn share(&self) -> Result<()> {
        let shares = resources::pod_limits(&self.pod).shares;
        let set = self.change_cgroup(move |cgroups, pod| cgroups.share(pod, shares)).await;
        set.with_context(|| format!("failed to set CPU shares of pod {}", self.uid()))
    }

    /// Failing to set the default PID limit does not prevent the pod from running.
    async fn limit_pids(&self) -> std::io::Result<()> {
        let limit =
            |max_pids| self.change_cgroup(move |cgroups, pod| cgroups.limit_pids(pod, max_pids));
        match (self.context.config.pod_max_pids, max_tasks()) {
            (Some(configured @ 1..), _) => limit(configured).await,
            (None, Some(all)) => limit(all / 2).await.or(Ok(())),
            _ => Ok(()),
        }
    }

    async fn stop_sandbox(self, id: String) -> Outcome {
        self.clear_network(&id).await;
        let result = self.context.runtime.stop_sandbox(&id).await.map_err(anyhow::Error::from);
        if let Err(error) = &result {
            // Also logged, because the pod and its namespace may be gone, and events with them.
            tracing::warn!(
                error = format!("{error:#}"),
                uid = self.uid(),
                "failed to stop pod sandbox"
            );
            let message = format!("Failed to stop pod sandbox: {error:#}");
            self.warn("FailedKillPod", message);
        }
        repair_if_failed(&id, &result).await;
        Outcome::SandboxStopped { id, result }
    }

    // --- containers ---

    async fn start(
        self,
        container: String,
        attempt: u32,
        image: String,
        target: Option<String>,
    ) -> Outcome {
        let Some((spec, _)) = find_any(&self.pod, &container) else { return Outcome::Nothing };
        let Some(result) = self.try_start(&spec, attempt, &image, target).await.transpose() else {
            return Outcome::Nothing;
        };
        Outcome::Started { container, result }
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

    fn start_failed(
        &self,
        spec: &Container,
        reason: &'static str,
        message: String,
    ) -> StartFailure {
        self.container_event(spec, EventType::Warning, "Failed", &format!("Error: {message}"));
        StartFailure { reason, message, container: None }
    }

    /// Returns None if the pod began to terminate while the start was queued.
    async fn try_start(
        &self,
        spec: &Container,
        attempt: u32,
        image: &str,
        target: Option<String>,
    ) -> Result<Option<cri::Container>, StartFailure> {
        let context = &self.context;
        let fail =
            |reason, error: anyhow::Error| self.start_failed(spec, reason, format!("{error:#}"));
        let Some(sandbox) = &self.sandbox else {
            return Err(fail("CreateContainerError", anyhow!("the pod has no sandbox")));
        };
        self.serve_dns(sandbox).await.map_err(|error| fail("CreateContainerError", error))?;
        let dir = context.config.pod_dir(&self.uid());
        let uid = self.uid();
        let volumes = mounted::images(&self.pod, spec);
        let images = volumes::image::mount(context.runtime.as_ref(), &dir, &uid, &volumes).await;
        let images = images.map_err(|error| fail("CreateContainerError", error))?;
        self.prepare_restart(spec).await;
        let config = self.config(spec, attempt, image, &sandbox.handler, &images).await;
        let mut config = config.map_err(|error| fail("CreateContainerConfigError", error))?;
        let security = config.linux.as_mut().and_then(|linux| linux.security_context.as_mut());
        if let Some((security, target)) = security.zip(target) {
            join_pid_namespace(security, target);
        }
        let sandbox_config = self
            .sandbox_config(sandbox.attempt)
            .map_err(|error| fail("CreateContainerConfigError", error))?;
        let launch = self.create_and_start(spec, attempt, &sandbox.id, &config, &sandbox_config);
        let started = context.starts.containers.run(&self.terminating, launch).await;
        let Some(id) = started.transpose()? else { return Ok(None) };
        if let Err(error) = self.share().await {
            tracing::warn!(error = format!("{error:#}"), "failed to update the cgroup of the pod");
        }
        // The grace period of a terminating pod applies however long the hook would take.
        self.terminating.run_until_cancelled(self.post_start(spec, &id)).await;
        let found = self.inspect(&id, spec).await;
        let mut container =
            found.ok_or_else(|| fail("RunContainerError", anyhow!("container {id} is gone")))?;
        container.sandbox.clone_from(&sandbox.id);
        Ok(Some(container))
    }

    /// Creates and starts a container in a sandbox, and returns its id.
    async fn create_and_start(
        &self,
        spec: &Container,
        attempt: u32,
        sandbox: &str,
        config: &ContainerConfig,
        sandbox_config: &PodSandboxConfig,
    ) -> Result<String, StartFailure> {
        let context = &self.context;
        let event = |reason, message: String| {
            self.container_event(spec, EventType::Normal, reason, &message);
        };
        if let Err(error) = self.limit(resources::pod_limits(&self.pod)).await {
            tracing::warn!(error = format!("{error:#}"), "failed to update the cgroup of the pod");
        }
        let access = self.grant_access();
        let _access = access
            .map_err(|why| self.start_failed(spec, "CreateContainerError", format!("{why:#}")))?;
        let id = match context.runtime.create_container(sandbox, config, sandbox_config).await {
            Err(error) if error.is_unanswered() => {
                self.find_created(&spec.name, attempt).await.ok_or(error)
            }
            result => result,
        };
        let id = id.map_err(|e| self.start_failed(spec, "CreateContainerError", e.message))?;
        context.own(&id, &self.uid());
        event("Created", format!("Container created: {}", spec.name));
        if let Err(why) = self.carry_over(spec, &id).await {
            // The next attempt needs the name.
            retry_until_response(|| context.runtime.remove_container(&id)).await;
            return Err(self.start_failed(spec, "CreateContainerError", format!("{why:#}")));
        }
        crate::logs::tails::hold(context, self.uid(), &id, self.log_of(&spec.name, attempt)).await;
        if let Err(error) = self.start_created(&id, spec).await {
            let mut failure = self.start_failed(spec, "RunContainerError", error.message);
            failure.container = self.inspect(&id, spec).await.map(|mut container| {
                container.sandbox = sandbox.to_owned();
                if container.message.is_empty() {
                    container.message.clone_from(&failure.message);
                }
                container
            });
            return Err(failure);
        }
        crate::logs::var_log::link(&context.config, &id, &self.log_of(&spec.name, attempt));
        event("Started", format!("Container started: {}", spec.name));
        Ok(id)
    }

    /// Starts a created container. If the runtime does not respond, the container may be running anyway.
    async fn start_created(&self, id: &str, spec: &Container) -> cri::Result<()> {
        // The OCI runtime replaces the flags of the node's mount with the options of the container's mount.
        let amendments = cri::Amendments {
            noexec: mounted::image_paths(&self.pod, spec),
            rlimits: self.rlimits(spec),
        };
        if amendments != cri::Amendments::default() {
            self.context.runtime.amend_container(id, &amendments).await?;
        }
        let mut delays = PollDelays::default();
        loop {
            let started = self.context.runtime.start_container(id).await;
            let Err(error) = started else { return Ok(()) };
            if !error.is_unanswered() {
                return Err(error);
            }
            match self.inspect(id, spec).await.map(|container| container.state) {
                Some(ContainerState::Created) => delays.next().await,
                Some(ContainerState::Running) => return Ok(()),
                _ => return Err(error),
            }
        }
    }

    async fn config(
        &self,
        spec: &Container,
        attempt: u32,
        image: &str,
        handler: &str,
        images: &BTreeMap<String, String>,
    ) -> Result<ContainerConfig> {
        let context = &self.context;
        let list = self.list_of(&spec.name);
        let demands = demands::of_container(&self.pod, list, spec);
        let capabilities = demands::verify(&demands, context.runtime.as_ref(), handler).await?;
        // Other containers were reported when the sandbox was created.
        if list == "ephemeralContainers" {
            for message in demands::without_effect(&demands, &capabilities) {
                self.warn("FieldWithoutEffect", message);
            }
        }
        let place = self.place();
        let services = context.objects.services().await;
        let dir = context.config.pod_dir(&self.uid());
        let env = environment(&self.pod, spec, &place, &dir, &services, &context.objects).await?;
        let recursive = capabilities.runtime.recursive_read_only;
        for volume in views::volumes_with_sub_path(&self.pod, spec) {
            volumes::nfs::check(&volumes::source_path(&dir, volume)).await?;
        }
        if attempt == 0 {
            volumes::populate::run(context, &self.pod, spec, image, &env).await?;
        }
        let mut mounts = views::mounts(&self.pod, spec, attempt, &dir, &env)?;
        for mount in &mut mounts {
            mount.recursive_read_only &= recursive;
        }
        let seccomp_root = context.config.data_dir.join("seccomp");
        let mut config = container_config(ConfigInputs {
            pod: &self.pod,
            container: spec,
            attempt,
            image,
            env,
            mounts,
            devices: views::devices(&self.pod, spec, &dir)?,
            mounted: mounted::mount_statuses(spec, images, recursive),
            node_memory: place.node_memory,
            seccomp: Seccomp { root: &seccomp_root, by_default: context.config.seccomp_default },
        });
        self.apply_options(spec, image, &mut config).await?;
        if self.round > 0 {
            config.annotations.insert(labels::ROUND.into(), self.round.to_string());
        }
        let runtime = context.runtime.as_ref();
        context.devices.configure_container(&self.uid(), &spec.name, runtime, &mut config).await?;
        context.dra.configure_container(&self.pod, spec, runtime, &mut config).await?;
        self.map_container(spec, &mut config)?;
        Ok(config)
    }

    /// The field of the pod's spec that lists a container.
    fn list_of(&self, name: &str) -> &'static str {
        match find_any(&self.pod, name) {
            Some((_, Role::Ephemeral)) => "ephemeralContainers",
            Some((_, Role::Init | Role::Sidecar)) => "initContainers",
            _ => "containers",
        }
    }

    /// The pod's cgroup limits must cover its containers' limits at every step.
    async fn resize(self, containers: Vec<(String, String)>, before: PodLimits) -> Outcome {
        let after = resources::pod_limits(&self.pod);
        let mut done = Vec::new();
        let steps = async {
            self.memory_allows(&containers).await?;
            self.limit(before.or(after)).await?;
            for (name, id) in containers {
                let Some((spec, _)) = find_any(&self.pod, &name) else { continue };
                let amounts =
                    resources::linux_resources(&self.pod, &spec, self.context.place.node_memory);
                let updated = self.context.runtime.update_container(&id, &amounts).await;
                updated.map_err(|error| anyhow!(error.message))?;
                done.push((id, spec.resources.clone().unwrap_or_default()));
            }
            self.limit(after).await?;
            self.share().await
        };
        let result = steps.await;
        Outcome::Resized { done, result }
    }

    /// Checks that each container, given by name and ID, uses no more memory than its new limit.
    async fn memory_allows(&self, containers: &[(String, String)]) -> Result<()> {
        let stats = self.context.runtime.stats().await.map_err(|error| anyhow!(error.message))?;
        for (name, id) in containers {
            let used = stats.iter().find(|stats| stats.container == *id);
            if let Some((used, limit)) = used.zip(resources::limits(&self.spec_of(name)).memory) {
                resize::fits_memory(&format!("container {name:?}"), used.working_set_bytes, limit)?;
            }
        }
        Ok(())
    }

    /// A failed hook stops the container; its restart follows the pod's policy.
    async fn post_start(&self, spec: &Container, id: &str) {
        let Some(hook) = lifecycle::post_start(spec) else { return };
        let place = self.place();
        let ip = place.pod_ips.first().cloned().unwrap_or_default();
        let prober = &self.context.prober;
        let ran =
            lifecycle::run(prober, hook, spec, id, &ip, lifecycle::DEFAULT_HOOK_TIMEOUT).await;
        if let Err(error) = ran {
            let message = format!("PostStartHook failed: {error:#}");
            self.container_event(spec, EventType::Warning, "FailedPostStartHook", &message);
            let message = format!("FailedPostStartHook: Container {}", spec.name);
            self.container_event(spec, EventType::Normal, "Killing", &message);
            self.stop_until_exited(id, spec, after(Timestamp::now(), GRACE_AFTER_HOOK_SECONDS))
                .await;
        }
    }

    async fn stop(
        self,
        name: &str,
        id: &str,
        deadline: Timestamp,
        hook: bool,
        message: &str,
    ) -> Outcome {
        let spec = self.spec_of(name);
        let has_time = hook && !left(deadline).is_zero();
        if hook {
            self.container_event(&spec, EventType::Normal, "Killing", message);
        }
        let limit = left(deadline);
        let pre_stop = async {
            let handler = lifecycle::pre_stop(&spec).filter(|_| has_time)?;
            let ip = self.place().pod_ips.first().cloned().unwrap_or_default();
            let ran = lifecycle::run(&self.context.prober, handler, &spec, id, &ip, limit).await;
            if let Err(error) = ran {
                let message = format!("PreStopHook failed: {error:#}");
                self.container_event(&spec, EventType::Warning, "FailedPreStopHook", &message);
            }
            Some(after(Timestamp::now(), GRACE_AFTER_HOOK_SECONDS))
        };
        // The container keeps at least half of its grace period.
        let leave =
            tokio::time::timeout(MAX_STOP_DELAY.min(limit / 2), self.leave_services(id, name));
        let (earliest_kill, _) = tokio::join!(pre_stop, leave);
        let deadline = earliest_kill.map_or(deadline, |earliest| earliest.max(deadline));
        let found = self.stop_until_exited(id, &spec, deadline).await;
        Outcome::Inspected { id: id.to_owned(), found }
    }

    /// Waits until a terminating pod gets no new connections. Sidecars stop after the main containers, which have waited.
    async fn leave_services(&self, id: &str, container: &str) {
        let mut conditions =
            self.known.iter().flat_map(|status| status.conditions.iter().flatten());
        let is_ready = conditions.any(|c| c.type_ == "Ready" && c.status == "True");
        let is_main = find_any(&self.pod, container).is_some_and(|(_, role)| role == Role::Main);
        if is_ready && is_main && self.terminating.is_cancelled() {
            let namespace = self.pod.namespace().unwrap_or_default();
            if self.context.network.leave_services(&namespace, &self.uid()).await {
                let is_isolated =
                    self.pod.spec.as_ref().is_some_and(|spec| spec.host_network != Some(true));
                let pid = self.context.runtime.container_pid(id).await.ok();
                inflow::until_quiet(pid.filter(|_| is_isolated)).await;
            }
        }
    }

    /// Stops a container, retrying until the runtime reports it exited. Returns `None` if it is gone.
    async fn stop_until_exited(
        &self,
        id: &str,
        spec: &Container,
        deadline: Timestamp,
    ) -> Option<cri::Container> {
        let mut delays = PollDelays::default();
        let signal = lifecycle::stop_signal(spec).and_then(Result::ok);
        loop {
            let grace = i64::try_from(left(deadline).as_secs_f64().ceil() as u64).unwrap_or(0);
            if let Err(error) = self.context.runtime.stop_container(id, signal, grace).await {
                tracing::warn!(%error, container = spec.name, "failed to stop container");
            }
            match self.inspect(id, spec).await {
                Some(found) if found.state != ContainerState::Exited => delays.next().await,
                found => return found,
            }
        }
    }

    /// A container's spec, or one with only the name if the pod no longer lists the container.
    pub fn spec_of(&self, name: &str) -> Container {
        let known = find_any(&self.pod, name).map(|(spec, _)| spec.into_owned());
        known.unwrap_or_else(|| Container { name: name.to_owned(), ..Container::default() })
    }

    async fn remove(self, id: String, container: &str, attempt: u32) -> Outcome {
        let returned = self.hand_back(container, &id, attempt).await;
        if let Err(error) = &returned {
            self.warn(
                "FailedKeepFiles",
                format!("Failed to keep the files of {container}: {error}"),
            );
            delay_if_failed(&returned).await;
            return Outcome::Nothing;
        }
        let removed = self.context.runtime.remove_container(&id).await;
        if let Err(error) = &removed {
            tracing::warn!(%error, "failed to remove container");
            stray_task::delete(&self.context.config.container_runtime_endpoint, &error.to_string())
                .await;
            delay_if_failed(&removed).await;
            return Outcome::Nothing;
        }
        let log = self.log_of(container, attempt);
        let message =
            start::message_file(&self.context.config.pod_dir(&self.uid()), container, attempt);
        for file in crate::logs::log_files::files(&log).into_iter().chain([message]) {
            match fs::remove_file(&file) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    tracing::warn!(%error, file = %file.display(), "failed to remove file");
                }
                _ => {}
            }
        }
        Outcome::Removed(id)
    }

    pub fn log_of(&self, container: &str, attempt: u32) -> PathBuf {
        let namespace = self.pod.namespace().unwrap_or_default();
        let name = self.pod.name_any();
        let logs = self.context.config.log_dir(&namespace, &name, &self.uid());
        logs.join(log_path(container, attempt))
    }

    // --- API updates and cleanup ---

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
        clean(self.context.clone(), self.uid(), Some((namespace, name))).await
    }
}

/// A failed action is planned again as soon as its outcome is known, so delay the outcome.
async fn delay_if_failed<E>(result: &Result<(), E>) {
    if result.is_err() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// After a failure, removes corrupt CNI results, which would fail every further attempt to stop the sandbox, and delays
/// the retry.
async fn repair_if_failed(sandbox: &str, result: &Result<()>) {
    if result.is_err()
        && let Err(error) = cni_results::remove_corrupt(Path::new(cni_results::DIR), sandbox)
    {
        tracing::warn!(%error, sandbox, "failed to remove a corrupt cached CNI result");
    }
    delay_if_failed(result).await;
}

fn left(deadline: Timestamp) -> Duration {
    Duration::try_from(deadline.duration_since(Timestamp::now())).unwrap_or_default()
}
