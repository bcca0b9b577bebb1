//! Actions: the changes to the cluster that a button offers. Each is one rkubectl command, which a dialog shows and
//! executes.

mod compose;
mod dialog;
mod progress;

pub use compose::{ComposeVerb, Project, Service, of_object, of_project, of_service};
pub use dialog::dialog;

use crate::command::Command;
use crate::icons::{self, Icon};
use crate::page::Page;
use crate::route::is_path_segment;
use jiff::Timestamp;
use maud::{Html, html};
use progress::Message;
use rkube_cli::error::{Error, Result};
use rkube_why::ObjectRef;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fmt;

/// The key of the dialog's source.
const KEY: &str = "action";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// The dialog lets the user change `replicas`.
    Scale {
        target: Target,
        replicas: u32,
    },
    Restart(Target),
    /// Returns to a revision of `rollout history`.
    RollBack {
        target: Target,
        revision: i64,
    },
    Delete(Target),
    /// Reverts the change with this revision of the cluster's history.
    Undo {
        target: Target,
        revision: u64,
    },
    Cordon {
        node: String,
    },
    Uncordon {
        node: String,
    },
    Drain {
        node: String,
    },
    /// Creates a Job from a CronJob. The dialog chooses the end of its name.
    RunNow {
        target: Target,
        suffix: u32,
    },
    Suspend(Target),
    Resume(Target),
    BackUp {
        namespace: String,
        claim: String,
    },
    Verify {
        namespace: String,
        claim: String,
        backup: String,
    },
    /// `backup` is the ID of a backup or of previous data. `with` has the other claims in it. It and `time` are for the
    /// dialog.
    Restore {
        namespace: String,
        claim: String,
        backup: String,
        with: Vec<String>,
        time: Timestamp,
    },
    Compose {
        project: Project,
        verb: ComposeVerb,
    },
    /// Returns to a release of `compose releases`.
    RollBackProject {
        project: Project,
        release: u32,
    },
    Service {
        service: Service,
        verb: ComposeVerb,
    },
    /// The dialog lets the user change `replicas`.
    ScaleService {
        service: Service,
        replicas: u32,
    },
}

/// The object of an action.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Target {
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    /// The type as commands accept it, such as `deployment` or `widgets.example.com`.
    pub resource: String,
    pub name: String,
}

impl From<&ObjectRef> for Target {
    fn from(object: &ObjectRef) -> Self {
        let namespace = object.namespace.clone();
        let name = object.name.clone();
        Target { namespace, resource: object.type_name(), name }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.resource, self.name)
    }
}

impl Target {
    /// The command `VERB TYPE/NAME FLAGS`. The type precedes the name, so that any name is an operand.
    fn command(&self, verb: &[&str], flags: &[&str]) -> Result<Command> {
        word(&self.resource)?;
        if !is_path_segment(&self.name) {
            return Err(invalid_name(&self.name));
        }
        let namespace = if self.namespace.is_empty() { "" } else { word(&self.namespace)? };
        Ok(Command::new(namespace, [verb, &[self.to_string().as_str()], flags].concat()))
    }
}

/// Accepts a name that rkubectl cannot take for a flag, a list or a path. An empty name would select a default, such as
/// the Compose project in the working directory.
fn word(name: &str) -> Result<&str> {
    let is_word = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    is_word.then_some(name).ok_or_else(|| invalid_name(name))
}

fn invalid_name(name: &str) -> Error {
    Error::msg(format!("{name:?} is not a valid name"))
}

impl Action {
    /// Fails if a name is invalid. Actions arrive from the browser, so their names can be any text.
    pub fn command(&self) -> Result<Command> {
        match self {
            Action::Scale { target, replicas } => {
                target.command(&["scale"], &[&format!("--replicas={replicas}")])
            }
            Action::Restart(target) => target.command(&["rollout", "restart"], &[]),
            Action::RollBack { target, revision } => {
                target.command(&["rollout", "undo"], &[&format!("--to-revision={revision}")])
            }
            // The page shows the progress of the deletion.
            Action::Delete(target) => target.command(&["delete"], &["--wait=false"]),
            Action::Undo { target, revision } => {
                target.command(&["undo"], &[&format!("--revert={revision}"), "--yes"])
            }
            Action::Cordon { node } => Ok(Command::new("", ["cordon", word(node)?])),
            Action::Uncordon { node } => Ok(Command::new("", ["uncordon", word(node)?])),
            Action::Drain { node } => {
                let flags = ["--ignore-daemonsets", "--delete-emptydir-data", "--timeout=10m"];
                Ok(Command::new("", ["drain", word(node)?].into_iter().chain(flags)))
            }
            Action::RunNow { target: Target { namespace, name, .. }, suffix } => {
                // A CronJob's name leaves 11 characters for those of its Jobs.
                let job = format!("{}-now-{suffix:x}", word(name)?);
                let from = format!("--from=cronjob/{name}");
                Ok(Command::new(word(namespace)?, ["create", "job", &job, &from]))
            }
            Action::Suspend(target) | Action::Resume(target) => {
                let patch = json!({"spec": {"suspend": matches!(self, Action::Suspend(_))}});
                target.command(&["patch"], &[&format!("--patch={patch}")])
            }
            Action::BackUp { namespace, claim } => {
                Ok(Command::new(word(namespace)?, ["volume", "backup", word(claim)?]))
            }
            Action::Verify { namespace, claim, backup } => {
                let from = format!("--from={backup}");
                Ok(Command::new(word(namespace)?, ["volume", "verify", word(claim)?, &from]))
            }
            Action::Restore { namespace, claim, backup, .. } => {
                let from = format!("--from={backup}");
                Ok(Command::new(
                    word(namespace)?,
                    ["volume", "restore", word(claim)?, &from, "--yes"],
                ))
            }
            Action::Compose { project, verb } => project.execute(*verb),
            Action::RollBackProject { project, release } => {
                project.command(&["rollback", &release.to_string(), "--yes"])
            }
            Action::Service { service, verb } => service.execute(*verb),
            Action::ScaleService { service, replicas } => service.scale(*replicas),
        }
    }

    /// The command whose output the dialog shows before it asks.
    fn preview(&self) -> Option<Command> {
        let Action::RollBackProject { project, release } = self else { return None };
        project.command(&["rollback", &release.to_string(), "--dry-run"]).ok()
    }

    /// The number that the dialog lets the user change.
    fn replicas_mut(&mut self) -> Option<&mut u32> {
        match self {
            Action::Scale { replicas, .. } | Action::ScaleService { replicas, .. } => {
                Some(replicas)
            }
            _ => None,
        }
    }

    /// Whether the user lacks a permission without which the command fails.
    fn is_denied(&self, page: &Page) -> bool {
        const CHANGE: &[&str] = &["patch", "update"];
        let (namespace, verbs, ty): (&str, &[&str], &str) = match self {
            Action::Scale { target, .. }
            | Action::Restart(target)
            | Action::RollBack { target, .. }
            | Action::Suspend(target)
            | Action::Resume(target) => (&target.namespace, CHANGE, &target.resource),
            Action::Delete(target) => (&target.namespace, &["delete"], &target.resource),
            Action::Undo { target, .. } => {
                (&target.namespace, &["create", "patch", "update", "delete"], &target.resource)
            }
            Action::Cordon { .. } | Action::Uncordon { .. } | Action::Drain { .. } => {
                ("", CHANGE, "nodes")
            }
            Action::RunNow { target, .. } => (&target.namespace, &["create"], "jobs"),
            Action::BackUp { namespace, .. }
            | Action::Verify { namespace, .. }
            | Action::Restore { namespace, .. } => (namespace, CHANGE, "persistentvolumeclaims"),
            Action::Compose { project, .. }
            | Action::RollBackProject { project, .. }
            | Action::Service { service: Service { project, .. }, .. }
            | Action::ScaleService { service: Service { project, .. }, .. } => {
                (&project.namespace, &["patch", "delete"], "pods")
            }
        };
        page.is_denied(namespace, verbs, ty)
    }

    fn label(&self) -> &'static str {
        self.appearance().1
    }

    fn appearance(&self) -> (Icon, &'static str) {
        match self {
            Action::Scale { .. } | Action::ScaleService { .. } => (icons::SCALE, "Scale"),
            Action::Restart(_) => (icons::RESTART, "Restart"),
            Action::RollBack { .. } | Action::RollBackProject { .. } => (icons::UNDO, "Roll back"),
            Action::Delete(_) => (icons::DELETE, "Delete"),
            Action::Undo { .. } => (icons::UNDO, "Undo"),
            Action::Cordon { .. } => (icons::LOCK, "Cordon"),
            Action::Uncordon { .. } => (icons::CHECK, "Uncordon"),
            Action::Drain { .. } => (icons::NODE, "Drain"),
            Action::RunNow { .. } => (icons::START, "Run now"),
            Action::Suspend(_) => (icons::STOP, "Suspend"),
            Action::Resume(_) => (icons::CLOCK, "Resume"),
            Action::BackUp { .. } => (icons::VOLUME, "Back up"),
            Action::Verify { .. } => (icons::CHECK, "Verify"),
            Action::Restore { .. } => (icons::UNDO, "Restore"),
            Action::Compose { verb: ComposeVerb::Remove, .. } => (icons::DELETE, "Down"),
            Action::Compose { verb, .. } | Action::Service { verb, .. } => match verb {
                ComposeVerb::Restart => (icons::RESTART, "Restart"),
                ComposeVerb::Stop => (icons::STOP, "Stop"),
                ComposeVerb::Start => (icons::START, "Start"),
                ComposeVerb::Remove => (icons::DELETE, "Remove"),
            },
        }
    }

    /// The label with the object, such as `Scale deployment/web`.
    fn title(&self) -> String {
        let label = self.label();
        match self {
            Action::Scale { target, .. }
            | Action::Restart(target)
            | Action::Delete(target)
            | Action::Suspend(target)
            | Action::Resume(target) => {
                format!("{label} {target}")
            }
            Action::RollBack { target, revision } => {
                format!("{label} {target} to revision {revision}")
            }
            Action::Undo { target, revision } => format!("{label} revision {revision} of {target}"),
            Action::Cordon { node } | Action::Uncordon { node } | Action::Drain { node } => {
                format!("{label} {node}")
            }
            Action::RunNow { target, .. } => format!("Run {target} now"),
            Action::BackUp { claim, .. } => format!("{label} {claim}"),
            Action::Verify { claim, backup, .. } => format!("{label} backup {backup} of {claim}"),
            Action::Restore { claim, backup, with, .. } => {
                let claims = [std::slice::from_ref(claim), with].concat().join(" and ");
                format!("{label} {claims} from {backup}")
            }
            Action::Compose { project, verb: ComposeVerb::Remove } => {
                format!("Take down the project {}", project.name)
            }
            Action::Compose { project, .. } => format!("{label} the project {}", project.name),
            Action::RollBackProject { project, release } => {
                format!("{label} the project {} to release {release}", project.name)
            }
            Action::Service { service, .. } | Action::ScaleService { service, .. } => {
                format!("{label} {service}")
            }
        }
    }

    /// Whether the action deletes objects.
    fn deletes(&self) -> bool {
        match self {
            Action::Compose { verb, .. } | Action::Service { verb, .. } => {
                *verb == ComposeVerb::Remove
            }
            action => matches!(action, Action::Delete(_)),
        }
    }

    /// Whether the action deletes objects or replaces data.
    fn is_dangerous(&self) -> bool {
        self.deletes() || matches!(self, Action::Restore { .. })
    }

    /// Whether the consequences depend on the cluster's state, so that the dialog shows a plan first.
    fn has_plan(&self) -> bool {
        self.deletes()
            || matches!(self, Action::RollBack { .. } | Action::Undo { .. } | Action::Drain { .. })
    }
}

pub fn of_cron_job(target: Target, cron_job: &Value) -> [Action; 2] {
    let toggle = if cron_job["spec"]["suspend"] == true { Action::Resume } else { Action::Suspend };
    [Action::RunNow { target: target.clone(), suffix: 0 }, toggle(target)]
}

/// A button that opens the dialog for an action, unless the user may not execute it.
pub fn button(page: &Page, action: &Action) -> Html {
    html! { @if !action.is_denied(page) { (sized_button(action, false)) } }
}

/// Like [`button`], for a row of a table.
pub fn small_button(page: &Page, action: &Action) -> Html {
    html! { @if !action.is_denied(page) { (sized_button(action, true)) } }
}

fn sized_button(action: &Action, is_small: bool) -> Html {
    let (icon, label) = action.appearance();
    // Without a key, the focus would pass from a button that disappears to the next one.
    html! {
        button.small[is_small].danger[action.is_dangerous()] type="button" aria-haspopup="dialog" title=(action.title())
            data-key=(label) data-to=(KEY) data-message=(json!(Message::Open { action: action.clone() })) { (icon) (label) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub fn target(namespace: &str, resource: &str, name: &str) -> Target {
        Target { namespace: namespace.into(), resource: resource.into(), name: name.into() }
    }

    fn project(name: &str) -> Project {
        Project { namespace: "shop".into(), name: name.into() }
    }

    fn compose(name: &str, verb: ComposeVerb) -> Action {
        Action::Compose { project: project(name), verb }
    }

    fn service(project_name: &str, name: &str) -> Service {
        Service { project: project(project_name), name: name.into() }
    }

    #[test]
    fn each_action_is_a_command_that_rkubectl_accepts() {
        let web = || target("shop", "deployment", "web");
        for (action, line) in [
            (
                Action::Scale { target: web(), replicas: 0 },
                "-n shop scale deployment/web --replicas=0",
            ),
            (Action::Restart(web()), "-n shop rollout restart deployment/web"),
            (
                Action::RollBack { target: web(), revision: 2 },
                "-n shop rollout undo deployment/web --to-revision=2",
            ),
            (
                Action::Delete(target("", "clusterrole", "--all")),
                "delete clusterrole/--all --wait=false",
            ),
            (
                Action::Undo { target: web(), revision: 7 },
                "-n shop undo deployment/web --revert=7 --yes",
            ),
            (Action::Cordon { node: "node-1".into() }, "cordon node-1"),
            (Action::Uncordon { node: "node-1".into() }, "uncordon node-1"),
            (
                Action::Drain { node: "a".into() },
                "drain a --ignore-daemonsets --delete-emptydir-data --timeout=10m",
            ),
            (
                Action::RunNow { target: web(), suffix: 255 },
                "-n shop create job web-now-ff --from=cronjob/web",
            ),
            (
                Action::Resume(web()),
                r#"-n shop patch deployment/web '--patch={"spec":{"suspend":false}}'"#,
            ),
            (
                Action::BackUp { namespace: "shop".into(), claim: "data".into() },
                "-n shop volume backup data",
            ),
            (
                Action::Verify {
                    namespace: "shop".into(),
                    claim: "data".into(),
                    backup: "5c0e".into(),
                },
                "-n shop volume verify data --from=5c0e",
            ),
            (
                Action::Restore {
                    namespace: "shop".into(),
                    claim: "data".into(),
                    backup: "5c0e".into(),
                    with: vec!["log".into()],
                    time: Timestamp::UNIX_EPOCH,
                },
                "-n shop volume restore data --from=5c0e --yes",
            ),
            (compose("a_b", ComposeVerb::Restart), "-n shop compose -p a_b restart"),
            (compose("a", ComposeVerb::Stop), "-n shop compose -p a stop"),
            (compose("a", ComposeVerb::Start), "-n shop compose -p a start"),
            (compose("a", ComposeVerb::Remove), "-n shop compose -p a down"),
            (
                Action::RollBackProject { project: project("a"), release: 3 },
                "-n shop compose -p a rollback 3 --yes",
            ),
            (
                Action::Service { service: service("a", "web"), verb: ComposeVerb::Remove },
                "-n shop compose -p a rm --stop --force web",
            ),
            (
                Action::ScaleService { service: service("a", "web"), replicas: 2 },
                "-n shop compose -p a scale --deployed web=2",
            ),
            (
                Action::Service {
                    service: service("docker-run", "solo"),
                    verb: ComposeVerb::Remove,
                },
                "-n shop docker rm --force solo",
            ),
            (
                Action::Service {
                    service: service("docker-run", "solo"),
                    verb: ComposeVerb::Start,
                },
                "-n shop docker start solo",
            ),
        ] {
            let shown = action.command().unwrap().to_string();
            assert_eq!(shown, format!("rkubectl {line}"));
            rkube_kubectl::cli::parse(action.command().unwrap().words()).unwrap();
        }
    }

    #[test]
    fn names_cannot_become_flags_lists_or_paths() {
        for action in [
            Action::Delete(target("shop", "--filename=dir", "a.yaml")),
            Action::Delete(target("shop", "pods,secrets", "web")),
            Action::Delete(target("shop", "", "web")),
            Action::Delete(target("shop", "pod", "")),
            Action::Delete(target("shop", "pod", "..")),
            Action::Delete(target("shop", "pod", "web/proxy")),
            Action::Delete(target("a/b", "pod", "web")),
            Action::Delete(target("-A", "pod", "web")),
            Action::Cordon { node: "-lrole=worker".into() },
            compose("", ComposeVerb::Remove),
            compose("-fcompose.yaml", ComposeVerb::Remove),
            Action::Service { service: service("a", ""), verb: ComposeVerb::Remove },
            Action::Service { service: service("a", "-v"), verb: ComposeVerb::Remove },
        ] {
            assert!(action.command().is_err(), "{action:?}");
        }
    }
}
