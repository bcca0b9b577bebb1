//! The tab with the merged log of an application. [`merge`] runs one [`follow`]er for each container, and
//! `assets/logs.js` shows their lines.

mod download;
mod follow;
mod merge;

use super::choice::select;
use crate::app::{App, AppType, Container, Pod, Role, State};
use crate::command::Command;
use crate::page::Page;
use crate::route::Route;
use crate::ui::{self, Tone};
use follow::Target;
use maud::{Html, html};
use merge::{MAX_LINES, MAX_STREAMS, Status};
use rkube_compose_planner::labels;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::rc::Rc;

/// The default of `logs --max-log-requests`.
const DEFAULT_MAX_LOG_REQUESTS: usize = 5;

/// What the URL selects. An empty name selects all.
struct Options<'a> {
    pod: &'a str,
    container: &'a str,
    has_timestamps: bool,
    wraps: bool,
}

impl<'a> Options<'a> {
    fn new(route: &'a Route) -> Self {
        Options {
            pod: route.param("pod"),
            container: route.param("container"),
            has_timestamps: !route.param("timestamps").is_empty(),
            wraps: route.param("wrap") != "off",
        }
    }

    fn selects(&self, pod: &Pod) -> bool {
        self.pod.is_empty() || self.pod == pod.name
    }
}

pub fn tab(page: &Page, app: &App) -> Html {
    let options = Options::new(&page.route);
    let key = format!("logs {} {:?} {:?}", app.id.url(), options.pod, options.container);
    let namespace = app.id.namespace.clone();
    let status = page.source(&key, async move |feed| {
        merge::run(feed, &namespace).await;
        Ok(())
    });
    // The lines stay while the pods cannot be listed.
    let loaded_pods = app.pods(page);
    let pods = loaded_pods.as_deref().unwrap_or_default();
    let targets = targets(pods, &options);
    let count = targets.len();
    let namespace = app.id.namespace.clone();
    let download_key = format!("download {}", app.id.url());
    if let Ok(download) =
        page.source(&download_key, async move |feed| download::run(feed, &namespace).await)
    {
        download.targets.replace(targets.clone());
    }
    let notices = ui::loaded(|| {
        let status = status.clone()?;
        let _ = loaded_pods.as_ref().map_err(Clone::clone)?;
        if *status.targets.borrow() != targets {
            status.targets.send_replace(targets);
        }
        Ok(notices(&status, pods, &options, count))
    });
    html! {
        div.stack.tight.stream {
            div.row {
                (toolbar(&page.route, pods, &options))
                rk-download data-island=(download_key) data-name={ (app.id.name) ".log" } {}
            }
            div.stack.tight.stream-notices role="status" { (notices) }
            rk-log.ansi data-island=(key) data-generation=[status.ok().map(|status| status.generation)]
                data-search=(page.route.param("q")) data-max-lines=(MAX_LINES)
                data-timestamps[options.has_timestamps] data-wrap[options.wraps] {}
            p.stream-hint {
                "Starts with the last " (merge::share(count)) " lines of each container, "
                "and keeps " (MAX_LINES) " lines."
            }
            (ui::command(page, command(app, pods, &options, count)))
        }
    }
}

/// The selected containers that have a log: those that may still write first, and then the newest.
fn targets(pods: &[Rc<Pod>], options: &Options<'_>) -> Vec<Target> {
    let mut pods = Vec::from_iter(pods.iter().filter(|pod| options.selects(pod)));
    pods.sort_by_key(|pod| Reverse(pod.created));
    let containers = pods.into_iter().flat_map(|pod| pod.containers.iter().map(move |c| (pod, c)));
    let mut targets: Vec<_> = containers
        .filter(|(_, container)| {
            options.container.is_empty() || options.container == container.name
        })
        .filter(|(_, container)| container.state != State::Waiting || container.last_exit.is_some())
        .map(|(pod, container)| target(pod, container))
        .collect();
    targets.sort_by_key(|target| target.is_finished);
    targets
}

fn target(pod: &Pod, container: &Container) -> Target {
    let is_done = match container.role {
        Role::Init => container.last_exit.as_ref().is_some_and(|exit| exit.code == 0),
        Role::Ephemeral => true,
        Role::Main | Role::Sidecar => false,
    };
    let is_only_main = container.role == Role::Main
        && pod.containers.iter().filter(|other| other.role == Role::Main).count() == 1;
    Target {
        pod: pod.name.clone(),
        pod_uid: pod.uid.clone(),
        container: container.name.clone(),
        label: if is_only_main {
            pod.name.clone()
        } else {
            format!("{}/{}", pod.name, container.name)
        },
        restarts: container.restarts,
        is_running: container.state == State::Running,
        is_finished: container.state == State::Terminated && (is_done || pod.is_finished),
        last_exit: container.last_exit.as_deref().cloned(),
    }
}

fn toolbar(route: &Route, pods: &[Rc<Pod>], options: &Options<'_>) -> Html {
    let containers = pods.iter().filter(|pod| options.selects(pod)).flat_map(|pod| &pod.containers);
    let containers = BTreeSet::from_iter(containers.map(|container| container.name.as_str()));
    html! {
        form.row.grow data-query {
            (ui::search(route, "q", "Search the log"))
            (select("pod", "Pod", Some("All pods"), pods.iter().map(|pod| pod.name.as_str()), options.pod))
            (select("container", "Container", Some("All containers"), containers, options.container))
            label { input type="checkbox" name="timestamps" checked[options.has_timestamps]; "Timestamps" }
            label { input type="checkbox" name="wrap" value="" checked[options.wraps]; "Wrap lines" }
            // The first field of a name counts, and a checkbox that is not checked is no field.
            input type="hidden" name="wrap" value="off";
        }
    }
}

fn notices(status: &Status, pods: &[Rc<Pod>], options: &Options<'_>, count: usize) -> Html {
    html! {
        @if !options.pod.is_empty() && !pods.iter().any(|pod| options.selects(pod)) {
            (ui::notice(Tone::Neutral, format!("The application has no pod {:?}.", options.pod)))
        } @else if pods.is_empty() {
            (ui::notice(Tone::Neutral, "The application has no pods. The log continues when one starts."))
        } @else if count == 0 {
            (ui::notice(Tone::Neutral, "None of the chosen containers has started."))
        } @else if count > MAX_STREAMS && status.followed < count {
            (ui::notice(Tone::Warning, html! {
                "This log shows " (status.followed) " of " (count) " containers. Choose a pod to read another one."
            }))
        }
        @if let Some((source, message)) = status.problems.first_key_value() {
            (ui::notice(Tone::Warning, html! {
                strong {
                    "Cannot read the log of " (source)
                    @if status.problems.len() > 1 { " and " (status.problems.len() - 1) " more" }
                    ". "
                }
                "Retrying after this error: " (message)
            }))
        }
    }
}

fn command(app: &App, pods: &[Rc<Pod>], options: &Options<'_>, count: usize) -> Command {
    let has_container = |pod: &&Rc<Pod>| pod.containers.iter().any(|c| c.name == options.container);
    let service = pods.iter().find(has_container).and_then(|pod| pod.service.as_ref());
    let logs = |pods: &str| Command::new(&app.id.namespace, ["logs", pods, "--all-containers"]);
    let mut command = match (options.pod, service) {
        ("", Some(service)) if app.id.ty == AppType::Compose => {
            logs(&format!("--selector={}={service}", labels::SERVICE))
        }
        ("", _) => app.logs_command(),
        (pod, _) => logs(pod),
    };
    let arguments = &mut command.arguments;
    // `compose logs` has other flags.
    if arguments[0] == "logs" {
        arguments.retain(|flag| flag != "--prefix");
        if !options.container.is_empty() {
            arguments.retain(|flag| flag != "--all-containers");
            arguments.push(format!("--container={}", options.container));
        }
        arguments.extend((count > 1).then(|| "--prefix".into()));
        arguments.extend(
            (count > DEFAULT_MAX_LOG_REQUESTS).then(|| format!("--max-log-requests={count}")),
        );
    }
    arguments.extend(["-f".into(), format!("--tail={}", merge::share(count))]);
    arguments.extend(options.has_timestamps.then(|| "--timestamps".into()));
    command
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::Workload;
    use crate::testing::{self, MARKUP};
    use rkube_cli::io::Io;
    use serde_json::{Value, json};

    fn pod(name: &str, containers: Value) -> Rc<Pod> {
        let spec = json!({"containers": containers});
        let status = json!({"containerStatuses": containers});
        Rc::new(Pod::new(&json!({"metadata": {"name": name}, "spec": spec, "status": status})))
    }

    #[test]
    fn crashed_containers_are_followed_and_unstarted_ones_are_not() {
        let crashed = json!({"name": "a", "state": {"waiting": {}}, "lastState": {"terminated": {"exitCode": 1}}});
        let running = json!({"name": "b", "state": {"running": {}}});
        let pods = [pod("one", json!([crashed, {"name": "b"}])), pod("two", json!([running]))];
        let labels = |url| {
            let route = Route::parse(url).unwrap();
            Vec::from_iter(targets(&pods, &Options::new(&route)).into_iter().map(|t| t.label))
        };
        assert_eq!(labels("/"), ["one/a", "two"]);
        assert_eq!(labels("/?pod=one"), ["one/a"]);
        assert_eq!(labels("/?container=b"), ["two"]);
    }

    #[test]
    fn command_follows_the_choices_and_is_valid() {
        let mut app =
            App::new(Workload::new(AppType::Deployment, json!({"metadata": {"name": "web"}})));
        let check = |app: &App, url, count, expected| {
            let command = command(app, &[], &Options::new(&Route::parse(url).unwrap()), count);
            assert_eq!(command.arguments.join(" "), expected);
            assert!(rkube_kubectl::parse(&command.words(), &Io::memory("").0).is_ok());
        };
        let all = "logs deployment/web --all-pods --all-containers --prefix --max-log-requests=10 -f --tail=500";
        check(&app, "/", 10, all);
        check(&app, "/?pod=a&container=b", 1, "logs a --container=b -f --tail=1000");
        app.id.ty = AppType::Compose;
        check(&app, "/?timestamps=on", 10, "compose -p web logs -f --tail=500 --timestamps");
    }

    #[tokio::test]
    async fn markup_in_names_searches_and_errors_stays_text() {
        let value = rkube_api::uri::escape(MARKUP);
        let page = testing::page(&format!("/?q={value}&pod={value}&container={value}"), |_| None);
        let app = App::new(Workload::new(AppType::Pod, json!({"metadata": {"name": MARKUP}})));
        let pods = [pod(MARKUP, json!([{"name": MARKUP}]))];
        let options = Options::new(&page.route);
        let status =
            Status { problems: [(MARKUP.into(), MARKUP.into())].into(), ..Status::default() };
        for html in [
            testing::settled(&page, |page| tab(page, &app)).await,
            toolbar(&page.route, &pods, &options).into_string(),
            notices(&status, &[], &options, 0).into_string(),
        ] {
            assert!(html.contains("&lt;img") && !html.contains("<img"), "{html}");
        }
    }
}
