//! What must hold in every view: untrusted text stays text, controls have names, and the page fits a phone.

use super::{deploy, open_terminal, rkubectl, start};
use crate::cluster::Cluster;
use rkube_testing::browser::Browser;
use serde_json::json;

const NS: &str = "console-views";
/// Leaves an attribute's value and adds an element. The names of RBAC objects may contain all of this.
const MARKUP: &str = "\"><img src=injected onerror=alert(1)>";

/// The markup, tagged with the place that it is put in.
fn markup(place: &str) -> String {
    format!("{place}{MARKUP}")
}

/// The number of pixels by which the page or its dialog is too wide. Some elements adapt in the next frame.
const OVERFLOW: &str = "(async () => {
    for (const _ of [1, 2]) await new Promise(requestAnimationFrame);
    return Math.max(...[...document.querySelectorAll('html, dialog')].map(box => box.scrollWidth - box.clientWidth));
})()";

/// Waits until the page shows `expected` and no placeholder. Returns its defects at a phone's and a desktop's width.
#[track_caller]
fn inspect(browser: &Browser, expected: &str) -> Vec<String> {
    browser.page().shows(expected);
    browser.wait_until("!document.querySelector('[aria-label=Loading]')");
    let url = browser.url();
    assert_eq!(
        browser.eval("document.querySelectorAll('[src=injected], [onerror]').length"),
        0,
        "{url}"
    );
    let mut defects = Vec::new();
    for width in [400, 1280] {
        browser.resize(width, 800);
        browser.wait_until(&format!("innerWidth == {width}"));
        let overflow = browser.eval(OVERFLOW);
        let unnamed = browser.unnamed_controls();
        if overflow != 0 || !unnamed.is_empty() {
            defects.push(format!(
                "{url} at {width} px: {overflow} px too wide; without a name: {unnamed:?}"
            ));
        }
    }
    defects
}

/// Creates objects with markup wherever the API accepts it, which is not in labels.
fn populate(cluster: &Cluster) {
    let object = |api_version: &str, kind: &str, name: &str, mut fields: serde_json::Value| {
        let annotations = json!({"note": markup("annotation")});
        fields["metadata"] = json!({"name": name, "namespace": NS, "annotations": annotations});
        fields["apiVersion"] = api_version.into();
        fields["kind"] = kind.into();
        fields
    };
    let uid = cluster.get(&["-n", NS, "deployment/web"], "{.metadata.uid}");
    let crash = json!({"restartPolicy": "Never", "containers": [{
        "name": "crash", "image": "registry.rkube.local/web:1",
        "command": ["sh", "-c", format!("echo '{}'; exit 1", markup("crash"))],
    }]});
    let now = jiff::Timestamp::now().strftime("%FT%TZ").to_string();
    let items = [
        object("rbac.authorization.k8s.io/v1", "Role", &markup("name"), json!({})),
        object("v1", "ConfigMap", "page", json!({"data": {"index.html": markup("value")}})),
        object("v1", "Pod", "crash", json!({ "spec": crash })),
        object(
            "v1",
            "Event",
            "web.markup",
            json!({
                "involvedObject": {
                    "apiVersion": "apps/v1", "kind": "Deployment", "namespace": NS, "name": "web", "uid": uid,
                },
                "type": "Warning", "reason": markup("reason"), "message": markup("event"),
                "firstTimestamp": now, "lastTimestamp": now, "count": 1,
            }),
        ),
    ];
    cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string());
    rkubectl(cluster, NS, "expose deployment/web --port=8080");
    rkubectl(cluster, NS, "create ingress web --rule=views.console.test/*=web:8080");
    let author = markup("author");
    let cause = format!("kubernetes.io/change-cause={}", markup("cause"));
    let flags = ["-n", NS, "--as", &author, "--as-group=system:masters"];
    cluster.rkubectl(&[&flags[..], &["annotate", "deployment/web", &cause]].concat()).ok();
    cluster.rkubectl(&["-n", NS, "label", "deployment/web", &format!("note={MARKUP}")]).fails();
}

pub fn all(cluster: &Cluster) {
    let _namespace =
        deploy(cluster, NS, 1, &format!("echo '{}' | tee /tmp/markup", markup("output")));
    populate(cluster);
    let console = start(cluster, &["--as", &markup("user"), "--as-group=system:masters"]);
    let browser = console.log_in();
    browser.find("banner", "").shows(&markup("user"));

    let mut defects = Vec::new();
    let mut check = |expected: &str| defects.extend(inspect(&browser, expected));
    let app = format!("/apps/{NS}/deployment/web");
    let config = format!("/objects/{NS}/configmap/page");
    for (path, expected) in [
        (format!("/?ns={NS}"), markup("crash")),
        (format!("/apps?ns={NS}"), "web:1".into()),
        (app.clone(), markup("event")),
        (format!("{app}/logs"), markup("output")),
        (format!("{app}/revisions"), markup("cause")),
        (format!("{app}/timeline"), markup("author")),
        (format!("/timeline?ns={NS}"), markup("name")),
        ("/resources".into(), "ConfigMaps".into()),
        (format!("/resources/events?ns={NS}"), markup("reason")),
        (format!("/resources/pods?ns={}", markup("namespace")), markup("namespace")),
        (format!("/resources/pods?selector={MARKUP}"), "Invalid label selector".into()),
        ("/objects/-/node/node-1".into(), "Conditions".into()),
        (config.clone(), markup("value")),
        (format!("{config}?tab=yaml"), markup("annotation")),
        (format!("{config}?tab=describe"), markup("value")),
        (format!("/editor/{NS}/configmap/page"), markup("annotation")),
        (format!("/search?ns={NS}&find=role"), markup("name")),
        (format!("/volumes?ns={NS}"), "No volumes".into()),
        ("/editor".into(), "Plan before you apply".into()),
        (format!("/resources/roles.rbac.authorization.k8s.io?ns={NS}"), markup("name")),
    ] {
        browser.goto(&console.url(&path));
        check(&expected);
    }

    // A name with markup also survives links, messages and commands.
    browser.main().find("link", &markup("name")).click();
    check(&markup("annotation"));
    browser.find("button", "Delete").click();
    let dialog = browser.find("dialog", &markup("name"));
    check("1 to delete");
    dialog.find("button", "Delete").click();
    dialog.shows("Done");
    assert_eq!(cluster.get(&["-n", NS, "roles"], "{.items}"), "[]");

    browser.goto(&console.url(&app));
    open_terminal(&browser);
    browser.type_text("cat /tmp/markup\n");
    check(&markup("output"));
    assert!(defects.is_empty(), "{}", defects.join("\n"));
}
