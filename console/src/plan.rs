//! Plans: simulates a command on a copy of the cluster, and shows the report in the words of `rkubectl plan`.

use crate::command::{Command, Prepared};
use crate::console::Console;
use crate::diff;
use crate::ui::{self, Tone};
use maud::{Html, html};
use rkube_api::terminal::escape;
use rkube_cli::context::Context;
use rkube_cli::error::Result;
use rkube_cli::plan_text::{self, Section};
use rkube_cli::simulation;
use rkube_wire::plan::{Action, Change, Report};

/// Further changes are only counted.
const MAX_CHANGES_BYTES: usize = 100_000;
/// Further entries of a section are only counted.
const MAX_ENTRIES: usize = 50;
/// Of longer output, the end is shown, which has the errors.
const MAX_OUTPUT_BYTES: usize = 16_000;

/// What a command would do.
pub struct Simulated {
    pub report: Report,
    /// A command that fails may have made some of its changes.
    pub result: Result<()>,
    /// What the command reports that it cannot do, such as restoring the data of a volume.
    pub notes: Vec<String>,
}

/// Runs a command on a copy of the cluster. Returns `None` if the server offers no plans.
pub async fn simulate(console: &Console, command: Command) -> Result<Option<Simulated>> {
    let work = async move |context: Context| {
        let Prepared { context, verb, stdout, .. } = Prepared::new(&context, &command, "")?;
        let planned = simulation::on_copy(&context, async |simulation| {
            // The simulation's own context discards the output.
            let copy =
                simulation.copy.for_command(context.flags.namespace.clone(), context.io.clone());
            simulation.while_settling(Box::pin(rkube_kubectl::execute(&copy, verb))).await
        });
        let (report, result) = match planned.await {
            Err(error) if simulation::is_unavailable(&error) => return Ok(None),
            planned => planned?,
        };
        let output = stdout.text();
        let notes = output.lines().filter_map(|line| line.strip_prefix("Note: "));
        Ok(Some(Simulated { report, result, notes: notes.map(Into::into).collect() }))
    };
    console.offload(work).await
}

/// The changes of a report and their consequences. Objects in `namespace` are shown without it.
pub fn report(report: &Report, namespace: &str) -> Html {
    let mut bytes = 0;
    let changes = report.changes.iter().map(|entry| change(entry, namespace));
    let changes = Vec::from_iter(changes.take_while(|markup| {
        let fits = bytes < MAX_CHANGES_BYTES;
        bytes += ui::length(markup);
        fits
    }));
    let (harmful, others): (Vec<_>, Vec<_>) =
        plan_text::sections(report, namespace).into_iter().partition(|section| section.is_harmful);
    html! {
        div.plan {
            p { strong { (plan_text::summary(report)) } }
            @if let Some(limit) = &report.limit {
                (ui::notice(Tone::Warning, html! { "The plan is incomplete: " (limit) }))
            }
            @for entry in &harmful { div.notice.warning { (Tone::Warning.icon()) (section(entry)) } }
            @if report.has_changes() {
                ul.changes {
                    @for change in &changes { (change) }
                    (remainder(report.changes.len() - changes.len()))
                }
            }
            @for entry in &others { (section(entry)) }
        }
    }
}

fn change(change: &Change, namespace: &str) -> Html {
    let tone = match change.action {
        Action::Create => Tone::Ok,
        Action::Update => Tone::Progress,
        Action::Replace => Tone::Warning,
        Action::Delete => Tone::Error,
    };
    html! {
        li {
            div {
                (ui::badge(tone, plan_text::verb(change.action))) " "
                code { (escape(&plan_text::name(&change.object, namespace))) }
            }
            (diff::fields(&change.diff))
            @if change.diff_hidden { p.muted { "You may not read its fields." } }
        }
    }
}

fn section(section: &Section) -> Html {
    html! {
        div.consequences {
            h3 { (section.title) }
            ul {
                @for entry in section.entries.iter().take(MAX_ENTRIES) { li { (escape(entry)) } }
                (remainder(section.entries.len().saturating_sub(MAX_ENTRIES)))
            }
        }
    }
}

fn remainder(count: usize) -> Html {
    html! { @if count > 0 { li.muted { "… and " (count) " more" } } }
}

/// Stands for a plan or a command that has not finished.
pub fn waiting(text: &str) -> Html {
    html! { p.waiting { (text) } }
}

/// What a command printed, under a title.
pub fn output(tone: Tone, title: &str, text: &str) -> Html {
    let text = text.trim_end();
    let start = text.len().saturating_sub(MAX_OUTPUT_BYTES);
    let end = (start..text.len()).find_map(|start| text.get(start..)).unwrap_or_default();
    ui::notice(tone, html! { strong { (title) } samp.output { @if start > 0 { "…" } (end) } })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, MARKUP};
    use serde_json::json;

    #[tokio::test]
    async fn command_is_simulated_on_the_copy_in_its_namespace() {
        let command = Command::new("shop", ["delete", "pod/web", "--wait=false"]);
        let page = testing::page("/", |target| match target.strip_prefix("/rkube/v1/plans")? {
            "" | "/1/settle" | "/1/report" => Some(json!({"id": "1", "revision": 7})),
            path => (path == "/1/api/v1/namespaces/shop/pods/web").then(|| json!({})),
        });
        let simulated = simulate(&page.console, command.clone()).await.unwrap().unwrap();
        simulated.result.unwrap();
        assert_eq!(simulated.report.revision, 7);
        let without_plans = testing::page("/", |_| None);
        assert!(simulate(&without_plans.console, command).await.unwrap().is_none());
    }

    #[test]
    fn report_is_bounded_text_with_harmful_consequences_first() {
        let object = json!({"namespace": MARKUP, "group": MARKUP, "kind": MARKUP, "name": MARKUP});
        let fields = json!([{"path": MARKUP, "old": MARKUP, "new": MARKUP}]);
        let change = json!({"object": object, "action": "Update", "diff": {"fields": fields}});
        let planned = json!({
            "limit": MARKUP,
            "changes": vec![change; 1000],
            "deleted": vec![&object; 1000],
            "volumes": [{"claim": object, "volume": MARKUP, "dataDeleted": true, "deferred": false}],
            "notSimulated": [{"topic": "Node", "message": MARKUP}],
        });
        let html = report(&serde_json::from_value(planned).unwrap(), "shop").into_string();
        assert!(!html.contains("<img") && html.len() < 150_000);
        assert!(html.contains("Plan: 1000 to change.") && html.contains("… and 950 more"));
        assert!(html.find("its data is lost").unwrap() < html.find("class=\"changes\"").unwrap());
    }
}
