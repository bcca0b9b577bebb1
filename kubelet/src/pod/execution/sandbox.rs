//! Creates, stops and removes a pod's sandbox.

use super::actions::{Job, Outcome, delay_if_failed};
use super::stray_task;
use crate::host::files::read_optional_text;
use crate::host::{cni_results, oci_runtime::RUNC_HANDLER};
use crate::metrics::time_cgroup;
use crate::pod::rules::demands;
use crate::pod::spec::resources;
use crate::pod::spec::sandbox::sandbox_config;
use crate::user_namespaces;
use anyhow::{Context as _, Result, anyhow};
use rkube_cri::Sandbox;
use rkube_cri::config::PodSandboxConfig;
use std::fs;
use std::path::Path;

impl Job {
    pub(super) async fn run_sandbox(self, attempt: u32) -> Outcome {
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
        let connect = async {
            self.set_network(&sandbox).await;
            if self.has_own_network() {
                context.network.guard(&uid).await?;
            }
            anyhow::Ok(())
        };
        // Each start of a container tries the DNS server again, and reports a failure.
        let (connected, _) = tokio::join!(connect, self.serve_dns(&sandbox));
        connected?;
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

    pub(super) fn sandbox_config(&self, attempt: u32) -> Result<PodSandboxConfig> {
        let resolv = read_optional_text("/etc/resolv.conf")?;
        let mut config = sandbox_config(&self.pod, attempt, &self.context.config, &resolv)?;
        self.map_sandbox(&mut config)?;
        Ok(config)
    }

    pub(super) async fn stop_sandbox(self, id: String) -> Outcome {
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

    pub(super) async fn remove_sandbox(self, id: String) -> Outcome {
        let result = self.context.runtime.remove_sandbox(&id).await;
        let result = result.map_err(anyhow::Error::from);
        if let Err(error) = &result {
            stray_task::delete(&self.context.config.container_runtime_endpoint, &error.to_string())
                .await;
        }
        repair_if_failed(&id, &result).await;
        Outcome::SandboxRemoved { id, result }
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
