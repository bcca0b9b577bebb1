//! The steps of a [`Job`] that connect a sandbox to the node's network: its hosts file, host ports and DNS server.

use super::actions::Job;
use crate::host::files::read_optional_text;
use crate::pod::spec::sandbox::{embedded_dns, host_gateway_entries, host_ports, hosts_file};
use anyhow::{Context as _, Result, anyhow};
use rkube_cri::Sandbox;
use std::fs;
use std::io;
use std::net::IpAddr;

fn ips(sandbox: &Sandbox) -> Vec<IpAddr> {
    sandbox.ips.iter().filter_map(|ip| ip.parse().ok()).collect()
}

impl Job {
    pub(crate) fn write_hosts(&self, sandbox: &Sandbox) -> io::Result<()> {
        let config = &self.context.config;
        let dir = config.pod_dir(&self.uid());
        fs::create_dir_all(&dir)?;
        let node_hosts = read_optional_text("/etc/hosts")?;
        let text = hosts_file(&self.pod, &sandbox.ips, config, &node_hosts);
        let gateway = host_gateway_entries(&self.pod, &ips(sandbox), config);
        fs::write(dir.join("etc-hosts"), text + &gateway.map_err(io::Error::other)?)
    }

    pub(crate) fn has_own_network(&self) -> bool {
        self.pod.spec.as_ref().is_some_and(|spec| spec.host_network != Some(true))
    }

    /// Registers the pod's IPs with the node's network and maps its host ports.
    pub(crate) async fn set_network(&self, sandbox: &Sandbox) {
        if !self.has_own_network() {
            return;
        }
        self.remember_addresses(sandbox).await;
        let ports = host_ports(&self.pod);
        if let Err(error) = self.context.network.set(&self.pod, &ips(sandbox), ports).await {
            self.warn("FailedHostPort", format!("Failed to set host ports: {error:#}"));
        }
    }

    async fn remember_addresses(&self, sandbox: &Sandbox) {
        if let Err(error) = self.context.addresses.remember(&self.pod, ips(sandbox)).await {
            self.warn(
                "FailedKeepAddress",
                format!("Failed to record the pod's address: {error:#}"),
            );
        }
    }

    /// Another pod may have taken the host ports of kept containers while they were at rest.
    pub(crate) async fn check_host_ports(&self) -> Result<()> {
        let is_kept = !rkube_api::extensions::kept::controls(&self.pod.metadata).is_empty();
        let ports = if is_kept { host_ports(&self.pod) } else { Vec::new() };
        if self.context.network.taken_port(&ports).is_some() {
            // A failed attempt of this pod may have mapped them.
            self.context.network.clear(&self.uid()).await?;
        }
        match self.context.network.taken_port(&ports) {
            Some(port) => Err(anyhow!("host port {port} is already allocated to another pod")),
            None => Ok(()),
        }
    }

    /// Ensures that a pod with Docker networks has its DNS server. No container starts without it.
    pub(crate) async fn serve_dns(&self, sandbox: &Sandbox) -> Result<()> {
        let context = &self.context;
        let host = read_optional_text("/etc/resolv.conf")?;
        let Some(mut settings) = embedded_dns(&self.pod, &context.config, || host)? else {
            return Ok(());
        };
        let serve = async {
            let netns = context.runtime.sandbox_netns(&sandbox.id).await;
            settings.netns = netns.map_err(|error| anyhow!(error.message))?;
            settings.client.ips = ips(sandbox);
            context.network.serve_dns(&self.uid(), settings).await
        };
        serve.await.context("failed to start the pod's DNS server")
    }

    /// Restores the state that a restart of the agent loses.
    pub(crate) async fn restore_network(&self, sandbox: &Sandbox) {
        self.set_network(sandbox).await;
        if let Err(error) = self.serve_dns(sandbox).await {
            self.warn("FailedDNSServer", format!("{error:#}"));
        }
    }

    /// Disconnects the pod before the sandbox `id` is stopped, unless another sandbox has replaced that one.
    pub(crate) async fn clear_network(&self, id: &str) {
        if self.sandbox.as_ref().is_some_and(|current| current.id != id) {
            return;
        }
        if let Some(sandbox) = &self.sandbox {
            self.remember_addresses(sandbox).await;
            self.context.network.stop_dns(&self.uid());
        }
        if let Err(error) = self.context.network.clear(&self.uid()).await {
            tracing::warn!(
                error = format!("{error:#}"),
                uid = self.uid(),
                "failed to clear the pod's network rules"
            );
        }
    }
}
