//! Usage, volumes, the search, the download of a log, and the actions on nodes and CronJobs.

use super::{deploy, open_tab, rkubectl, start};
use crate::cluster::Cluster;
use rkube_testing::browser::Browser;
use rkube_testing::run::eventually;
use serde_json::json;

const NAMESPACE: &str = "console-operations";

fn search(browser: &Browser, words: &str, name: &str) {
    browser.find("searchbox", "Search all names").fill(words);
    browser.find("region", "Results").find("link", name).click();
    browser.main().with_text("h1", name).shows(name);
}

/// Opens the dialog of an action, and confirms it.
fn execute(browser: &Browser, label: &str) {
    browser.main().find("button", label).click();
    confirm(browser, label);
}

/// Confirms the open dialog, and closes it after the action has succeeded.
pub fn confirm(browser: &Browser, label: &str) {
    let dialog = browser.page().with_text("dialog", "");
    dialog.find("button", label).click();
    dialog.shows("Done").find("button", "Close").click();
}

pub fn all(cluster: &Cluster) {
    let _namespace = deploy(cluster, NAMESPACE, 1, "echo 'first line: ü'; seq 20000");
    let run = |line| rkubectl(cluster, NAMESPACE, line);
    run("autoscale deploy/web --min=1 --max=4");
    run("create cronjob nightly --image=registry.rkube.local/web:1 --schedule=@yearly -- true");
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "notes", "namespace": NAMESPACE},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
    cluster.apply(&claim.to_string());
    run("rollout status deploy/web");
    let console = start(cluster, &["-n", NAMESPACE]);
    let browser = console.log_in();

    search(&browser, "night cronjob", "nightly");
    execute(&browser, "Run now");
    assert!(run("get jobs -o name").starts_with("job.batch/nightly-now-"));
    execute(&browser, "Suspend");
    execute(&browser, "Resume");
    assert_eq!(run("get cronjob nightly -o jsonpath={.spec.suspend}"), "false");

    search(&browser, "we deployment", "web");
    browser.find("region", "Memory").shows("Peak");
    browser.main().find("button", "Scale").click();
    browser
        .page()
        .with_text("dialog", "")
        .shows("The autoscaler web keeps this number between 1 and 4");
    browser.press("Escape");
    let downloads = tempfile::tempdir().unwrap();
    browser.call(
        "Page.setDownloadBehavior",
        json!({"behavior": "allow", "downloadPath": downloads.path()}),
    );
    open_tab(&browser, "Logs");
    browser.main().shows("20000").find("button", "Download").click();
    let log = eventually("the download", 30, || {
        std::fs::read_to_string(downloads.path().join("web.log")).ok()
    });
    assert!(log.contains("first line: ü\n") && log.contains(" 20000\n"), "{}", log.len());

    let menu = browser.find("navigation", "Main");
    menu.find("link", "Volumes").click();
    browser.find("region", "Volumes").with_text("tr", "notes").shows("Not covered");
    menu.find("link", "Pods").click();
    browser.main().find("link", "Memory").click();
    browser.main().with_text("tbody tr:first-child", "").shows("web-").shows("iB");

    let node = run("get pods -l app=web -o jsonpath={..nodeName}");
    let day = format!("/rkube/v1/usage?node={node}");
    eventually("a sample of the pod", 150, || {
        cluster.rkubectl(&["get", "--raw", &day]).ok().contains(NAMESPACE).then_some(())
    });
    browser.main().find("checkbox", "All columns").click();
    browser.main().find("link", &node).click();
    browser.find("region", "CPU").shows("Allocatable");
    browser.find("region", "Busiest pods").shows(" at ");
    browser.main().find("button", "Drain").click();
    let dialog = browser.page().with_text("dialog", "");
    dialog.shows("web").find("button", "Drain").click();
    dialog.shows("drained");
    run(&format!("uncordon {node}"));
    assert_eq!(browser.take_errors(), [""; 0]);
}
