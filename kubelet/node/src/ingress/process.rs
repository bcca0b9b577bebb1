//! Starts, adopts, replaces and stops the [proxy's process](rkube_ingress::process), and binds its ports.
//!
//! # Guarantees
//!
//! - A port stays open while the proxy is restarted or replaced, because the agent holds each listener too.
//! - A proxy of another build, or with other settings, serves until its successor does.
//! - Dropping the supervisor leaves the proxy running for the next agent.

use super::client::ProxyClient;
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rkube_ingress::control::{Greeting, Request, Update};
use rkube_ingress::{Counts, Settings, Socket, listen, machine_memory, take_held_ports};
use rkube_kubelet::host::files::remove_if_exists;
use rkube_kubelet::host::processes::{self, Process};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

/// The subcommand of `rkube` that runs the proxy.
pub const PROXY_COMMAND: &str = "ingress-proxy";
/// The flags with which this process logs, for the proxy.
pub static LOG_FLAGS: OnceLock<Vec<String>> = OnceLock::new();

const PROGRAM_NAME: &str = "rkube-proxy";
/// It works even after an upgrade has replaced the file.
const OWN_PROGRAM: &str = "/proc/self/exe";
/// The only variables that the proxy inherits. Others may have tokens or the keys of a bucket.
const INHERITED_VARIABLES: [&str; 2] = ["SSL_CERT_FILE", "SSL_CERT_DIR"];
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);

/// A proxy that the agent is attached to.
struct Attached {
    pid: i32,
    /// Ends when the proxy exits.
    connection: UnixStream,
    /// The sockets that it was last given.
    sockets: Option<Vec<Socket>>,
}

pub struct Supervisor {
    agent_dir: PathBuf,
    settings: Settings,
    pub client: ProxyClient,
    attached: Option<Attached>,
    /// By port.
    listeners: BTreeMap<u16, TcpListener>,
    /// The sockets that the listeners serve.
    sockets: Vec<Socket>,
    /// Whether earlier proxies may still accept connections.
    has_predecessors: bool,
}

/// The proxies of the node in `agent_dir`, including those that are finishing their requests.
fn proxies(agent_dir: &Path) -> io::Result<Vec<Process>> {
    let mut processes = processes::all()?;
    processes.retain(|process| {
        let dir = process.value_of(PROXY_COMMAND).map(Path::new);
        process.program() == PROGRAM_NAME && dir == Some(agent_dir)
    });
    Ok(processes)
}

/// Kills the proxies of the node in `agent_dir`, which closes their ports.
pub fn kill_proxies(agent_dir: &Path) -> Result<()> {
    drop(take_held_ports(agent_dir));
    let pids = Vec::from_iter(proxies(agent_dir)?.into_iter().map(|process| process.pid));
    ensure!(processes::kill_and_wait(&pids).is_empty(), "failed to kill the Ingress proxy");
    Ok(())
}

impl Supervisor {
    /// Takes over the ports of the proxy that an earlier agent has left, and the proxy too if it is the right one.
    pub async fn adopt(agent_dir: &Path, settings: Settings) -> Self {
        let mut supervisor = Self {
            agent_dir: agent_dir.to_owned(),
            settings,
            client: ProxyClient::new(agent_dir),
            attached: None,
            listeners: take_held_ports(agent_dir),
            sockets: Vec::new(),
            has_predecessors: may_have_proxy(agent_dir),
        };
        if supervisor.has_predecessors
            && let Err(error) = supervisor.adopt_running().await
        {
            tracing::warn!(error = format!("{error:#}"), "failed to adopt the Ingress proxy");
            supervisor.signal_others(Signal::SIGKILL);
        }
        supervisor
    }

    async fn adopt_running(&mut self) -> Result<()> {
        let running = proxies(&self.agent_dir)?;
        if running.is_empty() {
            return Ok(());
        }
        let attached = self.attach().await?;
        let arguments = self.arguments()?;
        let is_current =
            |process: &Process| process.pid == attached.pid && process.arguments[1..] == arguments;
        if running.iter().any(is_current) {
            self.attached = Some(attached);
        }
        Ok(())
    }

    async fn attach(&mut self) -> Result<Attached> {
        let client = self.client.clone();
        let exchange = move || client.exchange::<Greeting>(&Request::Attach, &[], ATTACH_TIMEOUT);
        let (greeting, listeners, connection) = tokio::task::spawn_blocking(exchange).await??;
        self.listeners.extend(greeting.ports.into_iter().zip(listeners));
        connection.set_nonblocking(true)?;
        let connection = UnixStream::from_std(connection)?;
        Ok(Attached { pid: greeting.pid, connection, sockets: None })
    }

    /// They identify the node, the settings and the build.
    fn arguments(&self) -> Result<Vec<String>> {
        let program = std::fs::metadata(OWN_PROGRAM)?;
        let build = format!("{}-{}.{}", program.len(), program.mtime(), program.mtime_nsec());
        let dir = self.agent_dir.display().to_string();
        let own = [PROXY_COMMAND.to_owned(), dir, build, serde_json::to_string(&self.settings)?];
        Ok(LOG_FLAGS.get().into_iter().flatten().cloned().chain(own).collect())
    }

    async fn start(&mut self) -> Result<Attached> {
        remove_if_exists(&self.client.socket)?;
        let control = UnixListener::bind(&self.client.socket)?;
        self.has_predecessors = true;
        let inherited = std::env::vars_os()
            .filter(|(name, _)| INHERITED_VARIABLES.iter().any(|inherited| name == inherited));
        let mut command = tokio::process::Command::new(OWN_PROGRAM);
        command.arg0(PROGRAM_NAME).args(self.arguments()?).env_clear().envs(inherited);
        command.current_dir("/").process_group(0);
        command.stdin(OwnedFd::from(control)).stdout(Stdio::null()).spawn()?;
        // It has a copy of the socket, which would hide an early exit.
        drop(command);
        self.attach().await
    }

    pub fn is_running(&self) -> bool {
        self.attached.is_some()
    }

    pub fn ports(&self) -> BTreeSet<u16> {
        self.listeners.keys().copied().collect()
    }

    pub fn is_open(&self, socket: Socket) -> bool {
        self.sockets.contains(&socket)
    }

    /// Binds the `wanted` sockets and releases all others. `may` returns an error for one that must not be opened. Returns
    /// those that stay closed, with the reason.
    pub fn bind(
        &mut self,
        wanted: Vec<Socket>,
        may: impl Fn(Socket) -> io::Result<()>,
    ) -> Vec<(Socket, io::Error)> {
        let mut previous = std::mem::take(&mut self.listeners);
        let mut errors = Vec::new();
        self.sockets.clear();
        for socket in wanted {
            let port = socket.port;
            match may(socket).and_then(|()| previous.remove(&port).map_or_else(|| listen(port), Ok))
            {
                Ok(listener) => {
                    self.listeners.insert(port, listener);
                    self.sockets.push(socket);
                }
                Err(error) => errors.push((socket, error)),
            }
        }
        errors
    }

    /// Starts the proxy if necessary, and gives it an update and the bound sockets. A new proxy needs a complete update.
    pub async fn apply(&mut self, update: Option<Update>) -> Result<()> {
        if self.attached.is_none() {
            self.attached = Some(self.start().await.context("failed to start its process")?);
        }
        let outcome = self.configure(update).await;
        match outcome {
            Ok(()) if std::mem::take(&mut self.has_predecessors) => {
                self.signal_others(Signal::SIGTERM);
            }
            Ok(()) => {}
            Err(_) => self.kill(),
        }
        outcome
    }

    async fn configure(&mut self, update: Option<Update>) -> Result<()> {
        if let Some(update) = update {
            self.client.call::<()>(Request::Update(Box::new(update)), Vec::new()).await?;
        }
        let attached = self.attached.as_mut().context("it does not run")?;
        if attached.sockets.as_ref() != Some(&self.sockets) {
            let listeners = self.sockets.iter().map(|at| self.listeners[&at.port].try_clone());
            let listeners = listeners.collect::<io::Result<_>>()?;
            self.client.call::<()>(Request::Listen(self.sockets.clone()), listeners).await?;
            attached.sockets = Some(self.sockets.clone());
        }
        Ok(())
    }

    /// Closes the ports, and lets every proxy finish its requests and exit.
    pub async fn stop(&mut self) {
        self.bind(Vec::new(), |_| Ok(()));
        if self.attached.is_some() && self.configure(None).await.is_err() {
            self.kill();
        }
        if self.attached.take().is_some() | std::mem::take(&mut self.has_predecessors) {
            self.signal_others(Signal::SIGTERM);
            if let Err(error) = remove_if_exists(&self.client.socket) {
                tracing::warn!(%error, "failed to remove the socket of the Ingress proxy");
            }
        }
    }

    /// Kills the attached proxy. Its ports stay open.
    fn kill(&mut self) {
        let attached = self.attached.take().map(|attached| attached.pid);
        self.signal(Signal::SIGKILL, |pid| Some(pid) == attached);
    }

    /// Signals every proxy of the node but the attached one.
    fn signal_others(&self, signal: Signal) {
        let attached = self.attached.as_ref().map(|attached| attached.pid);
        self.signal(signal, |pid| Some(pid) != attached);
    }

    /// A proxy reports its own PID, so only the list of processes shows that it is one.
    fn signal(&self, signal: Signal, selects: impl Fn(i32) -> bool) {
        match proxies(&self.agent_dir) {
            Ok(running) => {
                for process in running.iter().filter(|process| selects(process.pid)) {
                    // It may have exited meanwhile.
                    let _ = kill(Pid::from_raw(process.pid), signal);
                }
            }
            Err(error) => {
                tracing::warn!(%error, "failed to find the processes of the Ingress proxy")
            }
        }
    }

    /// Waits until the attached proxy has exited. It can be cancelled.
    pub async fn until_exit(&mut self) {
        let Some(attached) = &mut self.attached else { return std::future::pending().await };
        // The proxy sends nothing more, so the read returns only at the end.
        let _ = attached.connection.read(&mut [0]).await;
        tracing::error!("the Ingress proxy has exited; restarting it");
        self.kill();
    }

    /// The counters of the attached proxy. One that does not respond, or has more than half of the machine's memory, is killed.
    pub async fn check(&mut self) -> Option<Vec<Counts>> {
        let pid = self.attached.as_ref()?.pid;
        let examine = async {
            let is_too_large = resident_bytes(pid).zip(machine_memory().ok());
            let is_too_large = is_too_large.is_some_and(|(resident, total)| resident > total / 2);
            ensure!(!is_too_large, "it uses more than half of the machine's memory");
            self.client.counts().await.context("it does not respond")
        };
        let counts = examine.await.inspect_err(|error| {
            tracing::error!(
                error = format!("{error:#}"),
                "the Ingress proxy has failed; restarting it"
            );
        });
        if counts.is_err() {
            self.kill();
        }
        counts.ok()
    }
}

/// Whether a proxy may be running. Without one, the node need not list its processes.
fn may_have_proxy(agent_dir: &Path) -> bool {
    ProxyClient::new(agent_dir).socket.try_exists().unwrap_or(true)
}

/// `None` if it cannot be read, which kills nothing.
fn resident_bytes(pid: i32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    Some(value.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
}
