//! Whole applications under `rkubectl compose`: `manifests/guestbook`, and the four tiers in `compose/`.

use crate::Test;
use crate::cluster::Cluster;
use crate::run::{CommandOutput, eventually, run};
use std::collections::BTreeSet;
use std::path::Path;

pub const TESTS: &[Test] = &[
    ("guestbook_keeps_its_data_and_follows_its_files", guestbook),
    ("four_tiers_start_in_order_on_isolated_networks", tiers),
];

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Copies `manifests/guestbook` into a temporary directory, where a test may edit it.
pub fn copy_of_guestbook() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    run("cp", &["-r", &format!("{ROOT}/manifests/guestbook"), &dir.path().to_string_lossy()]).ok();
    dir
}

/// A Compose project that is removed on drop.
struct Project<'a> {
    cluster: &'a Cluster,
    name: &'a str,
    file: String,
}

impl<'a> Project<'a> {
    fn new(cluster: &'a Cluster, name: &'a str, dir: &Path) -> Self {
        Project { cluster, name, file: dir.join("compose.yaml").display().to_string() }
    }

    fn compose(&self, args: &[&str]) -> CommandOutput {
        self.cluster.rkubectl(&[&["compose", "-p", self.name, "-f", &self.file], args].concat())
    }

    /// Evaluates a JSONPath on each pod of a service.
    fn pods(&self, service: &str, jsonpath: &str) -> BTreeSet<String> {
        let selector = format!("compose.rkube.dev/service={}", service.replace('_', "-"));
        let values = format!("{{.items[*]{jsonpath}}}");
        let text = self.cluster.get(&["pods", "-n", self.name, "-l", &selector], &values);
        text.split_whitespace().map(str::to_owned).collect()
    }

    /// Whether a container of the service can open a TCP connection.
    fn connects(&self, service: &str, host: &str, port: &str) -> bool {
        self.compose(&["exec", "-T", service, "nc", "-w", "2", host, port, "-e", "true"]).code == 0
    }
}

impl Drop for Project<'_> {
    fn drop(&mut self) {
        self.compose(&["down", "-v"]);
        self.cluster.rkubectl(&["delete", "namespace", self.name, "--wait=false"]);
    }
}

/// The body of the first successful response.
pub fn fetch(url: &str) -> String {
    eventually(&format!("{url} responds"), 60, || {
        let output = run("curl", &["-sf", "--noproxy", "*", "--max-time", "20", url]);
        (output.code == 0).then_some(output.stdout)
    })
}

fn guestbook(cluster: &Cluster) {
    let copy = copy_of_guestbook();
    let dir = copy.path().join("guestbook");
    let project = Project::new(cluster, "visits", &dir);
    let up = ["up", "--wait"];
    project.compose(&up).ok();
    assert_eq!(fetch("http://localhost:8080/"), "Hello, visitor 1\n");
    cluster.rkubectl(&["-n", project.name, "why", "--exit-code"]).ok();

    let commands = project.compose(&["ps", "--no-trunc", "--format", "{{.Command}}"]).ok();
    assert_eq!(commands, "\"start\"\n\"httpd -f -v -p 8080 -h /www\"\n", "those of the images");

    std::fs::write(dir.join("public/about.txt"), "edited").unwrap();
    assert_eq!(fetch("http://localhost:8080/public/about.txt"), "edited");

    let uids = || ["web", "db"].map(|service| project.pods(service, ".metadata.uid"));
    let [web, db] = uids();
    assert_eq!((web.len(), db.len()), (1, 1));
    project.compose(&["up", "--wait", "--build"]).ok();
    assert_eq!(uids(), [web.clone(), db.clone()], "nothing has changed");

    let script = dir.join("web/index.sh");
    let edited = std::fs::read_to_string(&script).unwrap().replace("Hello", "Welcome");
    std::fs::write(script, edited).unwrap();
    project.compose(&["up", "--wait", "--build"]).ok();
    assert_eq!(fetch("http://localhost:8080/"), "Welcome, visitor 2\n");
    let [new_web, same_db] = uids();
    assert!(new_web.is_disjoint(&web) && same_db == db, "only web is replaced");

    project.compose(&["down"]).ok();
    assert!(uids().iter().all(BTreeSet::is_empty));
    project.compose(&up).ok();
    assert_eq!(fetch("http://localhost:8080/"), "Welcome, visitor 3\n");

    project.compose(&["down", "-v"]).ok();
    assert_eq!(cluster.get(&["pvc", "-n", project.name], "{.items[*].metadata.name}"), "");
    assert!(dir.join("public/about.txt").exists());
}

fn tiers(cluster: &Cluster) {
    let project = Project::new(cluster, "tiers", &Path::new(ROOT).join("tests/e2e/docker/compose"));
    project.compose(&["up", "--wait"]).ok();
    // The request passes the proxy and the application, and reads what the migration wrote.
    assert_eq!(fetch("http://localhost:8090/"), "42 orders\n");
    assert_eq!(
        project.pods("migrate", ".status.containerStatuses[0].state.terminated.reason"),
        ["Completed".to_owned()].into()
    );
    cluster.rkubectl(&["-n", project.name, "why", "--exit-code"]).ok();
    assert_eq!(project.pods("app_server", ".spec.nodeName").len(), 3, "replicas are spread");

    let lookup = |service, name| project.compose(&["exec", "-T", service, "nslookup", name]);
    let addresses = lookup("proxy", "app_server").ok();
    assert!(addresses.contains("127.0.0.11"), "{addresses}");
    for address in project.pods("app_server", ".status.podIP") {
        assert!(addresses.contains(&address), "{address} is missing from {addresses}");
    }

    let database = project.pods("orders_db", ".status.podIP").pop_first().expect("a pod");
    assert!(project.connects("app_server", &database, "5432"));
    assert!(!project.connects("proxy", &database, "5432"), "the proxy is not on `back`");
    assert!(!lookup("proxy", "orders_db").stdout.contains(&database));
    // A published port admits everyone, but `back` is internal.
    let proxy = project.pods("proxy", ".status.podIP").pop_first().expect("a pod");
    assert!(project.connects("app_server", &proxy, "80"));
    assert!(!project.connects("orders_db", &proxy, "80"));
}
