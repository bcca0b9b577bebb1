//! Options for TCP connections that may be idle for a long time.

use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::TcpStream;

/// Idle time before the first keepalive probe on an outbound connection, as in Go.
pub const OUTBOUND_IDLE_SECONDS: u32 = 15;
const PROBE_INTERVAL_SECONDS: u32 = 5;
const MAX_PROBES: u32 = 3;

/// Disables Nagle's algorithm and enables keepalive probes after `idle_seconds`. A connection to a machine
/// that has died then fails 15 s later, while a slow peer may take as long as it needs. Errors are
/// ignored, because the connection works without these options.
pub fn configure(stream: &TcpStream, idle_seconds: u32) {
    let _ = stream.set_nodelay(true);
    let _ = setsockopt(stream, sockopt::KeepAlive, &true);
    let _ = setsockopt(stream, sockopt::TcpKeepIdle, &idle_seconds);
    let _ = setsockopt(stream, sockopt::TcpKeepInterval, &PROBE_INTERVAL_SECONDS);
    let _ = setsockopt(stream, sockopt::TcpKeepCount, &MAX_PROBES);
}
