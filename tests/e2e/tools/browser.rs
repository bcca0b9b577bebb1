//! Loads the demo's page in a real browser.

use crate::Test;
use crate::cluster::Cluster;
use crate::network::ingress::{Authority, DEMO, nodes};
use crate::run::{CommandOutput, eventually, finish, run};
use std::path::Path;
use std::process::Command;

pub const TESTS: &[Test] = &[("browser_trusts_an_ingress_with_tls", shows)];

/// Loads a URL, resolving its host to the node.
fn browse(home: &Path, node: &str, url: &str) -> CommandOutput {
    let resolve = format!("--host-resolver-rules=MAP *.web.example {node}");
    let profile = format!("--user-data-dir={}", home.join("profile").display());
    let mut browser = Command::new("chromium-headless-shell");
    // Chromium's sandbox needs a non-root user; the page is trusted.
    browser.args(["--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--timeout=10000"]);
    browser.args([&resolve, &profile, "--dump-dom", url]).env("HOME", home);
    finish(&mut browser, "a browser")
}

fn shows(cluster: &Cluster) {
    let namespace = cluster.namespace("browser");
    let ns = namespace.name.as_str();
    let authority = Authority::new();
    authority.certify(cluster, ns, "web", "*.web.example");
    cluster.rkubectl(&["-n", ns, "apply", "-f", DEMO]).ok();
    let rule = "*.web.example/*=web:http,tls=web";
    cluster.rkubectl(&["-n", ns, "create", "ingress", "web", "--rule", rule]).ok();
    cluster.rkubectl(&["-n", ns, "rollout", "status", "deploy/web", "--timeout=60s"]).ok();

    let home = tempfile::tempdir().expect("a directory");
    let database = home.path().join(".pki/nssdb");
    std::fs::create_dir_all(&database).expect("a directory");
    let database = format!("sql:{}", database.display());
    run("certutil", &["-d", &database, "-N", "--empty-password"]).ok();
    let node = &nodes(cluster)[0];
    let browse = || browse(home.path(), node, "https://a.web.example/");
    eventually("the untrusted certificate is rejected", 30, || {
        browse().stderr.contains("ERR_CERT_AUTHORITY_INVALID").then_some(())
    });
    let trust = ["-d", &database, "-A", "-t", "C,,", "-n", "test", "-i", authority.path()];
    run("certutil", &trust).ok();
    eventually("the browser shows the page", 30, || {
        browse().stdout.contains("Hello from rkube").then_some(())
    });
}
