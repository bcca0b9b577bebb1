//! Takes over the ports from an agent of version 0.3, so that a rolling upgrade refuses no connection.
//!
//! Such an agent gives each listening socket to a `sleep` process when it stops, as its standard input.

use rustix::process::{
    Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open, pidfd_send_signal,
};
use std::collections::BTreeMap;
use std::io::{Error, ErrorKind, Result};
use std::net::TcpListener;
use std::path::Path;

const HOLDER_COMMAND_LINE: &str = "sleep\x0030\0";
/// In the agent's directory. It has a file for each held port, with the PID of its holder.
const DIRECTORY: &str = "held-ports-1";

/// The listeners that are still held, by port. Their holders are killed.
pub fn take_held_ports(agent_dir: &Path) -> BTreeMap<u16, TcpListener> {
    let files = std::fs::read_dir(agent_dir.join(DIRECTORY)).into_iter().flatten().flatten();
    let held = files.filter_map(|file| {
        let port: u16 = file.file_name().to_str()?.parse().ok()?;
        match take(&file.path()) {
            Ok(listener) => Some((port, listener)),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(%error, port, "failed to take over a port of the Ingress proxy");
                None
            }
        }
    });
    held.collect()
}

fn take(file: &Path) -> Result<TcpListener> {
    let pid = take_holder(file)?;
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
fn take_holder(file: &Path) -> Result<Pid> {
    let pid = std::fs::read_to_string(file)?;
    std::fs::remove_file(file)?;
    let command_line = std::fs::read_to_string(format!("/proc/{pid}/cmdline"))?;
    let input = std::fs::read_link(format!("/proc/{pid}/fd/0"))?;
    let has_socket = input.to_string_lossy().starts_with("socket:");
    if command_line != HOLDER_COMMAND_LINE || !has_socket {
        return Err(ErrorKind::NotFound.into());
    }
    pid.parse().ok().and_then(Pid::from_raw).ok_or_else(|| ErrorKind::NotFound.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpStream;
    use std::os::fd::OwnedFd;
    use std::process::Command;

    #[test]
    fn connection_between_two_agents_is_accepted_by_the_second() {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut holder =
            Command::new("sleep").arg("30").stdin(OwnedFd::from(listener)).spawn().unwrap();
        let file = dir.path().join(DIRECTORY).join(address.port().to_string());
        std::fs::create_dir(file.parent().unwrap()).unwrap();
        std::fs::write(file, holder.id().to_string()).unwrap();

        let client = TcpStream::connect(address).unwrap();
        // A process that has only just started shows no arguments yet.
        while std::fs::read(format!("/proc/{}/cmdline", holder.id())).unwrap().is_empty() {
            std::thread::yield_now();
        }
        let (_, peer) = take_held_ports(dir.path())[&address.port()].accept().unwrap();
        assert_eq!(peer, client.local_addr().unwrap());
        assert!(!holder.wait().unwrap().success());
        assert!(take_held_ports(dir.path()).is_empty());
    }
}
