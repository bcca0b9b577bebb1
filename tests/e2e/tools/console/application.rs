//! The page of an application: its problems, its log and its terminal.

use super::{deploy, open_tab, open_terminal, pod_names, rkubectl, start};
use crate::cluster::Cluster;

const MAILER: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: mailer, namespace: console-broken}
spec:
  selector: {matchLabels: {app: mailer}}
  template:
    metadata: {labels: {app: mailer}}
    spec:
      containers:
      - {name: mailer, image: 'registry.rkube.local/web:1', envFrom: [configMapRef: {name: smtp}]}
";

pub fn broken(cluster: &Cluster) {
    const NS: &str = "console-broken";
    let _namespace = cluster.namespace(NS);
    rkubectl(cluster, NS, "create deployment healthy --image=registry.rkube.local/web:1");
    let console = start(cluster, &["-n", NS]);
    let browser = console.log_in();
    let problems = browser.find("region", "Problems");
    problems.shows("No problems found");

    cluster.apply(MAILER);
    let remedy = "create configmap smtp";
    problems.shows("does not exist").shows(remedy).lacks("healthy");
    problems.find("link", "deployment/mailer").click();
    browser.find("heading", "mailer").shows("mailer");
    assert!(browser.url().contains(&format!("/apps/{NS}/deployment/mailer")), "{}", browser.url());
    problems.shows(remedy);

    rkubectl(cluster, NS, remedy);
    browser.find("list", "Pods").shows("Running");
    browser.main().lacks(remedy);
    browser.back();
    problems.shows("No problems found");
}

pub fn logs(cluster: &Cluster) {
    const NS: &str = "console-logs";
    let _namespace = deploy(cluster, NS, 2, "echo started $HOSTNAME; echo an unrelated line");
    let console = start(cluster, &["-n", NS]);
    let browser = console.log_in();
    browser.find("navigation", "Main").find("link", "Applications").click();
    browser.find("region", "Applications").find("link", "web").click();
    open_tab(&browser, "Logs");
    let log = browser.find("log", "");
    let shows_starts = |count: usize| {
        log.wait(&format!("{count} starts"), |text| text.matches("started web-").count() == count);
        for pod in pod_names(cluster, NS) {
            log.shows(&format!("started {pod}"));
        }
    };
    shows_starts(2);
    log.shows("unrelated");

    browser.press("/");
    browser.type_text("STARTED");
    log.lacks("unrelated").with_text("mark", "").shows("started");

    let deleted = &pod_names(cluster, NS)[0];
    rkubectl(cluster, NS, &format!("delete pod {deleted}"));
    shows_starts(3);
    log.shows(&format!("started {deleted}")).lacks("unrelated");
}

pub fn terminal(cluster: &Cluster) {
    const NS: &str = "console-terminal";
    let _namespace = deploy(cluster, NS, 1, "true");
    let console = start(cluster, &["-n", NS]);
    let browser = console.log_in();
    browser.goto(&console.url(&format!("/apps/{NS}/deployment/web")));
    let screen = open_terminal(&browser);
    browser.type_text("echo sum=$((40 + 2))\n");
    screen.shows("sum=42");

    browser.type_text("vi /tmp/note\n");
    screen.shows("- /tmp/note").lacks("sum=42");
    browser.type_text("ifirst linx");
    browser.press("Backspace");
    browser.type_text("e\nsecond line");
    screen.shows("I /tmp/note").shows("second line");
    browser.press("Escape");
    screen.shows("- /tmp/note");
    browser.type_text(":wq\n");
    screen.shows("sum=42");
    assert_eq!(
        rkubectl(cluster, NS, "exec deploy/web -- cat /tmp/note"),
        "first line\nsecond line\n"
    );

    browser.type_text("top\n");
    screen.shows("Load average").shows("httpd");
    browser.press("Control+c");
    screen.wait("a prompt", |text| text.trim_end().ends_with('#'));
    browser.type_text("exit 3\n");
    browser.main().shows("exited with code 3");
}

pub fn limited_user(cluster: &Cluster) {
    const NS: &str = "console-limited";
    let _namespace = deploy(cluster, NS, 1, "true");
    let resources = "deployments,replicasets,pods,services,ingresses";
    rkubectl(
        cluster,
        NS,
        &format!("create role reader --verb=get,list,watch --resource={resources}"),
    );
    rkubectl(cluster, NS, "create rolebinding reader --role=reader --user=alice");
    let console = start(cluster, &["-n", NS, "--as=alice"]);
    let browser = console.log_in();
    browser.find("banner", "").shows("alice");
    browser.goto(&console.url(&format!("/apps/{NS}/deployment/web")));
    browser.find("region", "Recent events").shows("Access denied");
    browser.find("region", "Resources").shows("Running");
    browser.find("region", "Details").shows("web:1");

    browser.main().lacks("Delete").lacks("Restart").lacks("Edit");
}
