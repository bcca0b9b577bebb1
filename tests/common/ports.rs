//! Ports for the servers that tests and benches start.

use std::net::TcpListener;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};

/// Below the kernel's ephemeral port range, where a client connection could take the port before the server binds it.
const FIRST_PORT: u16 = 15_000;
const PORT_COUNT: u16 = 15_000;

/// Returns an unused port, never the same one twice in a process.
pub fn free_port() -> u16 {
    static NEXT: LazyLock<AtomicU16> =
        LazyLock::new(|| AtomicU16::new(rand::random_range(0..PORT_COUNT)));
    (0..PORT_COUNT)
        .map(|_| FIRST_PORT + NEXT.fetch_add(1, Ordering::Relaxed) % PORT_COUNT)
        .find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok())
        .expect("a free port")
}
