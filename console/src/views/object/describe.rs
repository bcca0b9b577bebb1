//! What `rkubectl describe` prints about an object.

use super::Subject;
use crate::console::Console;
use crate::page::Page;
use crate::ui;
use maud::{Html, html};
use rkube_api::kinds::POD;
use rkube_api::object::text;
use rkube_api::selector::LabelSelector;
use rkube_api::text::shortened;
use rkube_cli::client::{TABLE, query};
use rkube_cli::error::{Error, Result};
use std::time::Duration;

const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The command holds all pods that it reads in memory.
const MAX_PODS: usize = 300;
const MAX_OUTPUT_BYTES: usize = 128 << 10;

pub fn panel(page: &Page, subject: &Subject) -> Html {
    let command = subject.command("describe", &[]);
    let pods = pods_path(subject);
    let shown = ui::command(page, &command);
    let output =
        page.poll(&format!("{command} {pods:?}"), REFRESH_INTERVAL, async move |console| {
            if let Some(path) = &pods {
                check_pod_count(console, path).await?;
            }
            let output = console.execute(&command, "").await?;
            match output.code {
                0 => Ok(shortened(&output.stdout, MAX_OUTPUT_BYTES)),
                _ => Err(Error::msg(output.stderr.trim())),
            }
        });
    html! {
        (ui::panel("Description", || Ok(html! { pre.flush.document tabindex="0" { (output?) } })))
        (shown)
    }
}

/// A request for the first of the pods that the command would read, if it reads any.
fn pods_path(subject: &Subject) -> Option<String> {
    let selector = match (subject.resource.group.as_str(), subject.resource.kind.as_str()) {
        ("", "Node") => Some(("fieldSelector", format!("spec.nodeName={}", subject.name))),
        ("", "PersistentVolumeClaim" | "ReplicationController") => None,
        ("apps", "ReplicaSet" | "StatefulSet" | "DaemonSet") => {
            let selector = LabelSelector::from_value(&subject.object["spec"]["selector"]);
            selector.ok().map(|selector| ("labelSelector", selector.to_string()))
        }
        _ => return None,
    };
    let mut pairs = vec![("includeObject", "None".into()), ("limit", MAX_PODS.to_string())];
    pairs.extend(selector);
    Some(POD.collection(subject.namespace) + &query(&pairs))
}

async fn check_pod_count(console: &Console, path: &str) -> Result<()> {
    let first = match console.http.get_as(path, TABLE).await {
        // The command cannot read them either.
        Err(error) if error.is_forbidden() => return Ok(()),
        result => result?,
    };
    match text(&first["metadata"]["continue"]) {
        "" => Ok(()),
        _ => Err(Error::msg(format!(
            "The description would read more than {MAX_PODS} pods. Run the command below in a terminal."
        ))),
    }
}
