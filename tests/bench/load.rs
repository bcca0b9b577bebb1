//! The load generator. It runs as a separate process so that its usage is not counted as the server's. Each run prints
//! numbers, which are documented at its function.

use crate::connection::{Connection, Credentials, Lines};
use crate::process::{cpu_us, percentile};
use bytes::Bytes;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::slice;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

const CONFIGMAPS: &str = "/api/v1/namespaces/default/configmaps";
/// The prefix of an `ADDED` watch event.
const ADDED: &[u8] = b"{\"type\":\"ADDED\"";
const PODS: &str = "/api/v1/namespaces/default/pods";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
/// The status that a node reports for a started pod.
const RUNNING: &str = r#"{"status":{"phase":"Running","podIP":"10.42.0.7","hostIP":"192.0.2.1",
"conditions":[{"type":"Ready","status":"True"},{"type":"Initialized","status":"True"}],
"containerStatuses":[{"name":"c","image":"web:1","imageID":"web@1","ready":true,"restartCount":0,
"state":{"running":{"startedAt":"2026-01-01T00:00:00Z"}}}]}}"#;

/// `load KUBECONFIG[,KUBECONFIG…] WHAT NUMBER…`; connections are spread over several servers.
pub fn main(args: &[String]) {
    let read = |path: &str| Credentials::read(Path::new(path)).expect("a kubeconfig");
    let servers: Vec<Credentials> = args[0].split(',').map(read).collect();
    let credentials = &servers[0];
    let number = |at: usize| args.get(at).and_then(|n| n.parse::<usize>().ok()).expect("a number");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        match args[1].as_str() {
            "creates" => creates(&servers, number(2), number(3), &args[4]).await,
            "pods" => pods(credentials, number(2)).await,
            "lists" => lists(credentials, number(2), &args[3]).await,
            "binds" => binds(credentials, number(2)).await,
            "requests" => {
                requests(credentials, &args[2], number(3), number(4), &args[5]).await;
            }
            "watchers" => watchers(credentials, number(2), number(3)).await,
            other => panic!("no load {other:?}"),
        }
    });
}

fn configmap(name: &str) -> Bytes {
    let data = "x".repeat(850);
    format!(
        "{{\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",\"metadata\":{{\"name\":\"{name}\"}},\
         \"data\":{{\"key\":\"{data}\"}}}}"
    )
    .into()
}

/// Runs `each` for `0..total` over `connections` connections, with one request in flight on each.
pub async fn over<F>(servers: &[Credentials], connections: usize, total: usize, each: F)
where
    F: AsyncFn(&mut Connection, usize) + Clone + 'static,
{
    let next = Arc::new(AtomicU64::new(0));
    let local = tokio::task::LocalSet::new();
    for credentials in servers.iter().cycle().take(connections) {
        let credentials = credentials.clone();
        let next = next.clone();
        let each = each.clone();
        local.spawn_local(async move {
            let mut connection = credentials.connect().await;
            loop {
                let index = next.fetch_add(1, Ordering::Relaxed) as usize;
                if index >= total {
                    return;
                }
                each(&mut connection, index).await;
            }
        });
    }
    local.await;
}

/// Creates 1 KiB ConfigMaps. Prints creates per second and the p99 latency in milliseconds.
async fn creates(servers: &[Credentials], connections: usize, total: usize, prefix: &str) {
    let began = Instant::now();
    let prefix = prefix.to_string();
    let times = Rc::new(RefCell::new(Vec::with_capacity(total)));
    let taken = times.clone();
    over(servers, connections, total, async move |connection: &mut Connection, index| {
        let sent_at = Instant::now();
        connection.create(CONFIGMAPS, configmap(&format!("{prefix}-{index}"))).await;
        taken.borrow_mut().push(sent_at.elapsed().as_secs_f64() * 1e3);
    })
    .await;
    let rate = total as f64 / began.elapsed().as_secs_f64();
    println!("{rate} {}", percentile(times.take(), 99));
}

/// Sends requests of one kind. Prints requests per second, the p99 latency in milliseconds, the size of the last
/// response, the median latency, and this process's CPU microseconds per request. ConfigMaps that are read or patched
/// are created first.
async fn requests(
    credentials: &Credentials,
    what: &str,
    connections: usize,
    total: usize,
    prefix: &str,
) {
    let what = what.to_owned();
    let prefix = prefix.to_owned();
    if what == "get" || what == "patch" {
        let mut connection = credentials.connect().await;
        for index in 0..connections {
            let name = format!("{what}-{prefix}-{index}");
            connection.create(CONFIGMAPS, configmap(&name)).await;
        }
    }
    let servers = vec![credentials.clone(); connections];
    let times = Rc::new(RefCell::new(Vec::with_capacity(total)));
    let bytes = Rc::new(Cell::new(0));
    let taken = times.clone();
    let counted = bytes.clone();
    let began = Instant::now();
    over(&servers, connections, total, async move |connection: &mut Connection, index| {
        let (method, path, kind, body) = request(&what, &prefix, index, connections);
        let headers: &[(&str, &str)] = &[("content-type", kind)];
        let headers = if body.is_empty() { &[] } else { headers };
        let sent_at = Instant::now();
        let response = connection.send(method, &path, headers, body).await.expect("a response");
        assert!(response.status().is_success(), "{method} {path}: {}", response.status());
        let mut body = response.into_body();
        let mut length = 0;
        while let Some(frame) = body.frame().await {
            length += frame.expect("a frame").data_ref().map_or(0, Bytes::len);
        }
        taken.borrow_mut().push(sent_at.elapsed().as_secs_f64() * 1e3);
        counted.set(length);
    })
    .await;
    let rate = total as f64 / began.elapsed().as_secs_f64();
    let [p50, p99] = [50, 99].map(|rank| percentile(times.borrow().clone(), rank));
    let own = cpu_us(std::process::id()) / total as f64;
    println!("{rate} {p99} {} {p50} {own}", bytes.get());
}

/// Method, path, content type and body of a request.
fn request(
    what: &str,
    prefix: &str,
    index: usize,
    connections: usize,
) -> (&'static str, String, &'static str, Bytes) {
    const JSON: &str = "application/json";
    let shared = index % connections;
    match what {
        "create" => {
            let name = format!("create-{prefix}-{index}");
            ("POST", CONFIGMAPS.into(), JSON, configmap(&name))
        }
        "get" => ("GET", format!("{CONFIGMAPS}/get-{prefix}-{shared}"), "", Bytes::new()),
        "patch" => {
            let path = format!("{CONFIGMAPS}/patch-{prefix}-{shared}");
            let body = format!("{{\"data\":{{\"n\":\"{index}\"}}}}");
            ("PATCH", path, "application/merge-patch+json", body.into())
        }
        "apply" => {
            let name = format!("apply-{prefix}-{shared}");
            let path = format!("{CONFIGMAPS}/{name}?fieldManager=bench&force=true");
            let text = String::from_utf8_lossy(&configmap(&name))
                .replace("\"key\":\"x", &format!("\"key\":\"{index}x"));
            ("PATCH", path, "application/apply-patch+yaml", text.into())
        }
        "create-pod" => ("POST", PODS.into(), JSON, pod(index, "nobody")),
        "get-pod" => ("GET", format!("{PODS}/pod-{index}"), "", Bytes::new()),
        "report-pod" => {
            let path = format!("{PODS}/pod-{index}/status");
            ("PATCH", path, "application/strategic-merge-patch+json", RUNNING.into())
        }
        "delete-pod" => ("DELETE", format!("{PODS}/pod-{index}"), "", Bytes::new()),
        "renew" => {
            let path = format!("{LEASES}/hollow-{}", index % 1000);
            let body = format!(r#"{{"spec":{{"renewTime":"{:.6}"}}}}"#, jiff::Timestamp::now());
            ("PATCH", path, "application/merge-patch+json", body.into())
        }
        "list" => ("GET", PODS.into(), "", Bytes::new()),
        "constant-get" => ("GET", "/small".into(), "", Bytes::new()),
        "constant-post" => ("POST", "/small".into(), JSON, configmap("constant")),
        "constant-list" => ("GET", "/large".into(), "", Bytes::new()),
        other => panic!("no request {other:?}"),
    }
}

/// A pod of about 2.4 KB after defaulting.
fn pod(index: usize, scheduler: &str) -> Bytes {
    let env: Vec<String> = (0..8)
        .map(|n| format!("{{\"name\":\"VARIABLE_{n}\",\"value\":\"value-{n}-{index}\"}}"))
        .collect();
    format!(
        "{{\"apiVersion\":\"v1\",\"kind\":\"Pod\",\"metadata\":{{\"name\":\"pod-{index}\",\
         \"labels\":{{\"app\":\"bench\"}}}},\"spec\":{{\"schedulerName\":\"{scheduler}\",\
         \"containers\":[{{\"name\":\"c\",\"image\":\"registry.rkube.local/web:1\",\
         \"env\":[{}]}}]}}}}",
        env.join(",")
    )
    .into()
}

/// Creates pods that no scheduler handles; prints creates per second.
async fn pods(credentials: &Credentials, total: usize) {
    let began = Instant::now();
    over(slice::from_ref(credentials), 32, total, async |connection: &mut Connection, index| {
        connection.create(PODS, pod(index, "nobody")).await;
    })
    .await;
    println!("{}", total as f64 / began.elapsed().as_secs_f64());
}

/// Lists all pods `times` times; prints seconds per list and the response size.
async fn lists(credentials: &Credentials, times: usize, form: &str) {
    let mut connection = credentials.connect().await;
    let headers: &[(&str, &str)] = match form {
        "gzip" => &[("accept-encoding", "gzip")],
        "protobuf" => &[("accept", "application/vnd.kubernetes.protobuf")],
        _ => &[],
    };
    let began = Instant::now();
    let mut bytes = 0;
    for _ in 0..times {
        let response =
            connection.send("GET", PODS, headers, Bytes::new()).await.expect("a response");
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers().contains_key("content-encoding"), form == "gzip");
        bytes = 0;
        let mut body = response.into_body();
        while let Some(frame) = body.frame().await {
            bytes += frame.expect("a frame").data_ref().map_or(0, Bytes::len);
        }
    }
    println!("{} {bytes}", began.elapsed().as_secs_f64() / times as f64);
}

/// Watches ConfigMaps on many connections while one writer creates them. Prints the deliveries, the seconds from the
/// first write to the last delivery, and the p99 delivery latency in milliseconds. Before writing, it prints `0` and
/// waits for a line on stdin, so that the caller can read the server's CPU time.
async fn watchers(credentials: &Credentials, count: usize, writes: usize) {
    let delivered = Arc::new(AtomicU64::new(0));
    let expected = (count * writes) as u64;
    let done = Arc::new(tokio::sync::Notify::new());
    let sent: Arc<Vec<OnceLock<Instant>>> =
        Arc::new((0..writes).map(|_| OnceLock::new()).collect());
    let times = Arc::new(Mutex::new(Vec::with_capacity(expected as usize)));
    for _ in 0..count {
        let mut connection = credentials.connect().await;
        let path = format!(
            "{CONFIGMAPS}?watch=true&resourceVersion=0&timeoutSeconds=600&sendInitialEvents=true\
             &resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true\
             &labelSelector=bench%3Dwatch"
        );
        let response = connection.send("GET", &path, &[], Bytes::new()).await.expect("a response");
        assert_eq!(response.status(), 200);
        let delivered = delivered.clone();
        let done = done.clone();
        let sent = sent.clone();
        let times = times.clone();
        tokio::spawn(async move {
            let _connection = connection;
            let mut lines = Lines::new(response.into_body());
            while let Some(line) = lines.next().await {
                let added = line.starts_with(ADDED);
                if let Some(sent_at) = watched(line).and_then(|n| sent.get(n)?.get()) {
                    times.lock().push(sent_at.elapsed().as_secs_f64() * 1e3);
                }
                if added && delivered.fetch_add(1, Ordering::Relaxed) + 1 >= expected {
                    done.notify_one();
                }
            }
        });
    }
    println!("0");
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).expect("the start signal");
    let began = Instant::now();
    let mut writer = credentials.connect().await;
    for index in 0..writes {
        let text = String::from_utf8_lossy(&configmap(&format!("watched-{index}")))
            .replace("\"metadata\":{", "\"metadata\":{\"labels\":{\"bench\":\"watch\"},");
        let _ = sent[index].set(Instant::now());
        writer.create(CONFIGMAPS, text.into()).await;
    }
    done.notified().await;
    let took = began.elapsed().as_secs_f64();
    let p99 = percentile(std::mem::take(&mut *times.lock()), 99);
    println!("{} {took} {p99}", delivered.load(Ordering::Relaxed));
}

/// The index of the watched object that an event line refers to.
fn watched(line: &[u8]) -> Option<usize> {
    number_after(line, b"\"name\":\"watched-")
}

/// Parses the number that follows the first occurrence of `text`.
pub fn number_after(line: &[u8], text: &[u8]) -> Option<usize> {
    let at = memchr::memmem::find(line, text)? + text.len();
    let digits = line[at..].iter().take_while(|b| b.is_ascii_digit()).count();
    std::str::from_utf8(&line[at..at + digits]).ok()?.parse().ok()
}

/// Creates pods over 32 connections and watches until the last is bound; prints pods per second
/// from the first create to the last binding seen, and the seconds the creates alone took.
async fn binds(credentials: &Credentials, total: usize) {
    let bound = bindings(credentials, total).await;
    let began = Instant::now();
    let bound = async {
        bound.await;
        began.elapsed().as_secs_f64()
    };
    let created = async {
        over(
            slice::from_ref(credentials),
            32,
            total,
            async |connection: &mut Connection, index| {
                connection.create(PODS, pod(index, "default-scheduler")).await;
            },
        )
        .await;
        began.elapsed().as_secs_f64()
    };
    let (bound, created) = tokio::join!(bound, created);
    println!("{} {created}", total as f64 / bound);
}

/// Starts watching pods. The returned future completes once `total` more pods are bound.
async fn bindings(credentials: &Credentials, total: usize) -> impl Future<Output = ()> + use<> {
    let mut connection = credentials.connect().await;
    let (_, list) = connection.get(&format!("{PODS}?limit=1")).await.expect("a list");
    let list: serde_json::Value = serde_json::from_slice(&list).expect("JSON");
    let revision = list["metadata"]["resourceVersion"].as_str().expect("a revision");
    // A pod starts to match this watch when it is bound.
    let path = format!(
        "{PODS}?watch=true&timeoutSeconds=600&fieldSelector=spec.nodeName%21%3D\
         &resourceVersion={revision}"
    );
    let response = connection.send("GET", &path, &[], Bytes::new()).await.expect("a response");
    assert_eq!(response.status(), 200);
    async move {
        let mut lines = Lines::new(response.into_body());
        let mut left = total;
        while left > 0 {
            let line = lines.next().await.expect("an open watch");
            left -= usize::from(line.starts_with(ADDED));
        }
        drop(connection);
    }
}
