//! A node of `rkube up`: its namespaces, their init process, and the agent.

use crate::host::Host;
use crate::names::{NODE_PREFIX, Names};
use crate::process::{ParentDeathSignal, Process, StartRequest, own_program};
use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rkube_api::family::Dual;
use rkube_kubelet::host::oci_runtime::OciRuntime;
use rkube_node::Halt;
use rkube_transport::proxy::no_proxy_with;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};

/// The variable for an agent's `--allowed-unsafe-sysctls`.
const ALLOWED_SYSCTLS: &str = "RKUBE_ALLOWED_UNSAFE_SYSCTLS";

/// The settings that all agents share.
pub struct AgentSettings {
    pub server: String,
    pub token: String,
    pub mirrors: Vec<String>,
    pub oci_runtime: OciRuntime,
    /// The file that replaces the host's `resolv.conf`.
    pub resolv_conf: Option<PathBuf>,
}

pub struct Node {
    pub name: String,
    pub ip: Dual<IpAddr>,
    pub index: u8,
    names: Names,
    /// `unshare`, which waits for the node's init process and kills it if `unshare` itself dies.
    init: Option<Process>,
    /// The init process's PID in the host's namespace.
    init_pid: i32,
    agent: Option<Process>,
    start_request: StartRequest,
}

impl Node {
    pub fn new(names: &Names, index: u8) -> Self {
        Node {
            name: format!("{NODE_PREFIX}{index}"),
            ip: names.node_ip(index),
            index,
            names: names.clone(),
            init: None,
            init_pid: 0,
            agent: None,
            start_request: StartRequest::default(),
        }
    }

    /// Starts those processes of the node that are not running.
    pub async fn start(&mut self, host: &Host, settings: &AgentSettings) -> Result<&'static str> {
        let running =
            |process: &mut Option<Process>| process.as_mut().is_some_and(|p| p.ended().is_none());
        if running(&mut self.init) && running(&mut self.agent) {
            self.start_request.record();
            return Ok("is already running");
        }
        if !running(&mut self.init) {
            self.boot(host, settings)
                .await
                .with_context(|| format!("failed to start {}", self.name))?;
        }
        self.start_agent(settings)?;
        Ok("started")
    }

    /// Creates the namespaces and their init process. As after a reboot, the runtime state is empty.
    async fn boot(&mut self, host: &Host, settings: &AgentSettings) -> Result<()> {
        crate::leftovers::remove_cgroup(&self.names.cgroup(Some(&self.name))).await;
        let runtime_state = self.names.node_dir(&self.name).join("agent/containerd/run");
        if runtime_state.exists() {
            std::fs::remove_dir_all(&runtime_state)
                .with_context(|| format!("failed to remove {}", runtime_state.display()))?;
        }
        let own = own_program().display().to_string();
        let drivers = self.names.node_dir(&self.name).join("agent/kubelet");
        let drivers = drivers.display().to_string();
        let flags = "--mount --uts --ipc --net --pid --fork --kill-child --mount-proc --propagation private";
        let mut command = vec!["unshare".to_string()];
        command.extend(flags.split(' ').map(String::from));
        command.extend([own, "node-init".into(), "--hostname".into(), self.name.clone()]);
        command.extend(["--kubelet-dir".into(), drivers]);
        command
            .extend(settings.resolv_conf.iter().map(|f| format!("--resolv-conf={}", f.display())));
        let log = self.names.log(&self.name);
        let mut init =
            Process::start(&self.name, ParentDeathSignal::Kill, &command, &[], &log, true)?;
        let stdout = init.stdout().context("the node's init process has no stdout")?;
        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line).await?;
        if line.trim() != "ready" {
            bail!("the node's init process failed to start:\n{}", init.log_tail());
        }
        self.init_pid = init
            .id()
            .and_then(|pid| only_child(pid.as_raw()))
            .context("the node's init process exited")?;
        self.init = Some(init);
        self.unlink_netns();
        let link = self.names.netns(&self.name);
        std::os::unix::fs::symlink(format!("/proc/{}/ns/net", self.init_pid), &link)
            .with_context(|| format!("failed to create {}", link.display()))?;
        host.attach_node(self.index, self.init_pid).await
    }

    /// Removes the link to the node's network namespace, because another process may get the PID in it.
    fn unlink_netns(&self) {
        let _ = std::fs::remove_file(self.names.netns(&self.name));
    }

    fn start_agent(&mut self, settings: &AgentSettings) -> Result<()> {
        let own = own_program().display().to_string();
        let pid = self.init_pid.to_string();
        let mut command: Vec<String> =
            ["nsenter", "--target", &pid, "--mount", "--uts", "--ipc", "--net", "--pid"]
                .map(String::from)
                .into();
        let dir = self.names.node_dir(&self.name);
        command.extend([own, "agent".into()]);
        for (flag, value) in [
            ("--server", settings.server.clone()),
            ("--node-name", self.name.clone()),
            ("--node-ip", self.ip.to_string()),
            ("--host-gateway-ip", self.names.gateway().to_string()),
            ("--pod-network-clients", self.names.gateway().to_string()),
            ("--data-dir", dir.display().to_string()),
            ("--cgroup-root", self.names.cgroup(Some(&self.name))),
            ("--oci-runtime", settings.oci_runtime.to_string()),
        ] {
            command.push(format!("{flag}={value}"));
        }
        command.extend(settings.mirrors.iter().map(|m| format!("--registry-mirror={m}")));
        let what = format!("the agent of {}", self.name);
        // The agent dies with the node's init process.
        let log = self.names.log(&self.name);
        // The registry listens on the gateway's address.
        let no_proxy = no_proxy_with(&self.names.gateway().to_string());
        // As with Docker, the user of a local cluster may tune the network of their own containers.
        let sysctls = std::env::var(ALLOWED_SYSCTLS).unwrap_or_else(|_| "net.*".into());
        let variables = [
            ("RKUBE_TOKEN", settings.token.as_str()),
            ("NO_PROXY", &no_proxy),
            (ALLOWED_SYSCTLS, &sysctls),
        ];
        let agent =
            Process::start(&what, ParentDeathSignal::Nothing, &command, &variables, &log, false)?;
        self.agent = Some(agent);
        Ok(())
    }

    /// Gives the node's containers their stop signals and grace periods. If they are slow, `notify` receives their names.
    pub async fn halt(&mut self, notify: impl Fn(&str)) -> Result<()> {
        let halt = Halt::request(&self.names.node_dir(&self.name).join("agent"))?;
        let stop_containers = async {
            if !halt.has_containers().await? {
                return Ok(());
            }
            if let Some(nsenter) = &mut self.agent {
                stop_agent(nsenter, halt.agent_timeout().await?).await;
            }
            halt.stop_remaining().await
        };
        let halted = halt.with_notice(stop_containers, notify).await;
        halted.with_context(|| format!("failed to stop the containers of {} gracefully", self.name))
    }

    /// Stops the node's remaining processes, such as containerd, with SIGTERM.
    pub async fn power_off(&mut self) {
        if self.init_pid > 0 {
            let _ = kill(Pid::from_raw(self.init_pid), Signal::SIGTERM);
        }
        if let Some(init) = &mut self.init
            && tokio::time::timeout(Duration::from_secs(5), init.wait()).await.is_err()
        {
            tracing::warn!(node = self.name, "did not stop in time, killing it");
        }
        self.kill().await;
    }

    /// Kills the node immediately, like a power failure.
    pub async fn kill(&mut self) {
        self.start_request = StartRequest::default();
        self.unlink_netns();
        // Killing `unshare` kills the init process, which kills all other processes of the node.
        if let Some(mut init) = self.init.take() {
            init.kill().await;
        }
        self.init_pid = 0;
        if let Some(mut agent) = self.agent.take() {
            agent.stop(Duration::from_secs(2)).await;
        }
        crate::leftovers::remove_cgroup(&self.names.cgroup(Some(&self.name))).await;
    }

    /// Whether a start was requested shortly before the exit. Clears the request.
    pub fn take_start_request(&mut self) -> bool {
        self.start_request.take()
    }

    /// Returns a message if a process has exited since the last call.
    pub fn exit_message(&mut self) -> Option<String> {
        let name = &self.name;
        if let Some(status) = self.init.as_mut().and_then(Process::ended) {
            self.init = None;
            self.agent = None;
            self.init_pid = 0;
            self.unlink_netns();
            let start = self.names.command(&format!("node start {name}"));
            return Some(format!("{name} died ({status}); `{start}` starts it"));
        }
        let agent = self.agent.as_mut()?;
        let status = agent.ended()?;
        let log_tail = if status.success() { String::new() } else { agent.log_tail() };
        self.agent = None;
        let start = self.names.command(&format!("node start {name}"));
        let advice = format!("its containers keep running; `{start}` starts it again");
        Some(format!("the agent of {name} exited ({status}); {advice}\n{log_tail}"))
    }
}

/// Sends SIGTERM to the agent, and SIGKILL after `timeout`. `nsenter` forwards no signal, and exits with its child.
async fn stop_agent(nsenter: &mut Process, timeout: Duration) {
    let Some(agent) = nsenter.id().and_then(|pid| only_child(pid.as_raw())) else { return };
    let _ = kill(Pid::from_raw(agent), Signal::SIGTERM);
    if tokio::time::timeout(timeout, nsenter.wait()).await.is_err() {
        let _ = kill(Pid::from_raw(agent), Signal::SIGKILL);
    }
}

/// Returns the PID of a process's only child.
fn only_child(pid: i32) -> Option<i32> {
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
    children.split_whitespace().next()?.parse().ok()
}
