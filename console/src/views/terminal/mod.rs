//! The tab with a terminal in one of an application's containers. A [`session`] runs a [`shell`], whose output the
//! [`screen`] interprets; `assets/terminal.js` draws the rows and reports the [`keys`].

mod keys;
mod screen;
mod session;
mod shell;

use super::choice::select;
use crate::app::{self, App, Container, Pod};
use crate::command::Command;
use crate::icons;
use crate::page::Page;
use crate::route::Route;
use crate::ui::{self, Tone};
use maud::{Html, html};
use screen::MAX_SCROLLBACK_ROWS;
use serde_json::json;
use session::{State, Target};
use std::rc::Rc;

pub fn tab(page: &Page, app: &App) -> Html {
    let key = format!("terminal {}", app.id.url());
    let namespace = app.id.namespace.clone();
    let state = page.source(&key, async move |feed| {
        session::run(feed, &namespace).await;
        Ok(())
    });
    // A session continues while the pods cannot be listed.
    let pods = app.pods(page);
    ui::loaded(|| {
        let state = state?;
        let choice = match (&*state, &pods) {
            (State::Connecting(target) | State::Connected { target, .. }, _) => {
                Choice::fixed(target)
            }
            (_, pods) => Choice::new(&page.route, pods.as_ref().map_err(Clone::clone)?),
        };
        Ok(render(page, &key, &app.id.namespace, &state, &choice))
    })
}

/// The chosen container and its alternatives.
struct Choice<'a> {
    target: Target,
    pods: Vec<&'a str>,
    containers: Vec<&'a str>,
    /// Why no shell can be started.
    obstacle: Option<String>,
}

impl<'a> Choice<'a> {
    fn fixed(target: &Target) -> Self {
        Choice { target: target.clone(), pods: Vec::new(), containers: Vec::new(), obstacle: None }
    }

    /// Follows the URL. The default is a pod whose default container is running.
    fn new(route: &Route, pods: &'a [Rc<Pod>]) -> Self {
        let is_running = |container: &Container| container.state == app::State::Running;
        let pod = match route.param("pod") {
            "" => pods.iter().min_by_key(|pod| {
                (!pod.default_container().is_some_and(is_running), pod.is_terminating)
            }),
            name => pods.iter().find(|pod| pod.name == name),
        };
        let containers = pod.map_or(&[][..], |pod| &pod.containers);
        let named = containers.iter().find(|container| container.name == route.param("container"));
        let container = named.or_else(|| pod?.default_container());
        let target = Target {
            pod: pod.map_or(route.param("pod"), |pod| &pod.name).to_owned(),
            container: container.map(|container| container.name.clone()).unwrap_or_default(),
        };
        let obstacle = match (pod, container) {
            (None, _) if target.pod.is_empty() => Some("The application has no pods.".into()),
            (None, _) => Some(format!("The application has no pod {:?}.", target.pod)),
            (_, Some(container)) if is_running(container) => None,
            (Some(pod), _) => Some(format!(
                "Container {:?} is not running. The pod's status is {}.",
                target.container, pod.status
            )),
        };
        let pods = pods.iter().map(|pod| pod.name.as_str()).collect();
        let containers = containers.iter().map(|container| container.name.as_str()).collect();
        Choice { target, pods, containers, obstacle }
    }
}

fn render(page: &Page, key: &str, namespace: &str, state: &State, choice: &Choice<'_>) -> Html {
    let Target { pod, container } = &choice.target;
    let is_active = matches!(state, State::Connecting(_) | State::Connected { .. });
    let exec = ["exec", "-it", pod, "-c", container, "--", "sh", "-c", shell::SCRIPT];
    html! {
        div.stack.tight.stream {
            div.row {
                @if !pod.is_empty() {
                    form data-query {
                        fieldset.row disabled[is_active] {
                            (select("pod", "Pod", None, choice.pods.iter().copied(), pod))
                            @if !container.is_empty() {
                                (select("container", "Container", None, choice.containers.iter().copied(), container))
                            }
                        }
                    }
                }
                @let message = if is_active { json!("disconnect") } else { json!({"connect": choice.target}) };
                button #terminal-connect .primary[!is_active] type="button" data-to=(key)
                    data-message=(message.to_string()) disabled[choice.obstacle.is_some()] {
                    @if is_active { (icons::CLOSE) "Disconnect" } @else { (icons::TERMINAL) "Connect" }
                }
                span #terminal-status role="status" { (badge(state)) }
            }
            @if !container.is_empty() { (ui::command(page, Command::new(namespace, exec))) }
            div.stack.tight.stream-notices role="status" {
                (notice(page, namespace, state))
                @if let Some(obstacle) = &choice.obstacle { (ui::notice(Tone::Neutral, obstacle)) }
            }
            // Nothing after the terminal takes the focus, because Tab goes to the shell.
            rk-terminal.ansi data-island=(key) data-max-scrollback=(MAX_SCROLLBACK_ROWS)
                data-connected[matches!(state, State::Connected { .. })] {}
            p #terminal-hint .stream-hint {
                kbd { "Shift" } "+" kbd { "Tab" } " leaves the terminal. "
                kbd { "Ctrl" } "+" kbd { "C" } " copies if text is selected, and "
                kbd { "Ctrl" } "+" kbd { "V" } " pastes. The shell stops when you leave this page."
            }
        }
    }
}

fn badge(state: &State) -> Html {
    match state {
        State::Idle => ui::badge(Tone::Neutral, "Not connected"),
        State::Connecting(_) => ui::badge(Tone::Progress, "Connecting"),
        State::Connected { .. } => ui::badge(Tone::Ok, "Connected"),
        State::Exited(code) => {
            let tone = if *code == 0 { Tone::Neutral } else { Tone::Warning };
            ui::badge(tone, format!("The shell exited with code {code}"))
        }
        State::FailedToStart(..) => ui::badge(Tone::Error, "Failed to connect"),
        State::Lost(_) => ui::badge(Tone::Error, "Connection lost"),
    }
}

fn notice(page: &Page, namespace: &str, state: &State) -> Html {
    match state {
        State::FailedToStart(target, error) if shell::is_missing(error) => {
            let container = format!("--target={}", target.container);
            let debug = ["debug", "-it", &target.pod, "--image=busybox", &container];
            html! {
                (ui::notice(Tone::Error, html! {
                    strong { "The container's image has no shell. " }
                    "This command adds a container that has one, and that sees the same processes:"
                }))
                (ui::command(page, Command::new(namespace, debug)))
            }
        }
        State::FailedToStart(_, error) => {
            ui::notice(Tone::Error, format!("Failed to start a shell: {error}"))
        }
        State::Lost(error) => ui::notice(Tone::Error, format!("The session ended: {error}")),
        State::Connected { warning: Some(error), .. } => ui::notice(
            Tone::Warning,
            format!(
                "Exit the shell before you leave: the process that would stop it failed to start: {error}"
            ),
        ),
        _ => html! {},
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, MARKUP};

    fn pod(name: &str, state: &str) -> Rc<Pod> {
        Rc::new(Pod::new(&json!({
            "metadata": {"name": name},
            "spec": {"containers": [{"name": MARKUP}]},
            "status": {"containerStatuses": [{"name": MARKUP, "state": {state: {"reason": MARKUP}}}]},
        })))
    }

    #[test]
    fn default_is_a_running_pod_but_never_replaces_a_named_one() {
        let pods = [pod("a", "waiting"), pod("b", "running")];
        let choose = |url| {
            let choice = Choice::new(&Route::parse(url).unwrap(), &pods);
            (choice.target.pod, choice.obstacle.is_none())
        };
        assert_eq!(choose("/"), ("b".into(), true));
        assert_eq!(choose("/?pod=a"), ("a".into(), false));
        assert_eq!(choose("/?pod=c"), ("c".into(), false));
    }

    #[tokio::test]
    async fn markup_in_names_and_errors_stays_text() {
        let page = testing::page("/", |_| None);
        let pods = [pod(MARKUP, "waiting")];
        let choice = Choice::new(&page.route, &pods);
        for state in [
            State::Connected { target: choice.target.clone(), warning: Some(MARKUP.into()) },
            State::FailedToStart(choice.target.clone(), MARKUP.into()),
            State::FailedToStart(
                choice.target.clone(),
                "executable file not found in $PATH".into(),
            ),
            State::Lost(MARKUP.into()),
        ] {
            let html = render(&page, MARKUP, MARKUP, &state, &choice).into_string();
            assert!(html.contains("&lt;img") && !html.contains("<img"), "{html}");
        }
    }
}
