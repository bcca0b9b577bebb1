//! Changing the cluster: actions, the editor and undo.

use super::{deploy, open_tab, rkubectl, start};
use crate::cluster::Cluster;

pub fn actions(cluster: &Cluster) {
    const NS: &str = "console-actions";
    let _namespace = deploy(cluster, NS, 1, "true");
    let replicas = || cluster.get(&["-n", NS, "deployment/web"], "{.spec.replicas}");
    let console = start(cluster, &["-n", NS]);
    let browser = console.log_in();
    browser.goto(&console.url(&format!("/apps/{NS}/deployment/web")));

    browser.find("button", "Scale").click();
    let dialog = browser.find("dialog", "deployment/web");
    dialog.find("spinbutton", "Replicas").fill("2");
    dialog.shows("scale deployment/web --replicas=2");
    assert_eq!(replicas(), "1");
    dialog.find("button", "Scale").click();
    dialog.shows("scaled").find("button", "Close").click();
    assert_eq!(replicas(), "2");
    browser.find("list", "Pods").wait("two pods", |text| text.matches("Running").count() == 2);

    browser.find("button", "Delete").click();
    dialog.shows("delete deployment/web").shows("2 deleted");
    browser.press("Escape");
    browser.wait("the dialog closes", || (!dialog.exists()).then_some(()));
    assert_eq!(replicas(), "2");
    // The focus has returned to the button.
    browser.press("Enter");
    dialog.find("button", "Delete").click();
    browser.page().shows("This Deployment does not exist");
    assert_eq!(replicas(), "");
}

pub fn edit_and_undo(cluster: &Cluster) {
    const NS: &str = "console-edit";
    let _namespace = deploy(cluster, NS, 1, "true");
    let image =
        || cluster.get(&["-n", NS, "deployment/web"], "{.spec.template.spec.containers[0].image}");
    let console = start(cluster, &["-n", NS]);
    let browser = console.log_in();
    rkubectl(cluster, NS, "rollout status deployment/web --timeout=60s");
    browser.goto(&console.url(&format!("/apps/{NS}/deployment/web")));
    browser.main().find("link", "Edit").click();
    let field = browser.find("textbox", "YAML");
    let plan = browser.find("region", "Review");
    let original = field.wait("the object", |text| text.contains("web:1"));

    // Only the server knows that this value is invalid.
    let policy = "imagePullPolicy: IfNotPresent";
    let line = 1 + original.lines().position(|line| line.contains(policy)).expect("the field");
    field.fill(&original.replace(policy, "imagePullPolicy: Sometimes"));
    plan.find("button", "Plan").click();
    plan.find("button", &format!("Error in line {line}")).shows("Sometimes").click();
    let caret = field.eval("this.value.slice(0, this.selectionStart).split('\\n').length");
    assert_eq!(caret, Some(line.into()));
    assert_eq!(plan.find("button", "Apply").eval("this.disabled"), Some(true.into()));

    field.fill(
        &original.replace("image: registry.rkube.local/web:1", "image: registry.rkube.local/web:2"),
    );
    browser.press("Control+Enter");
    plan.shows("1 replaced").with_text("ins", "").shows("2");
    assert_eq!(image(), "registry.rkube.local/web:1");
    plan.find("button", "Apply").click();
    plan.shows("Applied");
    assert_eq!(image(), "registry.rkube.local/web:2");

    browser.back();
    open_tab(&browser, "Timeline");
    let change = browser.find("region", "Changes and events").with_text("li.change", "web:2");
    change.shows("kubernetes-admin").shows("web:1").find("button", "Undo").click();
    let dialog = browser.find("dialog", "Undo");
    dialog.shows("web --revert=").find("button", "Undo").click();
    dialog.shows("Done");
    assert_eq!(image(), "registry.rkube.local/web:1");
}
