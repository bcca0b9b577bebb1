//! A proxy between each agent and its containerd, which delays or fails single calls.
//!
//! A script named `containerd` moves the real one to another socket, and starts this test binary in its place.

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{Either, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rand::RngExt;
use rand::rngs::StdRng;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};

/// Makes the test binary the proxy. The value is the directory of [`Faults`].
const DIRECTORY_ENV: &str = "RKUBE_TEST_RUNTIME_FAULTS";
/// The file that exists while calls are disturbed.
const ENABLED: &str = "enabled";
/// The file with a line for each call that was failed.
const FAILURES: &str = "failures";
const REAL_SOCKET: &str = "containerd.real";

const DELAY_PROBABILITY: f64 = 0.05;
const MAX_DELAY_MILLIS: u64 = 1000;
const FAILURE_PROBABILITY: f64 = 0.005;
/// The services whose calls start, stop and inspect containers.
const DISTURBED: [&str; 3] = [
    "/runtime.v1.RuntimeService/",
    "/containerd.services.snapshots.",
    "/containerd.services.containers.",
];
/// gRPC's status codes for a call that was not delivered, and for one whose response is lost.
const UNAVAILABLE: u8 = 14;
const DEADLINE_EXCEEDED: u8 = 4;

/// The test's side of the proxies.
pub struct Faults(tempfile::TempDir);

impl Faults {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let real = crate::run::sh("command -v containerd");
        let script = format!(
            "#!/bin/bash
[ \"$1\" = --config ] || exec '{real}' \"$@\"
{DIRECTORY_ENV}='{faults}' setpriv --pdeathsig KILL '{proxy}' \"${{2%/*}}\" &
exec -a containerd '{real}' \"$@\" --address \"${{2%/*}}/{REAL_SOCKET}\"
",
            real = real.trim(),
            faults = dir.path().display(),
            proxy = std::env::current_exe().unwrap().display(),
        );
        let path = dir.path().join("containerd");
        std::fs::write(&path, script).unwrap();
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).unwrap();
        std::fs::write(dir.path().join(FAILURES), "").unwrap();
        Faults(dir)
    }

    /// The value of `PATH` for the agents.
    pub fn search_path(&self) -> String {
        format!("{}:{}", self.0.path().display(), std::env::var("PATH").unwrap())
    }

    pub fn enable(&self) {
        std::fs::write(self.0.path().join(ENABLED), "").unwrap();
    }

    pub fn disable(&self) {
        std::fs::remove_file(self.0.path().join(ENABLED)).unwrap();
    }

    /// The calls that were failed so far.
    pub fn failures(&self) -> Vec<String> {
        let text = std::fs::read_to_string(self.0.path().join(FAILURES)).unwrap();
        text.lines().map(Into::into).collect()
    }
}

/// Runs the proxy, if the script has started this process. Its argument is containerd's directory.
pub fn as_proxy() -> Option<ExitCode> {
    let faults = PathBuf::from(std::env::var_os(DIRECTORY_ENV)?);
    let dir = PathBuf::from(std::env::args_os().nth(1)?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let proxy = Proxy { faults, random: Mutex::new(rand::make_rng()) };
    runtime.block_on(listen(Arc::new(proxy), &dir))
}

struct Proxy {
    faults: PathBuf,
    /// Not seeded, because the order of an agent's calls differs between runs anyway.
    random: Mutex<StdRng>,
}

async fn listen(proxy: Arc<Proxy>, dir: &Path) -> ! {
    let real = dir.join(REAL_SOCKET);
    // The agent takes a socket that accepts connections for a containerd that has started.
    while UnixStream::connect(&real).await.is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let socket = dir.join("containerd.sock");
    if socket.exists() {
        std::fs::remove_file(&socket).unwrap();
    }
    let listener = UnixListener::bind(socket).unwrap();
    loop {
        let (client, _) = listener.accept().await.unwrap();
        tokio::spawn(serve(proxy.clone(), client, real.clone()));
    }
}

async fn serve(proxy: Arc<Proxy>, client: UnixStream, real: PathBuf) -> anyhow::Result<()> {
    let upstream = TokioIo::new(UnixStream::connect(real).await?);
    let (sender, connection) = handshake(TokioExecutor::new(), upstream).await?;
    tokio::spawn(connection);
    let service = service_fn(move |request| proxy.clone().forward(sender.clone(), request));
    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    Ok(server.serve_connection(TokioIo::new(client), service).await?)
}

type Reply = Response<Either<Incoming, Empty<Bytes>>>;

impl Proxy {
    async fn forward(
        self: Arc<Self>,
        mut sender: SendRequest<Incoming>,
        request: Request<Incoming>,
    ) -> hyper::Result<Reply> {
        let method = request.uri().path().to_owned();
        if let Some(failure) = self.disturb(&method, UNAVAILABLE).await {
            return Ok(failure);
        }
        let response = sender.send_request(request).await?;
        let failure = self.disturb(&method, DEADLINE_EXCEEDED).await;
        Ok(failure.unwrap_or(response.map(Either::Left)))
    }

    /// May sleep, and may return a failure with the status `code`.
    async fn disturb(&self, method: &str, code: u8) -> Option<Reply> {
        let is_disturbed = DISTURBED.iter().any(|service| method.starts_with(service));
        if !is_disturbed || !self.faults.join(ENABLED).exists() {
            return None;
        }
        if self.happens(DELAY_PROBABILITY) {
            let millis = self.random.lock().unwrap().random_range(0..MAX_DELAY_MILLIS);
            tokio::time::sleep(Duration::from_millis(millis)).await;
        }
        if !self.happens(FAILURE_PROBABILITY) {
            return None;
        }
        let mut log =
            std::fs::File::options().append(true).open(self.faults.join(FAILURES)).unwrap();
        log.write_all(format!("{method} with status {code}\n").as_bytes()).unwrap();
        let response = Response::builder()
            .header("content-type", "application/grpc")
            .header("grpc-status", code.to_string())
            .header("grpc-message", "injected");
        Some(response.body(Either::Right(Empty::new())).unwrap())
    }

    fn happens(&self, probability: f64) -> bool {
        self.random.lock().unwrap().random_bool(probability)
    }
}
