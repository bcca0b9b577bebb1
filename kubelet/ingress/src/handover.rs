//! Keeps the proxy's ports open while the agent restarts.
//!
//! An agent that stops gives each listening socket to a `sleep` process, as its standard input. New connections then wait
//! in the socket's queue instead of being refused, and the next agent takes the socket from that process. If no agent
//! follows, the process exits and the port closes. This needs no service manager, but Linux 5.6 (`pidfd_getfd`).

use parking_lot::Mutex;
use rustix::process::{
    Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open, pidfd_send_signal,
};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, ErrorKind, Result};
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio_util::task::TaskTracker;

/// How long the requests in flight may take when the agent stops. New connections wait meanwhile.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a port stays open without an agent.
const HOLD_SECONDS: &str = "30";
const HOLDER: &str = "sleep";
/// In the agent's directory. It has a file for each held port, with the PID of its holder.
const DIRECTORY: &str = "held-ports-1";

/// The ports and the connections of the proxies that an agent runs one after another.
#[derive(Clone)]
pub struct Handover {
    dir: PathBuf,
    listeners: Arc<Mutex<BTreeMap<u16, Weak<TcpListener>>>>,
    pub(crate) connections: TaskTracker,
}

impl Handover {
    pub fn new(agent_dir: &Path) -> Self {
        Handover {
            dir: agent_dir.join(DIRECTORY),
            listeners: Arc::default(),
            connections: TaskTracker::new(),
        }
    }

    /// Records a port as open for as long as the result exists.
    pub(crate) fn register(&self, listener: &TcpListener) -> Result<Arc<TcpListener>> {
        let copy = Arc::new(listener.try_clone()?);
        self.listeners.lock().insert(listener.local_addr()?.port(), Arc::downgrade(&copy));
        Ok(copy)
    }

    fn open(&self) -> BTreeMap<u16, Arc<TcpListener>> {
        let listeners = self.listeners.lock();
        listeners.iter().filter_map(|(port, listener)| Some((*port, listener.upgrade()?))).collect()
    }

    pub fn open_ports(&self) -> Vec<u16> {
        self.open().into_keys().collect()
    }

    /// Keeps the open ports for the next agent. Call it before the proxy is dropped.
    pub fn hold(&self) {
        for (port, listener) in self.open() {
            if let Err(error) = self.start_holder(port, &listener) {
                tracing::warn!(%error, port, "failed to keep a port of the Ingress proxy open for the next start");
            }
        }
    }

    fn start_holder(&self, port: u16, listener: &TcpListener) -> Result<()> {
        std::fs::create_dir_all(&self.dir)?;
        let mut command = Command::new(HOLDER);
        command.arg(HOLD_SECONDS).stdin(OwnedFd::from(listener.try_clone()?));
        let holder =
            command.stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).spawn()?;
        let pid = holder.id().to_string();
        rkube_process::file::write(
            &self.dir.join(port.to_string()),
            pid.as_bytes(),
            rkube_process::file::PRIVATE,
        )
    }

    /// Waits until the connections of a dropped proxy have ended, or for [`STOP_TIMEOUT`].
    pub async fn drain(&self) {
        self.connections.close();
        if tokio::time::timeout(STOP_TIMEOUT, self.connections.wait()).await.is_err() {
            tracing::warn!(
                count = self.connections.len(),
                "closing Ingress connections that are still in use"
            );
        }
    }

    /// The socket that an earlier agent has left for a port, if it is still open.
    pub(crate) fn take(&self, port: u16) -> Option<TcpListener> {
        match self.take_from_holder(port) {
            Ok(listener) => Some(listener),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(%error, port, "failed to take over a port of the Ingress proxy");
                None
            }
        }
    }

    fn take_from_holder(&self, port: u16) -> Result<TcpListener> {
        let pid = self.take_holder(port)?;
        let copy_input = || {
            let holder = pidfd_open(pid, PidfdFlags::empty())?;
            let listener = TcpListener::from(pidfd_getfd(&holder, 0, PidfdGetfdFlags::empty())?);
            pidfd_send_signal(&holder, Signal::KILL)?;
            Ok(listener)
        };
        // Without the socket, the port must at least become free.
        copy_input().inspect_err(|_: &Error| _ = rustix::process::kill_process(pid, Signal::KILL))
    }

    /// Forgets the holder of a port, and returns it if it still runs. Another process may have its PID by now.
    fn take_holder(&self, port: u16) -> Result<Pid> {
        let file = self.dir.join(port.to_string());
        let pid = std::fs::read_to_string(&file)?;
        std::fs::remove_file(&file)?;
        let command_line = std::fs::read_to_string(format!("/proc/{pid}/cmdline"))?;
        let input = std::fs::read_link(format!("/proc/{pid}/fd/0"))?;
        let has_socket = input.to_string_lossy().starts_with("socket:");
        if command_line != format!("{HOLDER}\0{HOLD_SECONDS}\0") || !has_socket {
            return Err(ErrorKind::NotFound.into());
        }
        pid.parse().ok().and_then(Pid::from_raw).ok_or_else(|| ErrorKind::NotFound.into())
    }

    /// The ports that an earlier agent has left open, unless their time has run out.
    pub fn held_ports(&self) -> BTreeSet<u16> {
        let files = std::fs::read_dir(&self.dir).into_iter().flatten().flatten();
        files.filter_map(|file| file.file_name().to_str()?.parse().ok()).collect()
    }

    /// Closes the ports that an earlier agent has left open.
    pub fn release(&self) {
        for port in self.held_ports() {
            drop(self.take(port));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpStream;

    #[test]
    fn connection_between_two_agents_is_accepted_by_the_second() {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let first = Handover::new(dir.path());
        let registered = first.register(&listener).unwrap();
        first.hold();
        drop((listener, registered));
        assert!(first.open_ports().is_empty());

        let client = TcpStream::connect(address).unwrap();
        let second = Handover::new(dir.path());
        let holder = std::fs::read_to_string(second.dir.join(address.port().to_string())).unwrap();
        // A process that has only just started shows no arguments yet.
        while std::fs::read(format!("/proc/{holder}/cmdline")).unwrap().is_empty() {
            std::thread::yield_now();
        }
        let (_, peer) = second.take(address.port()).unwrap().accept().unwrap();
        assert_eq!(peer, client.local_addr().unwrap());
        assert!(second.take(address.port()).is_none());
    }
}
