//! The editor: YAML for new manifests or a live object, with the server's errors at their lines and a plan before each
//! write. editor.js implements the text area.

mod live;
mod manifests;
mod problems;
mod review;
mod session;
mod version;

use crate::page::{Page, View};
use crate::source::Missing;
use crate::ui::{self, Tone};
use crate::{diff, icons, plan, secret};
use maud::{Html, ToHtml, html};
use problems::{MAX_TEXT_BYTES, Problem};
use review::Review;
use rkube_api::extensions::compose::{DOCKER_PROJECT, PROJECT};
use rkube_cli::resource::Info;
use rkube_why::ObjectRef;
use rkube_why::object::counted;
use rkube_wire::diff::{Diff, HIDDEN};
use serde_json::{Value, json};
use session::{Stage, State, Subject};
use std::rc::Rc;

/// Further problems are only counted.
const MAX_PROBLEMS: usize = 50;
/// Further objects have no link after they are applied.
const MAX_LINKS: usize = 20;

/// The editor for new manifests.
pub fn new(page: &Page) -> View {
    let namespace = page.route.namespace();
    let subject = Subject::Manifests { namespace: namespace.unwrap_or_default().into() };
    let editor = Editor::new(page, subject);
    let context = html! {
        "Objects without a namespace are created in " strong { (namespace.unwrap_or(&page.console.default_namespace)) }
    };
    let tools = html! {
        span.muted { "Add" }
        @for (kind, _) in manifests::templates() {
            button.small type="button" aria-label={ "Add a template: " (kind) } data-to=(editor.key)
                data-message=(json!({"type": "template", "kind": kind})) { (kind) }
        }
        span.grow {}
        button.small type="button" data-editor="open" { (icons::CONFIG) "Open file" }
        button.small.quiet type="button" data-editor="discard" disabled[editor.state.draft.text.is_empty()] { "Clear" }
    };
    let body =
        html! { (ui::header(context, "Editor", html! {})) (editor.render(tools, html! {}, None)) };
    View { title: "Editor".into(), body }
}

/// The editor for a live object.
pub fn edit(page: &Page, namespace: &str, kind: &str, name: &str) -> View {
    let title = format!("Edit {kind}/{name}");
    let mut link = html! {};
    let body = ui::loaded(|| {
        let resource = page.resource(kind)?;
        let live = page.object(&resource, namespace, name);
        let live = live.as_ref().map(|live| Option::as_ref(live));
        if let Ok(Some(live)) = live {
            link = html! { a.button href=(page.route.link_to(&ObjectRef::from(live))) { "View" } };
        }
        let namespace = resource.namespaced.then(|| namespace.to_owned());
        let info =
            Info { resource, namespace, name: name.into(), object: Value::Null, manifest: None };
        let editor = Editor::new(page, Subject::Live(info.into()));
        Ok(editor.render_live(live.map(|live| live.map(version::editable))))
    });
    let context = if namespace.is_empty() { "Cluster" } else { namespace };
    View { body: html! { (ui::header(context, &title, link)) (body) }, title }
}

struct Editor<'a> {
    page: &'a Page,
    subject: Subject,
    /// The key of the source.
    key: String,
    state: Rc<State>,
}

impl<'a> Editor<'a> {
    fn new(page: &'a Page, subject: Subject) -> Self {
        let key = match &subject {
            Subject::Manifests { namespace } => format!("editor {namespace}"),
            Subject::Live(info) => format!("editor {}", info.path()),
        };
        let captured = subject.clone();
        let state = page.source(&key, async move |feed| session::run(feed, &captured).await);
        Editor { page, subject, key, state: state.unwrap_or_default() }
    }

    /// `live` is the object's current version. The text stays if the object becomes unavailable.
    fn render_live(&self, live: Result<Option<Value>, &Missing>) -> Html {
        let State { draft, base, stage, .. } = &*self.state;
        let is_changed = base.is_object() && draft.text != version::text(base);
        let is_masked = draft.text.contains(HIDDEN);
        let tools = html! {
            span.grow.muted {
                @if secret::is_secret(base) {
                    "Values in " code { "data" } " are base64. Add " code { "stringData" } " to set plain text."
                } @else {
                    "The status and the server's metadata are left out."
                }
            }
            @if !secret::masked_fields(base).is_empty() {
                button.small type="button" data-editor=(if is_masked { "reveal" } else { "mask" }) {
                    (icons::LOCK) @if is_masked { "Show values" } @else { "Hide values" }
                }
            }
            button.small.quiet type="button" data-editor="discard" disabled[!is_changed] {
                (icons::UNDO) "Discard changes"
            }
        };
        let current = live.as_ref().ok().and_then(Option::as_ref);
        // An unchanged text follows the object, and the user's own write is not concurrent.
        let is_editing = is_changed && !matches!(stage, Stage::Applying(_));
        let notice = html! {
            @if let Some(current) = current.filter(|current| is_editing && **current != **base) {
                div.concurrent data-key="concurrent" {
                    (ui::notice(Tone::Progress, html! {
                        strong { "The object has changed since you began. " }
                        "These changes are kept, unless the plan warns that yours overwrite them."
                        (diff::fields(&Diff::between(base, current)))
                    }))
                }
            }
        };
        html! {
            @match &live {
                Ok(Some(_)) => {},
                Ok(None) => (ui::notice(Tone::Warning, "The object does not exist.")),
                Err(missing) => @if missing.error().is_some() { (missing.to_html()) },
            }
            @if let Some(manager) = current.and_then(compose_notice) { (manager) }
            (self.render(tools, notice, Some(&current.map(version::digest).unwrap_or_default())))
        }
    }

    /// For a live object, `version` identifies its current version, or is empty.
    fn render(&self, tools: Html, notice: Html, version: Option<&str>) -> Html {
        let State { base, stage, syntax, problems, .. } = &*self.state;
        let problems = [&syntax[..], problems].concat();
        let (draft, placeholder) = match &self.subject {
            Subject::Manifests { .. } => {
                ("editor", "Type or paste YAML, drop a file, or add a template.")
            }
            Subject::Live(_) => (&*self.key, ""),
        };
        // Apply always has its place, so that it never appears under a pointer that is on Plan.
        let can_apply = matches!(stage, Stage::Planned(review) if review.can_apply());
        let buttons = html! {
            button.primary[!can_apply] type="button" data-editor="plan" title="Ctrl+Enter"
                aria-keyshortcuts="Control+Enter" { "Plan" }
            button.primary[can_apply] type="button" data-key=(can_apply) data-editor=[can_apply.then_some("apply")]
                disabled[!can_apply] { "Apply" }
        };
        html! {
            div.editor data-key="editor" hidden[version == Some("") && base.is_null()] {
                section.panel aria-label="Text" {
                    header.row { (tools) }
                    yaml-editor data-island=(self.key) data-draft=(draft) data-version=[version]
                        data-max-bytes=(MAX_TEXT_BYTES) data-locked[matches!(stage, Stage::Applying(_))] {
                        div.lines aria-hidden="true" {}
                        textarea aria-label="YAML" aria-describedby="editor-keys" placeholder=(placeholder) wrap="off"
                            spellcheck="false" autocapitalize="off" autocomplete="off" {}
                        input type="file" multiple hidden;
                    }
                    footer.row.muted {
                        span.grow #editor-keys {
                            kbd { "Tab" } " indents. " kbd { "Esc" } ", then " kbd { "Tab" } " leaves the text."
                        }
                        span { "Up to " (MAX_TEXT_BYTES >> 20) " MiB" }
                    }
                }
                div.review {
                    (ui::panel_with("Review", buttons, || Ok(html! {
                        div.stack {
                            div.stack aria-live="polite" { (notice) (problem_list(&problems)) (self.outcome()) }
                            (ui::command(self.page, match &self.subject {
                                Subject::Manifests { namespace } => manifests::command(namespace),
                                Subject::Live(info) => live::command(info),
                            }))
                        }
                    })))
                }
            }
        }
    }

    fn outcome(&self) -> Html {
        match &self.state.stage {
            Stage::Editing if self.state.syntax.len() + self.state.problems.len() > 0 => html! {},
            Stage::Editing => ui::empty(
                icons::CHECK,
                "Plan before you apply",
                "A plan checks the text and shows what would happen. It changes nothing.",
            ),
            Stage::Planning => plan::waiting("Planning…"),
            Stage::Planned(review) => self.report(review),
            Stage::Applying(review) => html! { (plan::waiting("Applying…")) (self.report(review)) },
            Stage::Applied(review, output) => html! {
                (plan::output(Tone::Ok, "Applied", output))
                @if !review.objects.is_empty() {
                    div.row {
                        @for object in review.objects.iter().take(MAX_LINKS) {
                            a.chip href=(self.page.route.link_to(object)) { (object) }
                        }
                    }
                }
            },
            Stage::Failed(output) => plan::output(Tone::Error, "Failed to apply", output),
        }
    }

    fn report(&self, review: &Review) -> Html {
        let namespace = match &self.subject {
            Subject::Manifests { namespace } => namespace,
            Subject::Live(info) => info.namespace.as_deref().unwrap_or_default(),
        };
        html! {
            (plan::report(&review.report, namespace))
            @if review.is_dry_run {
                (ui::notice(Tone::Neutral, "This server offers no plans. A dry run does not show pods or volumes."))
            }
        }
    }
}

/// Says where to change an object of a Compose project.
fn compose_notice(object: &Value) -> Option<Html> {
    let project = object["metadata"]["labels"][PROJECT].as_str()?;
    let advice = if project == DOCKER_PROJECT {
        html! {
            "This object belongs to a container. To change its image or its variables, remove it and repeat "
            code { "docker run" } "."
        }
    } else {
        html! {
            "This object belongs to the Compose project " (project) ". Change its Compose file and run "
            code { "compose up" } ", which reverts the edits that you make here."
        }
    };
    Some(ui::notice(Tone::Warning, advice))
}

/// editor.js marks the lines of these buttons in the text.
fn problem_list(problems: &[Problem]) -> Html {
    html! {
        @if !problems.is_empty() {
            ul.problems aria-label="Problems" {
                @for Problem { is_error, position, message } in problems.iter().take(MAX_PROBLEMS) {
                    @let (tone, label) = if *is_error { (Tone::Error, "Error") } else { (Tone::Warning, "Warning") };
                    li.(tone.class()) {
                        @if let Some(at) = position {
                            button.notice type="button" data-line=(at.line) data-column=(at.column) {
                                (tone.icon()) span { strong { (label) " in line " (at.line) } (message) }
                            }
                        } @else {
                            div.notice { (tone.icon()) span { strong { (label) } (message) } }
                        }
                    }
                }
                @if problems.len() > MAX_PROBLEMS {
                    li.muted { (counted(problems.len() - MAX_PROBLEMS, "more problem")) }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, MARKUP};
    use rkube_api::yaml::Position;

    #[tokio::test]
    async fn names_problems_and_output_stay_text() {
        let page = testing::page("/editor", |_| {
            let metadata = json!({"name": MARKUP});
            Some(json!({"items": [{"metadata": metadata, "data": {"a": "s3cret"}}]}))
        });
        let mut html =
            testing::settled(&page, |page| edit(page, MARKUP, "secret", MARKUP).body).await;
        assert!(html.contains("data-version=\"hmac:") && !html.contains("s3cret"), "{html}");
        let object = ObjectRef { kind: MARKUP.into(), name: MARKUP.into(), ..Default::default() };
        let review = Rc::new(Review { objects: vec![object], ..Review::default() });
        let problems =
            [None, Some(Position { line: 1, column: 1 })].map(|at| Problem::error(at, MARKUP));
        for stage in [Stage::Applied(review, MARKUP.into()), Stage::Failed(MARKUP.into())] {
            let state = Rc::new(State { stage, problems: problems.to_vec(), ..State::default() });
            let subject = Subject::Manifests { namespace: MARKUP.into() };
            html += &Editor { page: &page, subject, key: MARKUP.into(), state }
                .render(html! {}, html! {}, None)
                .into_string();
        }
        assert!(html.contains("&lt;img") && !html.contains("<img"), "{html}");
    }
}
