//! Benchmarks of the API server alone: startup, writes, reads, lists and watches.

use crate::process::{Server, cpu_us, load, median, rkube};
use crate::{Measurement, Target};
use std::io::{BufRead, BufReader, Seek, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

/// Time from process start to API ready, on a fresh data directory.
pub fn start() -> Vec<Measurement> {
    // The first start only warms the page cache.
    Server::start().0.stop();
    let fresh = median(
        (0..5)
            .map(|_| {
                let (server, took) = Server::start();
                server.stop();
                took.as_secs_f64() * 1000.0
            })
            .collect(),
    );
    vec![
        Measurement {
            name: "process start to API ready (p50 of 5)",
            value: fresh,
            unit: "ms",
            target: Target::Below(150.0),
            note: "fresh data directory, certificates generated".into(),
        },
        Measurement {
            name: "start and stop of three simulated nodes (p50 of 5)",
            value: median((0..5).map(|_| simulated_cluster_millis()).collect()),
            unit: "ms",
            target: Target::Below(1000.0),
            note: "rkube up --simulate -- true, with a fresh data directory".into(),
        },
    ]
}

fn simulated_cluster_millis() -> f64 {
    let dir = tempfile::tempdir().expect("a directory");
    let mut up = Command::new(rkube());
    up.args(["up", "--simulate", "--nodes=3", "--secure-port=0", "--data-dir"]).arg(dir.path());
    let began = Instant::now();
    assert!(up.args(["--", "true"]).status().expect("rkube up").success());
    began.elapsed().as_secs_f64() * 1000.0
}

/// Measures durable creates from 64 connections.
pub fn creates() -> Vec<Measurement> {
    let (server, _) = Server::start();
    load(&server.kubeconfig(), &["creates", "64", "5000", "warm"]);
    let before = cpu_us(server.pid());
    let total = 40_000;
    let rate = load(&server.kubeconfig(), &["creates", "64", &total.to_string(), "c"])[0];
    let cpu = (cpu_us(server.pid()) - before) / f64::from(total);
    server.stop();
    let floor = sync_floor(64 << 10);
    vec![
        Measurement {
            name: "durable creates of 1 KiB, 64 connections",
            value: rate,
            unit: "/s",
            target: Target::Above(15_000.0),
            note: format!("one fdatasync of 64 KiB at a time: {floor:.0}/s"),
        },
        Measurement {
            name: "server CPU per create",
            value: cpu,
            unit: "µs",
            target: Target::Below(100.0),
            note: "TLS included".into(),
        },
    ]
}

/// Durable creates through three members, each with a third of the connections.
pub fn members() -> Vec<Measurement> {
    let servers = Server::start_members(3);
    let paths: Vec<_> = servers.iter().map(|server| server.kubeconfig()).collect();
    let paths: Vec<_> = paths.iter().map(|path| path.to_str().expect("a path")).collect();
    let all = paths.join(",");
    load(Path::new(&all), &["creates", "64", "5000", "warm"]);
    let cpu = || servers.iter().map(|server| cpu_us(server.pid())).sum::<f64>();
    let before = cpu();
    let total = 20_000;
    let measured = load(Path::new(&all), &["creates", "64", &total.to_string(), "c"]);
    let each = (cpu() - before) / f64::from(total);
    servers.into_iter().for_each(|server| drop(server.stop()));
    let figure = |name, value, unit, target, note: &str| {
        let note = note.to_owned();
        Measurement { name, value, unit, target, note }
    };
    vec![
        figure(
            "durable creates, 3 members, 64 connections",
            measured[0],
            "/s",
            Target::Above(2500.0),
            "spread over the members, which share this machine with their clients",
        ),
        figure("  p99", measured[1], "ms", Target::Below(75.0), ""),
        figure("  CPU per create, all members", each, "µs", Target::Below(450.0), "TLS included"),
    ]
}

/// Durable writes of `bytes` per second on this disk, to a preallocated file like those of the write-ahead log.
pub fn sync_floor(bytes: usize) -> f64 {
    let dir = tempfile::tempdir().expect("a directory");
    let mut file = std::fs::File::create(dir.path().join("f")).expect("a file");
    let block = vec![1; bytes];
    file.write_all(&block.repeat(500)).and_then(|()| file.sync_all()).expect("disk space");
    file.rewind().expect("its beginning");
    let began = std::time::Instant::now();
    for _ in 0..500 {
        file.write_all(&block).expect("a write");
        file.sync_data().expect("a sync");
    }
    500.0 / began.elapsed().as_secs_f64()
}

/// Measures listing 10,000 pods in each response format.
pub fn list() -> Vec<Measurement> {
    let (server, _) = Server::start();
    load(&server.kubeconfig(), &["pods", "10000"]);
    let cases = [
        ("server CPU per LIST of 10,000 pods", "json", 5, 40.0),
        ("  with gzip", "gzip", 5, 250.0),
        ("  as protobuf, the first time", "protobuf", 1, 70.0),
        ("  as protobuf, again", "protobuf", 5, 30.0),
    ];
    let results = cases.map(|(name, form, times, limit)| {
        let before = cpu_us(server.pid());
        let took = load(&server.kubeconfig(), &["lists", &times.to_string(), form]);
        Measurement {
            name,
            value: (cpu_us(server.pid()) - before) / f64::from(times) / 1000.0,
            unit: "ms",
            target: Target::Below(limit),
            note: format!("{:.1} MB in {:.0} ms", took[1] / 1e6, took[0] * 1000.0),
        }
    });
    server.stop();
    results.into()
}

/// Measures watch delivery with one writer and 1,000 watchers.
pub fn watch() -> Vec<Measurement> {
    let (server, _) = Server::start();
    let watchers = 1000;
    let writes = 500;
    let own = std::env::current_exe().expect("a path of this program");
    let mut child = Command::new(own)
        .arg("load")
        .arg(server.kubeconfig())
        .args(["watchers", &watchers.to_string(), &writes.to_string()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the load generator");
    let mut lines = BufReader::new(child.stdout.take().expect("its output")).lines();
    let mut line = || lines.next().expect("a line").expect("text");
    assert_eq!(line(), "0");
    let before = cpu_us(server.pid());
    writeln!(child.stdin.take().expect("its input")).expect("the start signal");
    let result = line();
    let cpu = cpu_us(server.pid()) - before;
    child.wait().expect("its end");
    server.stop();
    let numbers: Vec<f64> = result.split(' ').map(|n| n.parse().expect("a number")).collect();
    vec![Measurement {
        name: "server CPU per delivery, 1 writer, 1,000 watchers",
        value: cpu / numbers[0],
        unit: "µs",
        target: Target::Below(5.0),
        note: format!("{:.0} deliveries/s, p99 {:.0} ms", numbers[0] / numbers[1], numbers[2]),
    }]
}
