//! The actions on Compose services, releases and the containers of `docker run`.

use super::operations::confirm;
use super::{open_tab, rkubectl, start};
use crate::cluster::{Cluster, program};
use crate::docker::compose_project::Project;
use rkube_testing::browser::Browser;
use rkube_testing::console::Console;

const NAMESPACE: &str = "console-compose";

fn execute(browser: &Browser, name: &str, label: &str) {
    browser.find("group", &format!("Actions on {name}")).find("button", label).click();
    confirm(browser, label);
}

pub fn all(cluster: &Cluster) {
    let file = |greeting: &str| {
        format!(
            "services: {{web: {{<<: *server, stop_grace_period: 1s, environment: {{GREETING: {greeting}}}}}}}"
        )
    };
    let project = Project::new(cluster, NAMESPACE, &file("one"));
    project.progress("up --wait");
    project.write(&file("two"));
    project.progress("up --wait");
    let run = |line| rkubectl(cluster, NAMESPACE, line);
    run("docker run -d --name solo -p 18492:8080 registry.rkube.local/web:1");
    let states = || project.compose("ps -a --format {{.State}}").ok();
    let console = start(cluster, &[]);
    let browser = console.log_in();
    let page = format!("/apps/{NAMESPACE}/compose/{NAMESPACE}");

    browser.find("searchbox", "Search all names").fill("console-compose-web-1");
    browser.find("region", "Results").with_text("tr", "Job").shows("web");
    browser.goto(&console.url(&page));
    execute(&browser, "web", "Stop");
    assert_eq!(states(), "exited\n");
    execute(&browser, "web", "Start");
    browser.find("group", "Actions on web").find("button", "Scale").click();
    browser.page().with_text("dialog", "").find("spinbutton", "Replicas").fill("2");
    confirm(&browser, "Scale");
    assert_eq!(states(), "running\nrunning\n");

    open_tab(&browser, "Releases");
    browser
        .find("region", "Releases")
        .with_text("li", "Release 1")
        .find("button", "Roll back")
        .click();
    browser.page().with_text("dialog", "").shows("GREETING").shows("Volumes stay as they are");
    confirm(&browser, "Roll back");
    assert_eq!(project.sh("web", "echo $GREETING"), "one\n");
    browser.find("region", "Releases").with_text("li", "Current").shows("rollback to 1");

    browser.goto(&console.url(&format!("/apps/{NAMESPACE}/compose/docker-run")));
    execute(&browser, "solo", "Remove");
    assert_eq!(run("docker ps -a --format {{.Names}}"), "console-compose-web-1\n");
    assert!(!run("get services").contains("solo"));
    assert_eq!(browser.take_errors(), [""; 0]);

    project.file("viewer", &run("user create console-compose --role=view"));
    let console = Console::start(program("rkubectl"), project.dir.path().join("viewer"), &[]);
    let browser = console.log_in();
    browser.goto(&console.url("/"));
    browser.find("link", "Show the namespace console-compose").click();
    browser.goto(&console.url(&page));
    browser.main().shows("1 of 1 ready").shows("Running").lacks("Restart").lacks("httproutes");
}
