//! A registry on the node network for locally built images.

use crate::names::Names;
use crate::process::{ParentDeathSignal, Process};
use anyhow::{Context, Result, bail};
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::path::Path;
use std::time::Duration;
use tokio::net::TcpStream;

/// The registry's host name on the nodes. It is not in DNS: each node's containerd has a mirror entry for it.
pub const HOST: &str = "registry.rkube.local";

/// A registry process and its address.
pub struct Registry {
    pub process: Process,
    address: String,
}

impl Registry {
    /// Starts the registry and pushes the images in `images`, which are OCI layouts in directories named `NAME_TAG`.
    pub async fn start(names: &Names, data_dir: &Path, images: &Path) -> Result<Self> {
        let gateway = names.gateway().primary();
        // skopeo does not accept an IPv6 address as a registry name.
        let filled_at = if gateway.is_ipv4() { gateway } else { Ipv4Addr::LOCALHOST.into() };
        let mut registry = Registry::serve(names, data_dir, filled_at).await?;
        registry.fill(images).await?;
        if filled_at == gateway {
            return Ok(registry);
        }
        registry.process.kill().await;
        Registry::serve(names, data_dir, gateway).await
    }

    async fn serve(names: &Names, data_dir: &Path, ip: IpAddr) -> Result<Self> {
        let address = free_address(ip)?;
        let dir = data_dir.join("registry");
        std::fs::create_dir_all(&dir)
            .with_context(|| format!("failed to create {}", dir.display()))?;
        let config = dir.join("config.yml");
        std::fs::write(&config, configuration(&dir, &address))?;
        let command = ["docker-registry", "serve", &config.display().to_string()].map(String::from);
        let log = names.log("registry");
        let process =
            Process::start("the registry", ParentDeathSignal::Kill, &command, &[], &log, false)?;
        let mut registry = Registry { process, address };
        registry.wait().await?;
        Ok(registry)
    }

    /// The `HOST=URL` mirror entry for a node's containerd.
    pub fn mirror(&self) -> String {
        format!("{HOST}=http://{}", self.address)
    }

    async fn wait(&mut self) -> Result<()> {
        while TcpStream::connect(&self.address).await.is_err() {
            if let Some(status) = self.process.ended() {
                bail!(
                    "the registry exited during startup ({status}):\n{}",
                    self.process.log_tail()
                );
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    async fn fill(&self, images: &Path) -> Result<()> {
        let entries = std::fs::read_dir(images)
            .with_context(|| format!("failed to read the image directory {}", images.display()))?;
        for entry in entries {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let Some((image, tag)) = name.rsplit_once('_') else { continue };
            let target = format!("docker://{}/{image}:{tag}", self.address);
            let output = tokio::process::Command::new("skopeo")
                .args(["--insecure-policy", "copy", "--quiet", "--dest-tls-verify=false"])
                .arg(format!("oci:{}:{tag}", path.display()))
                .arg(&target)
                .env("NO_PROXY", "*")
                .output()
                .await
                .context("failed to run skopeo")?;
            if !output.status.success() {
                let why = rkube_process::child::failure(&output);
                bail!("failed to copy {} to the registry: {why}", path.display());
            }
        }
        Ok(())
    }
}

/// Returns an address with port 5000, or with any free port if 5000 is in use.
fn free_address(ip: IpAddr) -> Result<String> {
    let listener = TcpListener::bind((ip, 5000)).or_else(|_| TcpListener::bind((ip, 0)))?;
    Ok(listener.local_addr()?.to_string())
}

fn configuration(dir: &Path, address: &str) -> String {
    format!(
        "version: 0.1\nlog:\n  level: warn\nstorage:\n  filesystem:\n    rootdirectory: {}\n\
         http:\n  addr: '{address}'\n",
        dir.join("data").display()
    )
}
