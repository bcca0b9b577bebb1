//! The stages of a tab's actions, from the first click to the result.

use super::Action;
use crate::command::Command;
use crate::console::Console;
use crate::plan::{self, Simulated};
use crate::source::Feed;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rkube_cli::error::Result;
use serde::{Deserialize, Serialize};
use std::rc::Rc;

/// How many actions of one tab may be open or running.
const MAX_DIALOGS: usize = 8;

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
pub enum Message {
    Open {
        action: Action,
    },
    /// The dialog's form, after each input and when it is submitted.
    Form {
        id: u64,
        replicas: Option<String>,
        submitted: bool,
    },
    Close {
        id: u64,
    },
}

#[derive(Clone)]
pub struct Dialog {
    /// Tells a message for this dialog from a late one for an earlier dialog.
    pub id: u64,
    pub action: Action,
    pub stage: Stage,
    /// False while the form has an invalid number.
    pub is_valid: bool,
    /// Set if the user closed the dialog while the command was running.
    pub is_hidden: bool,
}

#[derive(Clone)]
pub enum Stage {
    Planning,
    Asking(Preview),
    Running,
    /// With what the command printed.
    Succeeded(String),
    Failed(String),
}

/// What a dialog shows of an action's consequences.
#[derive(Clone)]
pub enum Preview {
    None,
    /// See [`plan::simulate`].
    Plan(Rc<Result<Option<Simulated>>>),
    /// What the action's dry run has printed.
    Output(String),
}

/// The work that leads to a dialog's next stage.
#[derive(Debug, PartialEq)]
enum Step {
    Plan(Command),
    DryRun(Command),
    Execute(Command),
}

#[derive(Clone, Default)]
pub struct Dialogs {
    all: Vec<Dialog>,
    last_id: u64,
}

impl Dialogs {
    pub fn shown(&self) -> Option<&Dialog> {
        self.all.iter().find(|dialog| !dialog.is_hidden)
    }

    fn handle(&mut self, message: Message) -> Option<(u64, Step)> {
        match message {
            Message::Open { action } => self.open(action),
            Message::Form { id, replicas, submitted } => {
                let dialog = self.all.iter_mut().find(|dialog| dialog.id == id)?;
                dialog.fill(replicas.as_deref(), submitted).map(|step| (id, step))
            }
            Message::Close { id } => {
                self.all.retain_mut(|dialog| {
                    dialog.is_hidden |= dialog.id == id;
                    dialog.id != id || matches!(dialog.stage, Stage::Running)
                });
                None
            }
        }
    }

    fn open(&mut self, mut action: Action) -> Option<(u64, Step)> {
        if let Action::RunNow { suffix, .. } = &mut action {
            *suffix = (jiff::Timestamp::now().as_second() & 0xff_ffff) as u32;
        }
        if self.shown().is_some() {
            return None;
        }
        if let Some(running) = self.all.iter_mut().find(|dialog| dialog.action == action) {
            running.is_hidden = false;
            return None;
        }
        let (stage, step) = match action.command() {
            _ if self.all.len() >= MAX_DIALOGS => {
                (Stage::Failed(format!("{MAX_DIALOGS} actions are still running.")), None)
            }
            Ok(command) if action.has_plan() => (Stage::Planning, Some(Step::Plan(command))),
            Ok(_) => match action.preview() {
                Some(command) => (Stage::Planning, Some(Step::DryRun(command))),
                None => (Stage::Asking(Preview::None), None),
            },
            Err(error) => (Stage::Failed(error.to_string()), None),
        };
        self.last_id += 1;
        let id = self.last_id;
        self.all.push(Dialog { id, action, stage, is_valid: true, is_hidden: false });
        step.map(|step| (id, step))
    }

    /// Records the result of a step. A hidden dialog reappears only after a failure; for a success, a notification is
    /// returned instead.
    fn advance(&mut self, id: u64, stage: Stage) -> Option<String> {
        let index = self.all.iter().position(|dialog| dialog.id == id)?;
        let dialog = self.all.remove(index);
        if dialog.is_hidden && matches!(stage, Stage::Succeeded(_)) {
            return Some(format!("Done: {}", dialog.action.title()));
        }
        // A dialog that reappears waits behind the one that the user is reading.
        let index = if dialog.is_hidden { self.all.len() } else { index };
        self.all.insert(index, Dialog { stage, is_hidden: false, ..dialog });
        None
    }
}

impl Dialog {
    /// Leaves the stage `Asking` when it returns a step, so a second submission has no effect.
    fn fill(&mut self, typed: Option<&str>, is_submitted: bool) -> Option<Step> {
        let Stage::Asking(_) = self.stage else { return None };
        if let Some(replicas) = self.action.replicas_mut() {
            let number = typed.and_then(|text| text.parse().ok());
            *replicas = number.unwrap_or(*replicas);
            self.is_valid = number.is_some();
        }
        if !is_submitted || !self.is_valid {
            return None;
        }
        let command = self.action.command().ok()?;
        self.stage = Stage::Running;
        Some(Step::Execute(command))
    }
}

impl Step {
    async fn run(self, console: &Console) -> Stage {
        match self {
            Step::Plan(command) => {
                Stage::Asking(Preview::Plan(Rc::new(plan::simulate(console, command).await)))
            }
            Step::DryRun(command) => match execute(console, &command).await {
                Stage::Succeeded(output) => Stage::Asking(Preview::Output(output)),
                failure => failure,
            },
            Step::Execute(command) => execute(console, &command).await,
        }
    }
}

async fn execute(console: &Console, command: &Command) -> Stage {
    match console.execute(command, "").await {
        Ok(output) if output.code == 0 => Stage::Succeeded(output.stdout + &output.stderr),
        Ok(output) => Stage::Failed(output.stdout + &output.stderr),
        Err(error) => Stage::Failed(error.to_string()),
    }
}

/// The source of the dialog.
pub async fn run(feed: &Feed<Dialogs>) -> Result<()> {
    let mut dialogs = Dialogs::default();
    let mut steps = FuturesUnordered::new();
    loop {
        feed.set(dialogs.clone());
        tokio::select! {
            message = feed.receive() => {
                if let Some((id, step)) = dialogs.handle(message) {
                    let console = Rc::clone(feed.console());
                    // A task completes even if the tab is closed.
                    steps.push(tokio::task::spawn_local(async move { (id, step.run(&console).await) }));
                }
            }
            Some(finished) = steps.next() => {
                let (id, stage) = finished.map_err(std::io::Error::from)?;
                if let Some(text) = dialogs.advance(id, stage) {
                    feed.notify(&text).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::action::tests::target;
    use std::assert_matches;

    fn form(id: u64, replicas: &str, submitted: bool) -> Message {
        Message::Form { id, replicas: Some(replicas.into()), submitted }
    }

    fn open_scale(dialogs: &mut Dialogs) {
        let action = Action::Scale { target: target("shop", "deployment", "web"), replicas: 1 };
        assert_eq!(dialogs.handle(Message::Open { action }), None);
    }

    #[test]
    fn double_click_executes_the_shown_command_once() {
        let mut dialogs = Dialogs::default();
        open_scale(&mut dialogs);
        open_scale(&mut dialogs);
        assert_eq!(dialogs.all.len(), 1);
        for typed in ["", "-1", "1.5", "--all"] {
            assert_eq!(dialogs.handle(form(1, typed, true)), None);
        }
        assert_eq!(dialogs.handle(form(1, "5", false)), None);
        let shown = dialogs.shown().unwrap().action.command().unwrap();
        assert!(shown.to_string().ends_with("--replicas=5"));
        assert_eq!(dialogs.handle(form(1, "5", true)), Some((1, Step::Execute(shown))));
        assert_eq!(dialogs.handle(form(1, "5", true)), None);
    }

    #[test]
    fn deletion_waits_for_its_own_plan_and_confirmation() {
        let mut dialogs = Dialogs::default();
        let open = |name| Message::Open { action: Action::Delete(target("shop", "pod", name)) };
        assert_matches!(dialogs.handle(open("a")), Some((1, Step::Plan(_))));
        dialogs.handle(Message::Close { id: 1 });
        dialogs.handle(open("b"));
        dialogs.advance(1, Stage::Asking(Preview::None));
        assert_eq!(dialogs.handle(form(2, "", true)), None);
        dialogs.advance(2, Stage::Asking(Preview::None));
        assert_eq!(dialogs.handle(form(1, "", true)), None);
        assert_matches!(dialogs.handle(form(2, "", true)), Some((2, Step::Execute(_))));
    }

    #[test]
    fn result_of_a_closed_dialog_is_reported() {
        let mut dialogs = Dialogs::default();
        for id in [1, 2] {
            open_scale(&mut dialogs);
            dialogs.handle(form(id, "2", true));
            dialogs.handle(Message::Close { id });
        }
        assert!(dialogs.shown().is_none());
        let notification = dialogs.advance(1, Stage::Succeeded(String::new()));
        assert_eq!(notification.as_deref(), Some("Done: Scale deployment/web"));
        assert_eq!(dialogs.advance(2, Stage::Failed(String::new())), None);
        assert_eq!(dialogs.shown().map(|dialog| dialog.id), Some(2));
    }
}
