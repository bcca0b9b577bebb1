//! The modal dialog that shows an action's command and plan, asks for confirmation, and shows the result.

use super::progress::{self, Dialog, Message, Preview, Stage};
use super::{Action, ComposeVerb, KEY, Target};
use crate::page::Page;
use crate::plan::{self, Simulated};
use crate::ui::{self, Tone};
use maud::{Html, html};
use rkube_api::kinds::AUTOSCALER;
use rkube_cli::error::Result;
use serde_json::{Value, json};

/// The dialog, if one is open. Every page has it, so that an action outlives the view that started it.
pub fn dialog(page: &Page) -> Html {
    let dialogs = page.source(KEY, progress::run);
    html! { @if let Some(dialog) = dialogs.as_ref().ok().and_then(|all| all.shown()) { (render(page, dialog)) } }
}

fn render(page: &Page, dialog: &Dialog) -> Html {
    let Dialog { id, action, stage, .. } = dialog;
    let command = action.command();
    let close = json!(Message::Close { id: *id });
    let namespace = command.as_ref().map_or("", |command| &command.namespace);
    let is_open = matches!(stage, Stage::Planning | Stage::Asking(_));
    let can_confirm = matches!(stage, Stage::Asking(_)) && dialog.is_valid;
    let replicas = if is_open { action.clone().replicas_mut().copied() } else { None };
    html! {
        dialog.action data-key=(id) aria-labelledby="action-title" data-to=(KEY) data-message=(close) {
            form data-to=(KEY) data-live data-message=(json!({"type": "form", "id": id})) {
                header {
                    h2 #action-title { (action.title()) }
                    @if let Action::Restore { time, .. } = action {
                        p { "The data is from " (ui::clock(*time)) ", " (ui::age(*time)) " ago." }
                    }
                    @if is_open { p.muted { (explanation(action)) } }
                }
                @if let Some(replicas) = replicas {
                    label.row {
                        "Replicas"
                        input type="number" name="replicas" value=[dialog.is_valid.then_some(replicas)] min="0"
                            max=(i32::MAX) required autofocus;
                        @if !dialog.is_valid { span.error.toned { "Enter a whole number, 0 or more." } }
                        @else if replicas == 0 { span.warning.toned { "All pods will be deleted." } }
                    }
                    @if command.is_ok() {
                        @if let Action::Scale { target, .. } = action { (autoscalers(page, target)) }
                    }
                }
                div.outcome aria-live="polite" data-key="outcome" tabindex=[action.has_plan().then_some(0)] {
                    (outcome(stage, namespace))
                }
                @if let Ok(command) = &command { (ui::command(page, command)) }
                footer.row {
                    button type="button" data-to=(KEY) data-message=(close) autofocus[replicas.is_none()] {
                        @match stage {
                            Stage::Planning | Stage::Asking(_) => "Cancel",
                            Stage::Running => "Continue in the background",
                            Stage::Succeeded(_) | Stage::Failed(_) => "Close",
                        }
                    }
                    @if is_open {
                        button.primary.danger[action.is_dangerous()] type="submit" disabled[!can_confirm] {
                            (action.label())
                        }
                    }
                }
            }
        }
    }
}

/// Warns that an autoscaler will change the number again.
fn autoscalers(page: &Page, target: &Target) -> Html {
    let all = page
        .watch(&AUTOSCALER.collection(&target.namespace), |one: Value| Some(one["spec"].clone()));
    let resource = page.resource(&target.resource);
    let scales = |(_, spec): &(_, &Value)| {
        let scaled = &spec["scaleTargetRef"];
        scaled["name"] == target.name
            && resource.as_ref().is_ok_and(|resource| scaled["kind"] == resource.kind)
    };
    html! {
        @for ((_, name), spec) in all.iter().flat_map(|all| &all.items).filter(scales) {
            (ui::notice(Tone::Warning, format!(
                "The autoscaler {name} keeps this number between {} and {}, and will change it again. Scaling to 0 pauses it.",
                spec["minReplicas"], spec["maxReplicas"]
            )))
        }
    }
}

fn explanation(action: &Action) -> &'static str {
    match action {
        Action::Scale { .. } => "Pods are created or deleted to match the new number.",
        Action::Restart(_) => "All pods are replaced, according to the workload's update strategy.",
        Action::RollBack { .. } => "The pods are replaced by pods with the earlier template.",
        Action::Delete(_) => "The object is deleted, together with the objects that it owns.",
        Action::Undo { .. } => "The change is reverted with a new write. Later changes are kept.",
        Action::Cordon { .. } => "No new pods are scheduled on the node. Its pods keep running.",
        Action::Uncordon { .. } => "New pods can be scheduled on the node again.",
        Action::Drain { .. } => {
            "The node is cordoned, and its pods are replaced on other nodes. All files that their containers have written \
             outside persistent volumes are lost, also those of stopped containers."
        }
        Action::RunNow { .. } => "A Job starts at once, even if another run is active.",
        Action::Suspend(_) => "No further runs start. An active run continues.",
        Action::Resume(_) => {
            "Runs start on schedule again. A run that was missed may start at once."
        }
        Action::BackUp { .. } => {
            "The volume is backed up with the other volumes of its pods, which may pause briefly."
        }
        Action::Verify { .. } => {
            "The backup is restored into scratch space on the node, and compared. The application is not affected."
        }
        Action::Restore { .. } => {
            "The data is replaced, and the application loses all later writes. The present data stays on the node for a \
             day. The pods are replaced too, so their files outside volumes are lost."
        }
        Action::Compose { verb, .. } => match verb {
            ComposeVerb::Restart => {
                "All containers are stopped, and then started again. Those that have exited, such as migrations, run again."
            }
            ComposeVerb::Stop => "All containers are stopped. Their logs and volumes are kept.",
            ComposeVerb::Start => "The stopped services are started, dependencies first.",
            ComposeVerb::Remove => "All services are removed. Their volumes are kept.",
        },
        Action::RollBackProject { .. } => {
            "The services get the images, variables, secrets and routes of that release. No migration runs."
        }
        Action::Service { verb, .. } => match verb {
            ComposeVerb::Restart => {
                "Its containers are stopped, and then started again. Their files are kept."
            }
            ComposeVerb::Stop => {
                "Its containers are stopped. Their files, logs and volumes are kept."
            }
            ComposeVerb::Start => {
                "Its containers are started, after the services on which it depends."
            }
            ComposeVerb::Remove => {
                "Its containers are removed with their files and ports. Their volumes are kept."
            }
        },
        Action::ScaleService { .. } => {
            "Containers are created or removed to match the new number. The next compose up returns to the file's number."
        }
    }
}

fn outcome(stage: &Stage, namespace: &str) -> Html {
    match stage {
        Stage::Planning => plan::waiting("Planning…"),
        Stage::Asking(Preview::None) => html! {},
        Stage::Asking(Preview::Plan(simulated)) => preview(simulated, namespace),
        Stage::Asking(Preview::Output(output)) => {
            plan::output(Tone::Neutral, "What will change", output)
        }
        Stage::Running => plan::waiting("Running…"),
        Stage::Succeeded(output) => plan::output(Tone::Ok, "Done", output),
        Stage::Failed(output) => plan::output(Tone::Error, "Failed", output),
    }
}

fn preview(simulated: &Result<Option<Simulated>>, namespace: &str) -> Html {
    match simulated {
        Ok(Some(Simulated { report, result, notes })) => html! {
            @if let Err(error) = result { (plan::output(Tone::Error, "The command would fail", &error.unprefixed())) }
            @for note in notes { (ui::notice(Tone::Warning, note)) }
            @if result.is_ok() || report.has_changes() { (plan::report(report, namespace)) }
        },
        Ok(None) => ui::notice(
            Tone::Warning,
            "This server offers no plans, so the effects on other objects and on volumes are unknown.",
        ),
        Err(error) => plan::output(Tone::Warning, "Failed to plan", &error.unprefixed()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::action::sized_button;
    use crate::action::tests::target;
    use crate::testing::{self, MARKUP};
    use rkube_cli::error::Error;
    use std::rc::Rc;

    #[tokio::test]
    async fn names_and_output_stay_text() {
        let page = testing::page("/", |_| None);
        let action = Action::Delete(target("shop", "role", MARKUP));
        let result = Err(Error::msg(MARKUP));
        let notes = vec![MARKUP.to_owned()];
        let simulated = Simulated { report: Default::default(), result, notes };
        for stage in [
            Stage::Asking(Preview::Plan(Rc::new(Ok(Some(simulated))))),
            Stage::Asking(Preview::Output(MARKUP.into())),
            Stage::Succeeded(MARKUP.into()),
            Stage::Failed(MARKUP.into()),
        ] {
            let dialog =
                Dialog { id: 1, action: action.clone(), stage, is_valid: true, is_hidden: false };
            let html =
                html! { (sized_button(&action, false)) (render(&page, &dialog)) }.into_string();
            assert!(html.contains("&lt;img") && !html.contains("<img"), "{html}");
        }
    }
}
