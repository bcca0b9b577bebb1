//! Continuous GET requests, each on a new connection and independent of the others' delays.

use std::io::{Error, Read, Result, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(25);

/// A request and its outcome.
#[derive(Debug)]
pub struct Request {
    pub start: Instant,
    pub took: Duration,
    pub error: Option<Error>,
}

/// Sends requests until it is finished or dropped.
pub struct Traffic {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Vec<Request>>,
}

impl Traffic {
    /// Starts once a request has succeeded. A request fails unless it gets status 200 within `timeout`.
    pub fn start(address: &str, timeout: Duration) -> Self {
        let address: SocketAddr = address.parse().expect("an address and a port");
        crate::run::eventually(&format!("{address} responds"), 60, || get(address, timeout).ok());
        let (stop, stopped) = mpsc::channel();
        let send = move || {
            let (results, all) = mpsc::channel();
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let results = results.clone();
                let start = Instant::now();
                std::thread::spawn(move || {
                    let error = get(address, timeout).err();
                    results.send(Request { start, took: start.elapsed(), error })
                });
            }
            drop(results);
            all.into_iter().collect()
        };
        Traffic { stop, thread: std::thread::spawn(send) }
    }

    /// Waits for the requests in flight, and returns all.
    pub fn finish(self) -> Vec<Request> {
        drop(self.stop);
        self.thread.join().expect("the requests")
    }

    /// Asserts that requests were sent, and that none failed.
    #[track_caller]
    pub fn assert_no_failure(self) {
        let all = self.finish();
        let failed = Vec::from_iter(all.iter().filter(|request| request.error.is_some()));
        assert!(
            !all.is_empty() && failed.is_empty(),
            "{} of {} failed: {:?}",
            failed.len(),
            all.len(),
            &failed[..failed.len().min(10)]
        );
    }
}

/// Sends one request, which fails unless it gets status 200.
pub fn get(address: SocketAddr, timeout: Duration) -> Result<()> {
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(b"GET / HTTP/1.1\r\nhost: load.example\r\nconnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    if response.split(' ').nth(1) == Some("200") { Ok(()) } else { Err(Error::other(response)) }
}
