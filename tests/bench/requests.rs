//! The cost of a request: server CPU and p99 latency. The baseline is the same HTTP stack (TLS with client
//! certificates, HTTP/1.1) serving a constant body.

use crate::api;
use crate::kv::tls::Certificates;
use crate::process::{Server, cpu_all_us, cpu_us, load, resident_mb};
use crate::{Measurement, Target};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rkube_testing::process::kill_and_reap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// Connections with one request in flight each.
const CONNECTIONS: &str = "8";
const REQUESTS: u32 = 10_000;
const WARMUP_REQUESTS: &str = "1000";
const LISTS: u32 = 20;
const PODS: &str = "10000";

/// One benchmark: its name, the load generator's request, and the CPU limit.
struct Case {
    name: &'static str,
    load: &'static str,
    limit: f64,
}

const CASES: &[Case] = &[
    Case { name: "create of a ConfigMap of 1 KiB", load: "create", limit: 130.0 },
    Case { name: "get of a ConfigMap", load: "get", limit: 25.0 },
    Case { name: "merge patch of a ConfigMap", load: "patch", limit: 200.0 },
    Case { name: "server-side apply of a ConfigMap", load: "apply", limit: 250.0 },
];

/// CPU per request and p99 latency for each kind of request.
pub fn all() -> Vec<Measurement> {
    let floor = Constant::start(1);
    let read = measure(floor.child.id(), &floor.kubeconfig(), "constant-get");
    let write = measure(floor.child.id(), &floor.kubeconfig(), "constant-post");
    floor.stop();
    let (server, _) = Server::start();
    let mut results = Vec::new();
    for case in CASES {
        let base = if case.load == "get" { &read } else { &write };
        let measured = measure(server.pid(), &server.kubeconfig(), case.load);
        results.push(Measurement {
            name: case.name,
            value: measured.cpu,
            unit: "µs",
            target: Target::Below(case.limit),
            note: format!(
                "p99 {:.2} ms, {:.0}/s; constant body: {:.1} µs, p99 {:.2} ms",
                measured.p99, measured.rate, base.cpu, base.p99
            ),
        });
    }
    server.stop();
    results.push(list());
    results.extend(api::watch());
    results
}

/// The lifecycle of 20,000 unscheduled pods over 64 connections; then a single writer.
pub fn pods() -> Vec<Measurement> {
    const TOTAL: u32 = 20_000;
    let floor = Constant::start(1);
    let base = measure(floor.child.id(), &floor.kubeconfig(), "constant-get").cpu;
    floor.stop();
    let (server, _) = Server::start();
    let run = |name, what, limit| {
        let before = cpu_all_us(server.pid());
        let numbers = load(&server.kubeconfig(), &["requests", what, "64", &TOTAL.to_string(), ""]);
        let value = (cpu_all_us(server.pid()) - before) / f64::from(TOTAL);
        let rate = numbers[0];
        let bytes = numbers[2];
        let own = numbers[4];
        let note = format!(
            "{:.1} × a constant body; {rate:.0}/s, the client {own:.0} µs; {bytes} bytes",
            value / base
        );
        Measurement { name, value, unit: "µs", target: Target::Below(limit), note }
    };
    let empty = resident_mb(server.pid());
    let results = vec![
        run("create of a pod", "create-pod", 150.0),
        run("get of a pod", "get-pod", 20.0),
        Measurement {
            name: "memory per pod",
            value: (resident_mb(server.pid()) - empty) * 1000.0 / f64::from(TOTAL),
            unit: "KB",
            target: Target::Below(5.0),
            note: "with watch history and the controllers' cache".into(),
        },
        run("patch of a pod's status", "report-pod", 150.0),
        run("delete of a pod", "delete-pod", 120.0),
        one_writer(&server),
    ];
    server.stop();
    results
}

fn one_writer(server: &Server) -> Measurement {
    let p50 = load(&server.kubeconfig(), &["requests", "create", "1", "2000", "alone"])[3];
    let sync = 1e6 / api::sync_floor(1024);
    Measurement {
        name: "a create of one writer alone, p50",
        value: p50 * 1000.0,
        unit: "µs",
        target: Target::Below(sync + 100.0),
        note: format!("one fdatasync of 1 KiB: {sync:.0} µs"),
    }
}

struct Measured {
    /// Server CPU, in microseconds per request.
    cpu: f64,
    /// The p99 latency in milliseconds.
    p99: f64,
    rate: f64,
}

fn measure(pid: u32, kubeconfig: &Path, what: &str) -> Measured {
    load(kubeconfig, &["requests", what, CONNECTIONS, WARMUP_REQUESTS, "warm"]);
    let before = cpu_us(pid);
    let numbers = load(kubeconfig, &["requests", what, CONNECTIONS, &REQUESTS.to_string(), "run"]);
    let cpu = (cpu_us(pid) - before) / f64::from(REQUESTS);
    Measured { cpu, rate: numbers[0], p99: numbers[1] }
}

/// Measures listing 10,000 pods, against a baseline that serves a constant body of the same size.
fn list() -> Measurement {
    let (server, _) = Server::start();
    load(&server.kubeconfig(), &["pods", PODS]);
    let (cpu, p99, bytes) = lists(server.pid(), &server.kubeconfig(), "list");
    server.stop();
    let floor = Constant::start(bytes as usize);
    let (floor_cpu, floor_p99, _) = lists(floor.child.id(), &floor.kubeconfig(), "constant-list");
    floor.stop();
    Measurement {
        name: "list of 10,000 pods",
        value: cpu,
        unit: "ms",
        target: Target::Below(40.0),
        note: format!(
            "p99 {p99:.0} ms, {:.1} MB; constant body: {floor_cpu:.1} ms, p99 {floor_p99:.0} ms",
            bytes / 1e6
        ),
    }
}

/// Returns CPU milliseconds per list, the p99 latency in milliseconds, and the response size.
fn lists(pid: u32, kubeconfig: &Path, what: &str) -> (f64, f64, f64) {
    load(kubeconfig, &["requests", what, "1", "2", "warm"]);
    let before = cpu_us(pid);
    let numbers = load(kubeconfig, &["requests", what, "1", &LISTS.to_string(), "run"]);
    let cpu = (cpu_us(pid) - before) / f64::from(LISTS) / 1000.0;
    (cpu, numbers[1], numbers[2])
}

/// A process that serves a constant body.
struct Constant {
    child: Child,
    dir: tempfile::TempDir,
}

impl Constant {
    /// `large` is the size of the list response.
    fn start(large: usize) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let certificates = dir.path().join("tls");
        Certificates::generate(certificates.clone(), 1).expect("certificates");
        let mut child = Command::new(std::env::current_exe().expect("a path of this program"))
            .arg("constant-server")
            .arg(dir.path())
            .arg(large.to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the constant server");
        let mut line = String::new();
        let output = child.stdout.take().expect("its output");
        BufReader::new(output).read_line(&mut line).expect("its port");
        let encoded =
            |file: &str| STANDARD.encode(std::fs::read(certificates.join(file)).expect("a file"));
        let kubeconfig = format!(
            "clusters: [{{cluster: {{server: 'https://127.0.0.1:{}', certificate-authority-data: {}}}}}]\n\
             users: [{{user: {{client-certificate-data: {}, client-key-data: {}}}}}]\n",
            line.trim(),
            encoded("ca.pem"),
            encoded("client.pem"),
            encoded("client.key"),
        );
        let constant = Constant { child, dir };
        std::fs::write(constant.kubeconfig(), kubeconfig).expect("a kubeconfig");
        constant
    }

    fn kubeconfig(&self) -> PathBuf {
        self.dir.path().join("kubeconfig")
    }

    fn stop(mut self) {
        kill_and_reap(&mut self.child);
    }
}

/// The milliseconds in which one TLS connection carries this many megabytes from another process.
pub fn tls_transfer_ms(megabytes: usize) -> f64 {
    let server = Constant::start(1_000_000);
    let credentials =
        crate::connection::Credentials::read(&server.kubeconfig()).expect("credentials");
    let elapsed = crate::process::block_on(async {
        let mut connection = credentials.connect().await;
        let began = std::time::Instant::now();
        for _ in 0..megabytes {
            connection.get("/large").await.expect("a response");
        }
        began.elapsed()
    });
    server.stop();
    elapsed.as_secs_f64() * 1000.0
}

/// `constant-server DIR BYTES`: prints its port, then serves until it is killed.
pub fn serve(args: &[String]) {
    let certificates = Certificates::in_dir(Path::new(&args[0]).join("tls"));
    let large = Bytes::from(vec![b'x'; args[1].parse().expect("a size")]);
    let small = Bytes::from(vec![b'x'; 1024]);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let acceptor = TlsAcceptor::from(certificates.server(0).expect("a certificate"));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        println!("{}", listener.local_addr().expect("its number").port());
        loop {
            let (tcp, _) = listener.accept().await.expect("a connection");
            let acceptor = acceptor.clone();
            let large = large.clone();
            let small = small.clone();
            tokio::spawn(async move {
                let _ = tcp.set_nodelay(true);
                let Ok(stream) = acceptor.accept(tcp).await else { return };
                let service = hyper::service::service_fn(move |request| {
                    respond(request, large.clone(), small.clone())
                });
                let mut builder = auto::Builder::new(TokioExecutor::new());
                builder
                    .http1()
                    .timer(TokioTimer::new())
                    .header_read_timeout(Duration::from_secs(120));
                let _ = builder.serve_connection(TokioIo::new(stream), service).await;
            });
        }
    });
}

/// Reads the whole request before responding, as the API server does.
async fn respond(
    request: Request<Incoming>,
    large: Bytes,
    small: Bytes,
) -> Result<Response<Full<Bytes>>, !> {
    let body = if request.uri().path() == "/large" { large } else { small };
    let _ = request.into_body().collect().await;
    Ok(Response::new(Full::new(body)))
}
