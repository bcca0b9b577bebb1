//! Checks that a TCP port is free, and names the process that uses it.

use crate::finding::Finding;
use rkube_kubelet::host::processes::{self, Process};
use std::fs;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;

pub const SUBJECT: &str = "ports";
/// The state `TCP_LISTEN` in `/proc/net/tcp`.
const LISTEN: &str = "0A";

pub fn check(address: SocketAddr, flag: &str, may_be_running: bool) -> Finding {
    let port = address.port();
    let Err(error) = TcpListener::bind(address) else {
        return Finding::ok(SUBJECT, format!("TCP {port} is free"));
    };
    let other = format!("choose another port with {flag}");
    if error.kind() != ErrorKind::AddrInUse {
        return Finding::error(SUBJECT, format!("failed to listen on {address}: {error}"), other);
    }
    let process = listener(port);
    let name =
        process.as_ref().map(|process| format!("{} (process {})", process.program(), process.pid));
    let detail =
        format!("TCP {port} is in use by {}", name.as_deref().unwrap_or("another process"));
    if may_be_running
        && process.is_some_and(|process| matches!(process.program(), "rkube" | "rkube-proxy"))
    {
        Finding::ok(SUBJECT, detail)
    } else {
        Finding::error(SUBJECT, detail, format!("stop that process, or {other}"))
    }
}

/// The process that listens on `port`, if this user may see it.
fn listener(port: u16) -> Option<Process> {
    let tables = ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/net/{name}")));
    let suffix = format!(":{port:04X}");
    let socket = |line: &str| {
        let fields = Vec::from_iter(line.split_whitespace());
        let is_listener = fields.get(1)?.ends_with(&suffix) && *fields.get(3)? == LISTEN;
        is_listener.then_some(PathBuf::from(format!("socket:[{}]", fields.get(9)?)))
    };
    let sockets =
        Vec::from_iter(tables.iter().flatten().flat_map(|t| t.lines()).filter_map(socket));
    processes::all()
        .ok()?
        .into_iter()
        .find(|process| process.open_files().any(|to| sockets.contains(&to)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_on_a_busy_port_is_named() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let finding = check(listener.local_addr().unwrap(), "--port", true);
        assert!(
            finding.detail.ends_with(&format!("(process {})", std::process::id())),
            "{finding}"
        );
        assert_eq!(finding.remedy, "stop that process, or choose another port with --port");
    }
}
