//! The sandboxes in which builds run commands. A tenant uses that of its build pod.
//!
//! An administrator's belongs to a BestEffort pod that exists only on this node. While such a sandbox is in use,
//! the pod manager ignores it. After a crash it is an orphan, and is removed like any other.

use super::actions::Job;
use crate::context::Context;
use crate::eviction;
use crate::pod::clean;
use crate::pod::spec::resources::{linux_resources, pod_limits};
use crate::pod::spec::sandbox::sandbox_config;
use crate::pod::spec::security::{Seccomp, of_container};
use crate::tenants::BuildPod;
use crate::user_namespaces;
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use k8s_openapi::api::core::v1::{Container, HostAlias, Pod, PodSpec};
use kube::api::ObjectMeta;
use rkube_api::extensions::docker::HOST_GATEWAY;
use rkube_builder::Sandbox;
use rkube_builder::protocol::ExtraHost;
use rkube_cri::config::LinuxContainerConfig;
use std::net::IpAddr;
use std::sync::Arc;

/// The namespace whose Services resolve by their short names.
const NAMESPACE: &str = "default";
const NAME: &str = "rkube-build";

/// The pod that describes a sandbox, without its UID.
///
/// # Errors
/// An extra host is malformed.
pub fn template(hosts: &[ExtraHost]) -> Result<Pod> {
    let mut aliases = Vec::new();
    let mut gateways = Vec::new();
    for ExtraHost { name, address } in hosts {
        let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_graphic() && c != '#');
        match address.parse::<IpAddr>() {
            Ok(ip) if is_name => {
                aliases.push(HostAlias { ip: ip.to_string(), hostnames: Some(vec![name.clone()]) })
            }
            Err(_) if is_name && address == "host-gateway" => gateways.push(name.as_str()),
            _ => bail!("invalid extra host {name:?} with the address {address:?}"),
        }
    }
    let metadata = ObjectMeta {
        name: Some(NAME.to_owned()),
        namespace: Some(NAMESPACE.to_owned()),
        annotations: Some(
            [(HOST_GATEWAY.to_owned(), serde_json::json!(gateways).to_string())].into(),
        ),
        ..ObjectMeta::default()
    };
    let spec = PodSpec {
        containers: vec![Container::default()],
        host_aliases: Some(aliases),
        ..PodSpec::default()
    };
    Ok(Pod { metadata, spec: Some(spec), status: None })
}

/// Starts a sandbox for a [`template`].
pub async fn start(context: &Arc<Context>, mut pod: Pod, host_network: bool) -> Result<Sandbox> {
    let uid = context.builds.reserve_uid().await;
    pod.metadata.uid = Some(uid.clone());
    pod.spec.get_or_insert_default().host_network = Some(host_network);
    // The pod manager removes what a failed start leaves behind.
    let started = start_job(&job(context, Arc::new(pod))).await;
    started.inspect_err(|_| context.builds.release_uid(&uid))
}

/// The sandbox of a tenant's pod. The pod's worker ignores the containers of the build, and removes them with the pod.
pub async fn of_pod(context: &Arc<Context>, pod: &BuildPod) -> Result<Sandbox> {
    ensure!(!user_namespaces::is_requested(&pod.pod), "builds do not support hostUsers: false");
    let job = job(context, pod.pod.clone());
    describe(&job, pod.sandbox.clone(), &pod.container()).await
}

fn job(context: &Arc<Context>, pod: Arc<Pod>) -> Job {
    Job {
        context: context.clone(),
        pod,
        sandbox: None,
        round: 0,
        holders: Vec::new(),
        terminating: Default::default(),
        files: Arc::default(),
        known: None,
    }
}

async fn start_job(job: &Job) -> Result<Sandbox> {
    let context = &job.context;
    let create = job.create_sandbox(0, "");
    let id =
        context.starts.sandboxes.run(&job.terminating, create).await.context("cancelled")??;
    let status =
        context.runtime.sandbox_status(&id).await.map_err(|error| anyhow!(error.message))?;
    job.write_hosts(&status).context("failed to write hosts file")?;
    job.share().await?;
    describe(job, id, &Container::default()).await
}

/// Confines the running sandbox `id`, for commands that are like `container`.
async fn describe(job: &Job, id: String, container: &Container) -> Result<Sandbox> {
    let context = &job.context;
    let pod = &job.pod;
    let uid = job.uid();
    let memory_limit = eviction::builds::confine(context, &uid, pod_limits(pod)).await?;
    let seccomp = Seccomp { root: &context.config.data_dir.join("seccomp"), by_default: true };
    Ok(Sandbox {
        id,
        config: sandbox_config(pod, 0, &context.config, "")?,
        container: LinuxContainerConfig {
            resources: Some(linux_resources(pod, container, context.place.node_memory)),
            security_context: Some(of_container(pod, container, seccomp)),
        },
        hosts: context.config.pod_dir(&uid).join("etc-hosts"),
        memory_limit,
    })
}

/// Removes a sandbox with its containers, directories and cgroup.
pub async fn remove(context: &Arc<Context>, sandbox: Sandbox) {
    let uid = sandbox.config.metadata.unwrap_or_default().uid;
    let removed = async {
        context.runtime.stop_sandbox(&sandbox.id).await?;
        context.runtime.remove_sandbox(&sandbox.id).await?;
        clean(context.clone(), uid.clone(), Some((NAMESPACE.to_owned(), NAME.to_owned()))).await
    };
    if let Err(error) = removed.await {
        tracing::warn!(
            error = format!("{error:#}"),
            uid,
            "failed to remove the sandbox of a build, will retry"
        );
    }
    context.builds.release_uid(&uid);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extra_host_cannot_add_other_lines() {
        let host = |name: &str, address: &str| {
            template(&[ExtraHost { name: name.into(), address: address.into() }])
        };
        assert!(host("db_1", "fd00::1").is_ok() && host("node", "host-gateway").is_ok());
        for (name, address) in [("a\n192.0.2.1 b", "192.0.2.2"), ("", "192.0.2.2"), ("a", "b")] {
            assert!(host(name, address).is_err(), "{name:?}");
        }
    }
}
