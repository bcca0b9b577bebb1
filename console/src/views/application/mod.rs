//! The page of one application: a header with its health, addresses and actions, and one of its tabs.

mod addresses;
mod card;
mod details;
mod events;
mod graphs;
mod header;
mod network;
mod releases;
mod revisions;
#[cfg(test)]
mod tests;
mod tree;
mod volumes;

use super::{logs, terminal, timeline};
use crate::app::{App, AppId, AppType, Pod};
use crate::findings;
use crate::icons::{self, Icon};
use crate::page::{Page, View};
use crate::source::Missing;
use crate::ui;
use addresses::Addresses;
use maud::{Html, ToHtml, html};
use network::Network;
use std::rc::Rc;

struct Tab {
    /// The last segment of the URL.
    path: &'static str,
    icon: Icon,
    label: &'static str,
    applies_to: fn(AppType) -> bool,
    render: fn(&Page, &App, &Parts) -> Html,
}

const TABS: [Tab; 7] = [
    Tab {
        path: "",
        icon: icons::OVERVIEW,
        label: "Overview",
        applies_to: |_| true,
        render: overview,
    },
    Tab {
        path: "logs",
        icon: icons::LOGS,
        label: "Logs",
        applies_to: |_| true,
        render: |page, app, _| logs::tab(page, app),
    },
    Tab {
        path: "terminal",
        icon: icons::TERMINAL,
        label: "Terminal",
        applies_to: |_| true,
        render: |page, app, _| terminal::tab(page, app),
    },
    Tab {
        path: "timeline",
        icon: icons::CLOCK,
        label: "Timeline",
        applies_to: |_| true,
        render: |page, app, _| timeline::tab(page, app),
    },
    Tab {
        path: "releases",
        icon: icons::UNDO,
        label: "Releases",
        applies_to: |ty| ty == AppType::Compose,
        render: |page, app, _| releases::tab(page, app),
    },
    Tab {
        path: "revisions",
        icon: icons::UNDO,
        label: "Revisions",
        applies_to: AppType::has_revisions,
        render: |page, app, _| revisions::revisions(page, app),
    },
    Tab {
        path: "runs",
        icon: icons::LIST,
        label: "Runs",
        applies_to: |ty| ty == AppType::CronJob,
        render: |page, app, _| revisions::runs(page, app),
    },
];

/// What both the header and the overview need. Each part can be missing alone.
struct Parts {
    pods: Result<Vec<Rc<Pod>>, Missing>,
    network: Result<Network, Missing>,
    addresses: Result<Addresses, Missing>,
}

impl Parts {
    fn load(page: &Page, app: &App) -> Self {
        let pods = app.pods(page);
        let network = Network::load(page, app);
        let addresses = network.as_ref().map_err(Missing::clone).and_then(|network| {
            Addresses::load(page, app, network, pods.as_deref().unwrap_or_default())
        });
        Parts { pods, network, addresses }
    }

    fn known_pods(&self) -> &[Rc<Pod>] {
        self.pods.as_deref().unwrap_or_default()
    }

    fn network(&self) -> Result<&Network, Missing> {
        self.network.as_ref().map_err(Missing::clone)
    }
}

pub fn view(page: &Page, namespace: &str, ty: &str, name: &str, tab: &str) -> View {
    let Some(ty) = AppType::parse(ty) else { return super::not_found(page) };
    let tabs = || TABS.iter().filter(|tab| (tab.applies_to)(ty));
    let Some(tab) = tabs().find(|other| other.path == tab) else { return super::not_found(page) };
    let id = AppId::new(namespace, ty, name);
    let without_app = |body: Html| {
        html! {
            (ui::header(header::context(page, &id, None), name, html! {}))
            div.panel { div.panel-body { (body) } }
        }
    };
    let body = match App::load(page, &id) {
        Err(missing) => without_app(missing.to_html()),
        Ok(None) => without_app(absence(page, &id)),
        Ok(Some(app)) => {
            let parts = Parts::load(page, &app);
            let header =
                header::render(page, &app, parts.known_pods(), parts.addresses.as_ref().ok());
            let link = |to: &Tab| {
                (to.icon, to.label, id.link(&page.route, to.path, &[]), to.path == tab.path)
            };
            html! { (header) (ui::tabs(tabs().map(link))) ((tab.render)(page, &app, &parts)) }
        }
    };
    let title = if tab.path.is_empty() { id.to_string() } else { format!("{} · {id}", tab.label) };
    View { title, body }
}

fn absence(page: &Page, id: &AppId) -> Html {
    let route = &page.route;
    let hint = html! {
        div.stack {
            p {
                "The namespace " (id.namespace) " has no " (id.ty.title()) " named " (id.name) ". "
                "It may have been deleted. If it is created, it appears here."
            }
            div.row.app-absent {
                a.button href=(route.link(&["apps"])) { (icons::APPLICATION) "Show the applications" }
                a.button href=(route.link_with(&["timeline"], &[("ns", &id.namespace)])) {
                    (icons::CLOCK) "Show recent changes"
                }
            }
        }
    };
    ui::empty(icons::SEARCH, &format!("This {} does not exist", id.ty.title()), hint)
}

fn overview(page: &Page, app: &App, parts: &Parts) -> Html {
    let pods = parts.known_pods();
    let all_changes =
        html! { a href=(app.id.link(&page.route, "timeline", &[])) { "Show the timeline" } };
    html! {
        (problems(page, app, parts))
        (ui::panel("Resources", || Ok(tree::render(page, app, parts.network()?, &parts.pods))))
        @if parts.pods.is_ok() { (graphs::render(page, app, pods)) }
        div.columns.app-facts {
            (ui::panel("Details", || Ok(details::render(page, app))))
            (ui::panel("Addresses", || {
                Ok(parts.addresses.as_ref().map_err(Missing::clone)?.list(page, app, parts.network()?))
            }))
        }
        (ui::panel_with("Recent events", all_changes, || events::render(page, app, parts.network()?, pods)))
    }
}

/// The findings of `why`. The panel is absent while there are none.
fn problems(page: &Page, app: &App, parts: &Parts) -> Html {
    let Ok(network) = &parts.network else { return html! {} };
    // The header shows that a Compose service is stopped.
    let active = Vec::from_iter(app.workloads.iter().filter(|w| !w.health.is_stopped()));
    if active.is_empty() {
        return html! {};
    }
    let services = network.services.iter().filter(|s| active.iter().any(|w| s.selects(w)));
    let entrances = services.map(|s| &s.object).chain(network.routes.iter().map(|r| &r.object));
    let objects = Vec::from_iter(active.iter().map(|w| &w.object).chain(entrances).cloned());
    let versions = app.workloads.iter().map(|w| w.value["metadata"]["resourceVersion"].as_str());
    let pods = parts.known_pods().iter().map(|pod| (&pod.status, pod.is_ready, pod.restarts()));
    findings::panel(page, &objects, (Vec::from_iter(versions), Vec::from_iter(pods)))
}
