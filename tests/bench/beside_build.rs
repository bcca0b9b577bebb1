//! Benchmark of a site's latency while a build uses all cores of its node, compared with the idle node.
//!
//! One client sends a request every few milliseconds through the Ingress proxy, so the site is mostly asleep.

use crate::builds::{BASE_IMAGE, rkubectl};
use crate::ingress::{addresses, until_served};
use crate::process::{block_on, median};
use crate::up::Up;
use crate::{Measurement, Target};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{IpAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

const ROUNDS: usize = 5;
const REQUESTS: usize = 1000;
const REQUEST_INTERVAL: Duration = Duration::from_millis(5);
/// The line that the build prints once its loops run.
const BUSY: &str = "loops-42";

pub fn latency() -> Vec<Measurement> {
    let up = Up::start(1);
    let (node, _) = block_on(addresses(&up));
    for line in [
        &format!("create deployment web --image={BASE_IMAGE}"),
        "expose deployment web --port=8080",
        "create ingress web --default-backend=web:8080",
    ] {
        let output = rkubectl(&up, &Vec::from_iter(line.split(' '))).output().expect("rkubectl");
        assert!(output.status.success(), "{line}: {output:?}");
    }
    until_served(&format!("http://{node}/"));
    let context = tempfile::tempdir().expect("a directory");
    let mut idle = Vec::new();
    let mut busy = Vec::new();
    for _ in 0..ROUNDS {
        idle.push(p99_ms(node));
        let mut build = start_build(&up, context.path());
        busy.push(p99_ms(node));
        assert!(build.try_wait().expect("a child").is_none(), "the build ended too early");
        stop_build(build);
    }
    up.stop();
    let idle = median(idle);
    let busy = median(busy);
    vec![Measurement {
        name: "p99 of a site during a build, idle = 1",
        value: busy / idle,
        unit: "times",
        target: Target::Below(3.0),
        note: format!("{busy:.2} ms; idle: {idle:.2} ms"),
    }]
}

/// Starts an endless build with two busy loops for each core, and waits until they run.
fn start_build(up: &Up, context: &Path) -> Child {
    let loops = 2 * std::thread::available_parallelism().expect("a number of cores").get();
    let dockerfile = format!(
        "FROM {BASE_IMAGE}\nRUN for i in $(seq {loops}); do yes >/dev/null & done; echo loops-$((6 * 7)); wait\n"
    );
    std::fs::write(context.join("Dockerfile"), dockerfile).expect("a file");
    let mut command = rkubectl(up, &["build", "--progress=plain"]);
    let mut build = command.arg(context).stderr(Stdio::piped()).spawn().expect("rkubectl");
    let mut progress = BufReader::new(build.stderr.as_mut().expect("a pipe")).lines();
    assert!(progress.any(|line| line.expect("text").contains(BUSY)), "the build failed");
    build
}

/// Returns once the loops have ended, so that the next round finds the node idle.
fn stop_build(mut build: Child) {
    build.kill().expect("a running build");
    build.wait().expect("its end");
    let has_ended = || rkube_testing::run::run("pgrep", &["-x", "yes"]).stdout.is_empty();
    rkube_testing::run::eventually("the loops end", 30, || has_ended().then_some(()));
}

fn p99_ms(node: IpAddr) -> f64 {
    let request = |_| {
        std::thread::sleep(REQUEST_INTERVAL);
        let began = Instant::now();
        let mut stream = TcpStream::connect((node, 80)).expect("a connection");
        let request = b"GET / HTTP/1.1\r\nHost: site\r\nConnection: close\r\n\r\n";
        stream.write_all(request).expect("a request");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        began.elapsed()
    };
    let mut times = Vec::from_iter((0..REQUESTS).map(request));
    times.sort_unstable();
    times[REQUESTS * 99 / 100].as_secs_f64() * 1000.0
}
