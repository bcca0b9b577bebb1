//! Observes whether requests still reach a terminating pod.
//!
//! No fixed delay is enough on busy machines. Another node may apply an EndpointSlice late, and the pod may not have run
//! since its last requests arrived. The kernel resets those when the server closes its socket, however gracefully.

use super::sockets::LISTENING;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::Duration;

/// How long a pod must be without new connections.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// The same for a pod whose listen queue has ever overflowed. Clients may still retransmit the connection attempts that
/// its kernel dropped, and do so up to 4 s apart within the time that a stop signal can wait.
const QUIET_PERIOD_AFTER_OVERFLOW: Duration = Duration::from_millis(4500);
/// How many rows of a socket table are read. The listeners come first.
const MAX_SOCKETS: usize = 10_000;
/// The kernel's `TCP_ESTABLISHED`.
const ESTABLISHED: &str = "01";

/// Returns once the network namespace of a process gets no new TCP connections, and its servers have read all requests.
/// Without a process, this takes one period.
pub async fn until_quiet(pid: Option<u32>) {
    let counters = || read(pid, |net| (accepted(net), dropped(net)));
    let mut before = counters().await;
    loop {
        let is_busy = matches!(before, Some((_, Some(1..))));
        tokio::time::sleep(if is_busy { QUIET_PERIOD_AFTER_OVERFLOW } else { QUIET_PERIOD }).await;
        let now = counters().await;
        if now == before && read(pid, has_unread_requests).await != Some(true) {
            return;
        }
        before = now;
    }
}

async fn read<T: Send + 'static>(pid: Option<u32>, from: fn(&Path) -> T) -> Option<T> {
    let net = format!("/proc/{}/net", pid?);
    tokio::task::spawn_blocking(move || from(Path::new(&net))).await.ok()
}

/// The number of incoming connections so far, in both IP families.
fn accepted(net: &Path) -> Option<u64> {
    counter(&net.join("snmp"), "Tcp:", "PassiveOpens")
}

/// The number of connection attempts that found a listen queue full.
fn dropped(net: &Path) -> Option<u64> {
    counter(&net.join("netstat"), "TcpExt:", "ListenOverflows")
}

/// Reads a counter from a file that has a row of names and a row of values for each group.
fn counter(file: &Path, group: &str, wanted: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let mut rows = text.lines().filter(|row| row.starts_with(group)).map(str::split_whitespace);
    rows.next()?.zip(rows.next()?).find(|(name, _)| *name == wanted)?.1.parse().ok()
}

/// Whether a connection waits to be accepted, or an accepted one has unread data.
fn has_unread_requests(net: &Path) -> bool {
    let tables = ["tcp", "tcp6"].into_iter().flat_map(|name| File::open(net.join(name)));
    let rows = |table| BufReader::new(table).lines().map_while(Result::ok).take(MAX_SOCKETS);
    let mut served = Vec::new();
    tables.flat_map(rows).any(|row| {
        let fields = Vec::from_iter(row.split_whitespace());
        let [_, local, _, state, queues, ..] = fields[..] else { return false };
        let port = local.rsplit(':').next().and_then(|port| u16::from_str_radix(port, 16).ok());
        served.extend((state == LISTENING).then_some(port));
        [LISTENING, ESTABLISHED].contains(&state)
            && served.contains(&port)
            && !queues.ends_with(":00000000")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_queues_of_servers_count() {
        let net = tempfile::tempdir().unwrap();
        for (row, expected) in [
            ("0:1F90 0:0 0A 00000000:00000002", true),
            ("1:0050 2:C000 01 00000000:0000004E", true),
            ("1:0050 2:C000 01 0000004E:00000000", false),
            ("1:0050 2:C000 08 00000000:00000001", false),
            ("1:C000 2:0050 01 00000000:0000004E", false),
        ] {
            let table = format!("0: 0:0050 0:0 0A 00000000:00000000\n1: {row}\n");
            fs::write(net.path().join("tcp6"), table).unwrap();
            assert_eq!(has_unread_requests(net.path()), expected, "{row}");
        }
    }

    #[test]
    fn new_connection_is_counted() {
        let count = || accepted(Path::new("/proc/self/net")).unwrap();
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let before = count();
        let _client = std::net::TcpStream::connect(server.local_addr().unwrap()).unwrap();
        server.accept().unwrap();
        assert!(count() > before);
    }
}
