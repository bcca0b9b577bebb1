//! What the server would do with the editor's text.

use super::problems::{self, Problem};
use rkube_cli::resource::Info;
use rkube_why::ObjectRef;
use rkube_wire::diff::Diff;
use rkube_wire::plan::{self, Action, Change, Report};
use serde_json::Value;

#[derive(Default)]
pub struct Review {
    pub problems: Vec<Problem>,
    pub report: Report,
    /// Whether the server offers no plans, so that the report has only the changed fields.
    pub is_dry_run: bool,
    /// The objects of the text.
    pub objects: Vec<ObjectRef>,
    /// For a live object: the version that the plan is about, in the form of [`super::version::editable`].
    pub version: Value,
}

impl Review {
    pub fn rejected(problems: Vec<Problem>) -> Self {
        Review { problems, ..Review::default() }
    }

    pub fn can_apply(&self) -> bool {
        self.report.has_changes() && !problems::has_error(&self.problems)
    }
}

pub fn reference(info: &Info) -> plan::ObjectRef {
    plan::ObjectRef {
        namespace: info.namespace.clone().unwrap_or_default(),
        group: info.resource.group.clone(),
        kind: info.resource.kind.clone(),
        name: info.name.clone(),
    }
}

/// The change that a dry run has shown, if any. `live` is `None` for a new object.
pub fn change(info: &Info, live: Option<&Value>, result: &Value) -> Option<Change> {
    let (action, diff) = match live.map(|live| Diff::between(live, result)) {
        None => (Action::Create, Diff::default()),
        Some(diff) if diff.is_empty() => return None,
        Some(diff) => (Action::Update, diff),
    };
    Some(Change { object: reference(info), action, diff, diff_hidden: false })
}
