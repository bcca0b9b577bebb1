//! `rkubectl console` in headless Chromium. Each duration ends in the frame that shows the result.

use crate::connection::{Credentials, Lines};
use crate::explain::{NODES, fill};
use crate::process::{Server, block_on, median, memory_mb, percentile, rkubectl_path};
use crate::scale::HollowNodes;
use crate::{Measurement, Target};
use memchr::memmem;
use rkube_testing::browser::Browser;
use rkube_testing::console::Console;
use serde_json::json;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const ROUNDS: usize = 7;
const CHANGES: usize = 21;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(2);
/// Shorter than the driver's timeout for a call.
const FRAME_TIMEOUT: Duration = Duration::from_secs(50);
const PODS: &str = "/api/v1/namespaces/default/pods";

/// JavaScript conditions.
const VIEW_IS_COMPLETE: &str =
    "document.querySelector('main .panel') && !document.querySelector('main .loading')";
const LIST_HAS_ROWS: &str = "document.querySelector('main tbody tr')";
const LIST_IS_COMPLETE: &str =
    "/^10,?000 objects$/.test(document.querySelector('.list-summary span')?.textContent)";

pub fn all() -> Vec<Measurement> {
    let status = Command::new("ip").args(["link", "set", "lo", "up"]).status();
    assert!(status.expect("ip").success(), "no loopback");
    let (server, _) = Server::start();
    let nodes = HollowNodes::start(&server, NODES);
    let browser = Browser::start();
    let mut results = vec![first_view(&server, &browser), assets(&browser)];
    block_on(fill(&server));
    results.extend(large_cluster(&server, &browser));
    nodes.stop();
    server.stop();
    results
}

fn start(server: &Server) -> Console {
    Console::start(rkubectl_path(), server.kubeconfig(), &[])
}

fn milliseconds(began: Instant) -> f64 {
    began.elapsed().as_secs_f64() * 1e3
}

/// Waits for the first frame in which `condition` is true.
fn wait_for_frame(browser: &Browser, condition: &str) {
    let is_met = browser.eval(&format!(
        "(async deadline => {{
            do await new Promise(requestAnimationFrame); while (!({condition}) && Date.now() < deadline);
            return Date.now() < deadline;
        }})(Date.now() + {})",
        FRAME_TIMEOUT.as_millis()
    ));
    assert!(
        is_met == true,
        "not within {FRAME_TIMEOUT:?}: {condition}\n{:?}",
        browser.main().text()
    );
}

/// Loads a URL, and returns the time until each of the conditions is true.
fn load<const N: usize>(browser: &Browser, url: &str, conditions: [&str; N]) -> [f64; N] {
    browser.goto("about:blank");
    let began = Instant::now();
    browser.call("Page.navigate", json!({ "url": url }));
    conditions.map(|condition| {
        wait_for_frame(browser, condition);
        milliseconds(began)
    })
}

/// The median of each column of `ROUNDS` samples.
fn medians<const N: usize>(mut sample: impl FnMut() -> [f64; N]) -> [f64; N] {
    let samples = Vec::from_iter((0..ROUNDS).map(|_| sample()));
    std::array::from_fn(|column| median(samples.iter().map(|sample| sample[column]).collect()))
}

/// From opening the link of a new process until the overview has no placeholder.
fn first_view(server: &Server, browser: &Browser) -> Measurement {
    let [floor, value] = medians(|| {
        let console = start(server);
        let [floor] = load(browser, &console.url("/assets/logo.svg"), ["true"]);
        [floor, load(browser, &console.link, [VIEW_IS_COMPLETE])[0]]
    });
    Measurement {
        name: "console: first view, 200 nodes",
        value,
        unit: "ms",
        target: Target::Below(300.0),
        note: format!("one static file: {floor:.0} ms"),
    }
}

/// The files that the browser has loaded for the present page, which are those of all views.
fn assets(browser: &Browser) -> Measurement {
    let sizes = browser.eval(
        "[...new Map(performance.getEntries().filter(entry => entry.decodedBodySize)
            .map(entry => [entry.name, entry.decodedBodySize / 1000])).values()]",
    );
    let sizes: Vec<f64> = serde_json::from_value(sizes).expect("numbers");
    Measurement {
        name: "console: assets",
        value: sizes.iter().sum(),
        unit: "KB",
        target: Target::Below(200.0),
        note: format!("{} files, neither minified nor compressed", sizes.len()),
    }
}

fn large_cluster(server: &Server, browser: &Browser) -> Vec<Measurement> {
    let [get, get_memory] = medians(|| run(server, "get pods -A"));
    let [why, why_memory] = medians(|| run(server, "why -A"));
    let console = start(server);
    let idle = memory_mb(console.pid(), "VmHWM:");
    let [overview] = load(browser, &console.link, [VIEW_IS_COMPLETE]);
    let open = |path: &str| medians(|| load(browser, &console.url(path), [VIEW_IS_COMPLETE]))[0];
    let again = open("/");
    let application = open("/apps/default/deployment/web-1");
    let [rows, list] = medians(|| {
        load(browser, &console.url("/resources/pods"), [LIST_HAS_ROWS, LIST_IS_COMPLETE])
    });
    let (watched, shown) = block_on(changes(server, browser));
    let duration = |name, value, limit, note| Measurement {
        name,
        value,
        unit: "ms",
        target: Target::Below(limit),
        note,
    };
    let slowest = percentile(shown.clone(), 99);
    vec![
        duration(
            "console: list of 10,000 pods",
            list,
            1000.0,
            format!("first rows after {rows:.0} ms; rkubectl get pods -A: {get:.0} ms"),
        ),
        duration(
            "  a new pod until it is in that list",
            median(shown),
            200.0,
            format!(
                "slowest of {CHANGES}: {slowest:.0} ms; a raw watch: {:.0} ms",
                median(watched)
            ),
        ),
        duration(
            "  first overview, with findings",
            overview,
            3000.0,
            format!("later loads: {again:.0} ms; rkubectl why -A: {why:.0} ms"),
        ),
        duration(
            "  page of one Deployment",
            application,
            1000.0,
            "all pods are in its namespace".into(),
        ),
        Measurement {
            name: "  peak memory after these pages",
            value: memory_mb(console.pid(), "VmHWM:"),
            unit: "MB",
            target: Target::Below(100.0),
            note: format!(
                "{idle:.0} MB at the start; get pods -A: {get_memory:.0} MB; why -A: {why_memory:.0} MB"
            ),
        },
    ]
}

/// Creates pods one after the other. Returns the times from each request until a watch reports the pod, and until the
/// open list shows it.
async fn changes(server: &Server, browser: &Browser) -> (Vec<f64>, Vec<f64>) {
    let credentials = Credentials::read(&server.kubeconfig()).expect("a kubeconfig");
    let mut writer = credentials.connect().await;
    let mut watcher = credentials.connect().await;
    let path = format!("{PODS}?watch=true&labelSelector=added");
    let response = watcher.send("GET", &path, &[], Default::default()).await.expect("a watch");
    let mut events = Lines::new(response.into_body());
    let mut watched = Vec::new();
    let mut shown = Vec::new();
    for index in 0..CHANGES {
        // The name sorts first, so that the row is on the first page.
        let name = format!("added-{index:02}");
        let pod = json!({
            "metadata": {"name": name, "labels": {"added": "true"}},
            "spec": {"containers": [{"name": "c", "image": "registry.rkube.local/web:1"}]},
        });
        let began = Instant::now();
        writer.create(PODS, pod.to_string().into()).await;
        while memmem::find(events.next().await.expect("an event"), name.as_bytes()).is_none() {}
        watched.push(milliseconds(began));
        wait_for_frame(
            browser,
            &format!("document.querySelector('tbody').textContent.includes('{name}')"),
        );
        shown.push(milliseconds(began));
    }
    (watched, shown)
}

/// Runs an rkubectl command, and returns its duration and its peak memory in MB.
fn run(server: &Server, line: &str) -> [f64; 2] {
    let began = Instant::now();
    let mut child = Command::new(rkubectl_path())
        .args(line.split(' '))
        .env("KUBECONFIG", server.kubeconfig())
        .stdout(Stdio::null())
        .spawn()
        .expect("rkubectl");
    let mut peak: f64 = 0.0;
    while child.try_wait().expect("a child").is_none() {
        peak = peak.max(memory_mb(child.id(), "VmHWM:"));
        std::thread::sleep(SAMPLE_INTERVAL);
    }
    assert!(child.wait().expect("a child").success(), "{line}");
    [milliseconds(began), peak]
}
