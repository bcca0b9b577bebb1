//! The editor's source: it checks, plans and applies the text that the browser sends.
//!
//! The browser owns the text. Each message has all of it, so the source can be restarted at any time.

use super::live::Edit;
use super::problems::{self, Problem};
use super::review::Review;
use super::{manifests, version};
use crate::console::Console;
use crate::source::Feed;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rkube_cli::error::{Error, Result};
use rkube_cli::resource::Info;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::rc::Rc;
use tokio::task::{JoinHandle, spawn_local};

/// What the text is about.
#[derive(Clone)]
pub enum Subject {
    /// Any objects. `namespace` is the chosen one, or empty.
    Manifests {
        namespace: String,
    },
    Live(Box<Info>),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Draft {
    pub text: String,
    /// For a live object, the version that the user began with. It is JSON text, because JavaScript rounds integers.
    base: String,
}

impl Draft {
    fn of(object: &Value) -> Self {
        let base = version::editable(object);
        Draft { text: version::text(&base), base: base.to_string() }
    }

    fn base(&self) -> Value {
        serde_json::from_str(&self.base).unwrap_or_default()
    }
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
enum Message {
    Edit(Draft),
    Plan(Draft),
    Apply(Draft),
    /// Shows the values of a Secret.
    Reveal(Draft),
    Mask(Draft),
    /// Requests the current version of the live object.
    Load,
    Template {
        kind: String,
    },
    /// The content of a file that the user has chosen in the browser.
    File {
        name: String,
        base64: String,
    },
}

/// A message to editor.js.
#[derive(Serialize)]
#[serde(tag = "type", rename_all = "camelCase")]
enum Update<'a> {
    /// A version of the live object, which replaces the text unless the user has changed it.
    Loaded(&'a Draft),
    /// The live object after the user's changes were written.
    Applied(&'a Draft),
    /// Replaces the text if it is still `old`.
    Replace {
        old: &'a str,
        new: &'a str,
    },
    Append {
        text: &'a str,
    },
}

#[derive(Clone, Default)]
pub enum Stage {
    #[default]
    Editing,
    Planning,
    Planned(Rc<Review>),
    Applying(Rc<Review>),
    /// With what the command printed.
    Applied(Rc<Review>, String),
    Failed(String),
}

#[derive(Clone, Default)]
pub struct State {
    /// The text that the other fields are about.
    pub draft: Rc<Draft>,
    /// The parsed base of the draft, or null.
    pub base: Rc<Value>,
    pub stage: Stage,
    pub syntax: Vec<Problem>,
    /// What the last plan or write reported. A problem stays until its line changes.
    pub problems: Vec<Problem>,
}

/// The result of planning or applying.
struct Outcome {
    stage: Stage,
    problems: Vec<Problem>,
    /// The live object, if it was written.
    written: Option<Value>,
}

impl Outcome {
    fn new(stage: Stage, problems: Vec<Problem>) -> Self {
        Outcome { stage, problems, written: None }
    }
}

struct Session<'a> {
    feed: &'a Feed<State>,
    subject: &'a Subject,
    state: State,
    /// The plan or the write in progress. It completes even if the handle is dropped: a write must not be interrupted,
    /// and an abandoned copy of the cluster would delay the user's next plan.
    task: Option<JoinHandle<Outcome>>,
}

pub async fn run(feed: &Feed<State>, subject: &Subject) -> Result<()> {
    let mut session = Session { feed, subject, state: State::default(), task: None };
    loop {
        feed.set(session.state.clone());
        let is_applying = matches!(session.state.stage, Stage::Applying(_));
        tokio::select! {
            message = feed.receive(), if !is_applying => {
                if let Err(error) = session.handle(message).await {
                    session.state.problems = vec![Problem::error(None, &error.unprefixed())];
                }
            }
            Some(outcome) = async { Some(session.task.as_mut()?.await) } => {
                session.finish(outcome.map_err(std::io::Error::from)?).await;
            }
        }
    }
}

impl Session<'_> {
    async fn handle(&mut self, message: Message) -> Result<()> {
        match message {
            Message::Edit(draft) => self.edit(draft).await?,
            Message::Plan(draft) => {
                self.edit(draft).await?;
                if self.task.is_none() && !problems::has_error(&self.state.syntax) {
                    self.plan();
                }
            }
            Message::Apply(draft) => {
                // Another text than the planned one discards the plan.
                self.edit(draft).await?;
                match self.state.stage.clone() {
                    Stage::Planned(review) if review.can_apply() => self.apply(review),
                    Stage::Applied(..) => {}
                    _ => self.feed.notify("Not applied: this text has not been planned.").await,
                }
            }
            Message::Reveal(draft) => self.show_values(&draft, true).await?,
            Message::Mask(draft) => self.show_values(&draft, false).await?,
            Message::Load => {
                let draft = Draft::of(&self.fetch().await?);
                self.feed.emit(Update::Loaded(&draft)).await;
                self.edit(draft).await?;
            }
            Message::Template { kind } => {
                if let Some((_, text)) = manifests::templates().find(|(name, _)| *name == kind) {
                    self.feed.emit(Update::Append { text }).await;
                }
            }
            Message::File { name, base64 } => match decode(&base64) {
                Ok(text) => self.feed.emit(Update::Append { text: &text }).await,
                Err(why) => self.feed.notify(&format!("Failed to open {name}: {why}")).await,
            },
        }
        Ok(())
    }

    async fn edit(&mut self, draft: Draft) -> Result<()> {
        if draft != *self.state.draft {
            let text = draft.text.clone();
            let kept = problems::moved(&self.state.problems, &self.state.draft.text, &text);
            let check = async move |_| Ok(problems::of_syntax(&text));
            let syntax = self.feed.console().offload(check).await?;
            self.replace(draft);
            self.state.syntax = syntax;
            self.state.problems = kept;
        }
        Ok(())
    }

    fn replace(&mut self, draft: Draft) {
        self.state = State { base: draft.base().into(), draft: draft.into(), ..State::default() };
        self.task = None;
    }

    fn plan(&mut self) {
        let console = Rc::clone(self.feed.console());
        let subject = self.subject.clone();
        let draft = Draft::clone(&self.state.draft);
        self.state.stage = Stage::Planning;
        self.state.problems = Vec::new();
        self.task = Some(spawn_local(async move {
            match review(&console, subject, draft).await {
                Ok(review) if problems::has_error(&review.problems) => {
                    Outcome::new(Stage::Editing, review.problems)
                }
                Ok(review) => {
                    let problems = review.problems.clone();
                    Outcome::new(Stage::Planned(review.into()), problems)
                }
                Err(error) => {
                    Outcome::new(Stage::Editing, vec![Problem::error(None, &error.unprefixed())])
                }
            }
        }));
    }

    fn apply(&mut self, review: Rc<Review>) {
        let console = Rc::clone(self.feed.console());
        let subject = self.subject.clone();
        let draft = Rc::clone(&self.state.draft);
        self.state.stage = Stage::Applying(Rc::clone(&review));
        self.task =
            Some(spawn_local(async move { apply(&console, &subject, &draft, review).await }));
    }

    async fn finish(&mut self, Outcome { stage, problems, written }: Outcome) {
        if let Some(object) = written {
            let draft = Draft::of(&object);
            self.feed.emit(Update::Applied(&draft)).await;
            self.replace(draft);
        }
        self.state.stage = stage;
        self.state.problems = problems;
        self.task = None;
    }

    async fn fetch(&self) -> Result<Value> {
        let Subject::Live(info) = self.subject else { return Err(Error::msg("no object is open")) };
        self.feed.http().get(&info.path()).await
    }

    async fn show_values(&mut self, draft: &Draft, is_shown: bool) -> Result<()> {
        match version::with_values(&draft.text, &draft.base(), &self.fetch().await?, is_shown) {
            Ok(new) if new == draft.text => {
                self.feed.notify("The values have changed since they were loaded.").await;
            }
            Ok(new) => self.feed.emit(Update::Replace { old: &draft.text, new: &new }).await,
            Err(problem) => self.feed.notify(&format!("Invalid text: {}", problem.message)).await,
        }
        Ok(())
    }
}

async fn review(console: &Console, subject: Subject, draft: Draft) -> Result<Review> {
    let work = async move |context| {
        let base = draft.base();
        let mut review = match &subject {
            Subject::Manifests { namespace } => {
                manifests::review(&context, namespace, &draft.text).await?
            }
            Subject::Live(info) => match Edit::new(info, &base, &draft.text) {
                Ok(edit) => edit.review(&context, &base).await?,
                Err(problem) => Review::rejected(vec![problem]),
            },
        };
        review.problems.sort_by_key(|p| (!p.is_error, p.position.map(|at| at.line)));
        Ok(review)
    };
    console.offload(work).await
}

async fn apply(console: &Console, subject: &Subject, draft: &Draft, review: Rc<Review>) -> Outcome {
    match subject {
        Subject::Manifests { namespace } => {
            let stage = match console.execute(&manifests::command(namespace), &draft.text).await {
                Ok(output) if output.code == 0 => Stage::Applied(review, output.stdout),
                Ok(output) => Stage::Failed(output.stdout + &output.stderr),
                Err(error) => Stage::Failed(error.to_string()),
            };
            Outcome::new(stage, Vec::new())
        }
        Subject::Live(info) => {
            let written = match Edit::new(info, &draft.base(), &draft.text) {
                Ok(edit) => edit.apply(&console.http, &review.version).await,
                Err(problem) => Err(vec![problem]),
            };
            match written {
                Ok(object) => {
                    let stage = Stage::Applied(review, format!("{} edited", info.shown()));
                    Outcome { written: Some(object), ..Outcome::new(stage, Vec::new()) }
                }
                Err(problems) => Outcome::new(Stage::Editing, problems),
            }
        }
    }
}

fn decode(base64: &str) -> Result<String, String> {
    let bytes = BASE64_STANDARD.decode(base64).map_err(|error| error.to_string())?;
    let text = rkube_api::text::decode(&bytes).map_err(|error| error.to_string())?;
    Ok(text.replace("\r\n", "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::Page;
    use crate::testing;
    use serde_json::json;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    #[test]
    fn file_in_utf_16_with_crlf_is_decoded() {
        let bytes = "\u{feff}a: é\r\nb: 1".encode_utf16().flat_map(u16::to_le_bytes);
        assert_eq!(decode(&BASE64_STANDARD.encode(Vec::from_iter(bytes))).unwrap(), "a: é\nb: 1");
        assert!(decode(&BASE64_STANDARD.encode(b"a: 1\nb: \xe9")).unwrap_err().contains("line 2"));
    }

    /// Sends messages, each a type and the name of a ConfigMap, and waits until the last text is planned.
    async fn send(page: &Page, messages: &[(&str, &str)]) {
        let subject = Subject::Manifests { namespace: String::new() };
        let state = || {
            let subject = subject.clone();
            page.source("editor", async move |feed| run(feed, &subject).await)
        };
        let _ = state();
        let mut text = String::new();
        for (kind, name) in messages {
            text = format!("apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: {name}");
            page.sources
                .deliver("editor", json!({"type": kind, "text": text, "base": ""}))
                .unwrap();
        }
        while !state()
            .is_ok_and(|state| state.draft.text == text && matches!(state.stage, Stage::Planned(_)))
        {
            page.sources.changed().await;
        }
    }

    #[tokio::test]
    async fn only_the_planned_text_is_applied_and_only_once() {
        let writes = Arc::new(AtomicU32::new(0));
        let counter = Arc::clone(&writes);
        let page = testing::page("/editor", move |target| {
            let is_write = target.contains("configmaps?");
            counter.fetch_add((is_write && !target.contains("dryRun")).into(), Ordering::Relaxed);
            is_write.then(|| json!({}))
        });
        let steps = async {
            send(&page, &[("plan", "a")]).await;
            send(&page, &[("apply", "b"), ("plan", "c")]).await;
            assert_eq!(writes.load(Ordering::Relaxed), 0);
            send(&page, &[("apply", "c"), ("apply", "c"), ("plan", "d")]).await;
            assert_eq!(writes.load(Ordering::Relaxed), 1);
        };
        let steps = tokio::time::timeout(std::time::Duration::from_secs(60), steps);
        tokio::task::LocalSet::new().run_until(steps).await.expect("each stage is reached");
    }
}
