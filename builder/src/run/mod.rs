//! `RUN`: executes a command in a CRI container whose root file system is the step's snapshot.
//!
//! The CRI creates containers only from images. Instead of registering an image for every step, the container is
//! created from the sandbox's image and pointed at the snapshot before it starts.

mod mounts;
mod output;
mod sandboxes;
mod secrets;
mod stubs;

pub use sandboxes::Sandboxes;
pub use secrets::Secrets;

use crate::build::Build;
use crate::digest;
use crate::node::Sandbox;
use crate::snapshot::Snapshot;
use crate::task::blocking;
use crate::tree::{Directory, Tree};
use crate::users::Accounts;
use anyhow::{Context as _, Result, bail, ensure};
use mounts::{Mounts, SECRET_VARIABLES};
use output::Lines;
use rkube_api::accounts::User;
use rkube_cri::config::{
    ContainerConfig, ContainerMetadata, ImageSpec, Int64Value, KeyValue, Mount, PodSandboxConfig,
};
use rkube_cri::{Container, ContainerState, Runtime};
use rkube_dockerfile::protocol::Event;
use rkube_dockerfile::{Network, Run};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use stubs::Stubs;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe;

/// The shell that sets secret variables.
const SHELL: &str = "/bin/sh";
/// The first and the longest delay between requests for the status of a container whose output has ended.
const STATUS_DELAY: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(250));
/// The exit code after SIGKILL.
const KILLED: i32 = 137;

impl Build {
    /// Executes a command, and reports its output as that of step `number`.
    pub async fn run(&self, run: &Run, snapshot: &Snapshot<'_>, number: u32) -> Result<()> {
        let mounts = self.mounts(&run.mounts).await?;
        let (user, stubs) = inspect(run, &mounts, snapshot).await?;
        self.node.check_command(run.network, user.uid)?;
        let permit = self.progress.until_cancelled(self.shared.steps.acquire()).await??;
        let sandbox = self.sandboxes.take(&self.node, run.network).await?;
        let config = container_config(run, user, &mounts, &sandbox);
        let earlier_kills = self.node.oom_kills(&sandbox);
        let exited = self.run_container(config, &sandbox, (snapshot, run.network), number).await;
        // The runtime can miss a kill that immediately precedes the exit.
        let has_new_kill = self.node.oom_kills(&sandbox) > earlier_kills;
        let has_reached_limit = self.node.has_reached_memory_limit(&sandbox);
        let memory_limit = sandbox.memory_limit;
        self.sandboxes.give_back(sandbox, run.network);
        drop((permit, mounts));
        match exited? {
            // A shell may succeed although one of its children was killed. Such a result must not be cached.
            Container { reason, .. } if has_new_kill || reason == "OOMKilled" => {
                return Err(out_of_memory(memory_limit));
            }
            // cgroup v1 does not count the kill in the sandbox either.
            Container { exit_code: KILLED, .. } if has_reached_limit => {
                return Err(out_of_memory(memory_limit));
            }
            Container { exit_code: 0, .. } => {}
            Container { exit_code, .. } => bail!("the command failed with exit code {exit_code}"),
        }
        let removed = match snapshot.upper() {
            _ if stubs.is_empty() => Ok(()),
            Some(upper) => blocking(move || Ok(stubs.remove(&upper.path)?)).await,
            None => self.modify(snapshot, move |root| Ok(stubs.remove(root)?)).await,
        };
        removed.context("failed to remove the mount points")
    }

    /// Runs a container until it exits. It is removed with its sandbox.
    async fn run_container(
        &self,
        mut config: ContainerConfig,
        sandbox: &Sandbox,
        (snapshot, network): (&Snapshot<'_>, Network),
        number: u32,
    ) -> Result<Container> {
        let runtime = &self.shared.runtime;
        let store = &self.shared.store;
        // As a FIFO, the log never reaches a disk, and a slow client slows the command down.
        let log = self.shared.workspace.temporary();
        nix::unistd::mkfifo(log.path(), nix::sys::stat::Mode::S_IRWXU)?;
        let output = pipe::OpenOptions::new().open_receiver(log.path())?;
        let (directory, name) =
            log.path().parent().zip(log.path().file_name()).context("invalid log path")?;
        let log_directory = directory.to_string_lossy().into_owned();
        config.log_path = name.to_string_lossy().into_owned();
        config.image = Some(ImageSpec {
            image: store.container(&sandbox.id).await?.image,
            ..ImageSpec::default()
        });
        let sandbox_config = PodSandboxConfig { log_directory, ..sandbox.config.clone() };
        let id = runtime.create_container(&sandbox.id, &config, &sandbox_config).await?;
        let mut record = store.container(&id).await?;
        record.snapshot_key.clone_from(&snapshot.key);
        if network == Network::None {
            record.spec.value = without_network(&record.spec.value)?;
        }
        store.update_container(record).await?;
        let started = runtime.start_container(&id).await;
        // A restarted containerd would open the FIFO again, and wait forever if it has no reader then.
        log.remove()?;
        started
            .map_err(|error| anyhow::anyhow!("failed to start the command: {}", error.message))?;
        let exited =
            self.progress.until_cancelled(self.follow(&id, output, number)).await.flatten();
        if exited.is_err() {
            runtime.stop_container(&id, None, 0).await?;
        }
        exited
    }

    /// Forwards the output of a container and waits for its exit.
    async fn follow(&self, id: &str, output: pipe::Receiver, step: u32) -> Result<Container> {
        let mut records = BufReader::new(output).split(b'\n');
        let mut lines = Lines::new(&self.secrets);
        while let Some(record) = records.next_segment().await? {
            if let Some(line) = lines.push(&record) {
                self.progress.send(Event::Output { step, line }).await;
            }
        }
        for line in lines.finish() {
            self.progress.send(Event::Output { step, line }).await;
        }
        // The output ends with the process. The CRI reports the exit once it has unmounted the snapshot.
        let mut delay = STATUS_DELAY.0;
        loop {
            let status = self.shared.runtime.container_status(id).await?;
            if status.state == ContainerState::Exited {
                return Ok(status);
            }
            tokio::time::sleep(delay).await;
            delay = (delay + delay / 4).min(STATUS_DELAY.1);
        }
    }
}

fn out_of_memory(limit: Option<u64>) -> anyhow::Error {
    let Some(limit) = limit else { return anyhow::anyhow!("the command ran out of memory") };
    anyhow::anyhow!(
        "the command ran out of memory: the node could spare {} MiB beside its pods; add memory or swap, or build on \
         another node",
        limit >> 20
    )
}

/// Reads what a container needs from its root file system.
async fn inspect(run: &Run, mounts: &Mounts, snapshot: &Snapshot<'_>) -> Result<(User, Stubs)> {
    let user = run.user.clone();
    let workdir = run.workdir.clone();
    let needs_shell = mounts.has_variables;
    let targets = Vec::from_iter(mounts.list.iter().map(|mount| mount.container_path.clone()));
    let mount = snapshot.mount(false).await?;
    blocking(move || {
        let root = Directory(mount.path().to_owned());
        let has_shell = !needs_shell || root.item(&root.resolve(Path::new(SHELL))?)?.is_some();
        ensure!(
            has_shell,
            "a secret can be a variable only in an image that has {SHELL}; mount it as a file"
        );
        let found = (Accounts::read(&root)?.user(&user)?, Stubs::find(&root, &targets, &workdir)?);
        mount.remove()?;
        Ok(found)
    })
    .await
}

fn container_config(run: &Run, user: User, mounts: &Mounts, sandbox: &Sandbox) -> ContainerConfig {
    let mut command = run.argv.clone();
    if mounts.has_variables {
        // containerd stores the variables of a container on the disk, so a shell sets the secret ones.
        let script = format!(". {SECRET_VARIABLES} && exec \"$@\"");
        command.splice(..0, [SHELL.to_owned(), "-c".to_owned(), script, SHELL.to_owned()]);
    }
    let variables = run.proxy_env.iter().chain(&run.env).cloned();
    let variables =
        BTreeMap::from_iter([("HOME".to_owned(), user.home)].into_iter().chain(variables));
    let mut linux = sandbox.container.clone();
    let security = linux.security_context.get_or_insert_default();
    security.run_as_user = Some(Int64Value { value: user.uid.into() });
    security.run_as_group = Some(Int64Value { value: user.gid.into() });
    security.supplemental_groups = user.groups.into_iter().map(i64::from).collect();
    let hosts = Mount {
        host_path: sandbox.hosts.to_string_lossy().into_owned(),
        container_path: "/etc/hosts".to_owned(),
        readonly: true,
        selinux_relabel: true,
        ..Mount::default()
    };
    ContainerConfig {
        metadata: Some(ContainerMetadata {
            name: format!("run-{}", digest::unique_name()),
            attempt: 0,
        }),
        command,
        working_dir: run.workdir.clone(),
        envs: variables.into_iter().map(|(key, value)| KeyValue { key, value }).collect(),
        mounts: [hosts].into_iter().chain(mounts.list.iter().cloned()).collect(),
        linux: Some(linux),
        ..ContainerConfig::default()
    }
}

/// Changes an OCI runtime specification so that the container gets a new network namespace.
fn without_network(spec: &[u8]) -> Result<Vec<u8>> {
    let mut spec: serde_json::Value = serde_json::from_slice(spec)?;
    let namespaces = spec.pointer_mut("/linux/namespaces").and_then(|list| list.as_array_mut());
    let namespaces = namespaces.context("the container's specification lists no namespaces")?;
    namespaces.retain(|namespace| namespace["type"] != "network");
    namespaces.push(serde_json::json!({"type": "network"}));
    Ok(serde_json::to_vec(&spec)?)
}
