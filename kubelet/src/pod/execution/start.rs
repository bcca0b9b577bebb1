//! Configures, creates and starts a container, and runs its postStart hook.

use super::actions::{Job, Outcome, StartFailure};
use super::runtime_queries::retry_until_response;
use super::stop::GRACE_AFTER_HOOK_SECONDS;
use super::{lifecycle, views};
use crate::pod::rules::demands;
use crate::pod::spec::containers::{Role, find_any};
use crate::pod::spec::env::environment;
use crate::pod::spec::security::{Seccomp, join_pid_namespace};
use crate::pod::spec::start::{ConfigInputs, container_config};
use crate::pod::spec::{labels, mounted, resources};
use crate::pod::state::after;
use crate::pod::volumes;
use crate::poll_delays::PollDelays;
use crate::streams::attached::{self, Created};
use anyhow::{Result, anyhow};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Container;
use rkube_api::extensions::attached_run::AttachedRun;
use rkube_api::extensions::docker;
use rkube_cri::config::{ContainerConfig, PodSandboxConfig};
use rkube_cri::{self as cri, ContainerState};
use rkube_runtime::EventType;
use std::collections::BTreeMap;

impl Job {
    pub(super) async fn start(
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
        let volumes = context.images.volume_names(&self.pod, spec).await;
        let volumes = volumes.map_err(|error| fail("CreateContainerError", error))?;
        let images = volumes::image::mount(context.runtime.as_ref(), &dir, &uid, &volumes).await;
        let images = images.map_err(|error| fail("CreateContainerError", error))?;
        if AttachedRun::of(&self.pod.metadata, &spec.name, attempt).is_some() {
            let key = (uid.clone(), spec.name.clone());
            let connected = context.attached_runs.await_client(&key, attempt);
            self.terminating.run_until_cancelled(connected).await;
        }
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
        let hook_failure = self.terminating.run_until_cancelled(self.post_start(spec, &id)).await;
        let found = self.inspect(&id, spec).await;
        let mut container =
            found.ok_or_else(|| fail("RunContainerError", anyhow!("container {id} is gone")))?;
        container.sandbox.clone_from(&sandbox.id);
        if let Some(message) = hook_failure.flatten() {
            container.message = message;
        }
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
        if let Err(error) = self.connect_and_start(&id, spec, attempt).await {
            let mut failure = self.start_failed(spec, "RunContainerError", format!("{error:#}"));
            failure.container = self.inspect(&id, spec).await.map(|mut container| {
                container.sandbox = sandbox.to_owned();
                if container.message.is_empty() {
                    container.message.clone_from(&failure.message);
                }
                Box::new(container)
            });
            return Err(failure);
        }
        if let Some(log) = self.kept_log(&spec.name, attempt) {
            crate::logs::var_log::link(&context.config, &id, &log);
        }
        event("Started", format!("Container started: {}", spec.name));
        Ok(id)
    }

    /// Starts a created container once its output has a reader besides the runtime.
    async fn connect_and_start(&self, id: &str, spec: &Container, attempt: u32) -> Result<()> {
        let context = &self.context;
        let pod_uid = self.uid();
        let log = self.kept_log(&spec.name, attempt);
        let start =
            async { self.start_created(id, spec).await.map_err(|error| anyhow!(error.message)) };
        let key = (pod_uid.clone(), spec.name.clone());
        let request = AttachedRun::of(&self.pod.metadata, &spec.name, attempt);
        let has_stdin = spec.stdin == Some(true);
        let has_terminal = spec.tty == Some(true);
        let reads_once = has_stdin && spec.stdin_once == Some(true) && !has_terminal;
        if request.is_some() || reads_once {
            let created = Created { key, attempt, id, has_stdin, has_terminal, log };
            return attached::start(context, request.as_ref(), created, start).await;
        }
        context.attached_runs.begin_detached(key, attempt);
        crate::logs::tails::hold(context, pod_uid, id, log).await;
        start.await
    }

    /// Starts a created container. If the runtime does not respond, the container may be running anyway.
    async fn start_created(&self, id: &str, spec: &Container) -> cri::Result<()> {
        // `apply_options` has rejected a malformed annotation.
        let options = docker::container_options(&self.pod.metadata, &spec.name).unwrap_or_default();
        let amendments = self.amendments(spec, &options);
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

    /// A failed hook stops the container; its restart follows the pod's policy. Returns the message about that.
    async fn post_start(&self, spec: &Container, id: &str) -> Option<String> {
        let hook = lifecycle::post_start(spec)?;
        let place = self.place();
        let ip = place.pod_ips.first().cloned().unwrap_or_default();
        let prober = &self.context.prober;
        let ran =
            lifecycle::run(prober, hook, spec, id, &ip, lifecycle::DEFAULT_HOOK_TIMEOUT).await;
        let failure = format!("PostStartHook failed: {:#}", ran.err()?);
        self.container_event(spec, EventType::Warning, "FailedPostStartHook", &failure);
        let message = format!("FailedPostStartHook: Container {}", spec.name);
        self.container_event(spec, EventType::Normal, "Killing", &message);
        self.stop_until_exited(id, spec, after(Timestamp::now(), GRACE_AFTER_HOOK_SECONDS)).await;
        Some(failure)
    }
}
