//! `rkubectl console` in a real browser. `failures` watches its overview while a node is killed.

mod application;
mod backups;
mod changes;
mod compose;
mod connection;
mod lists;
mod login;
mod operations;
mod views;

use crate::cluster::{Cluster, Namespace, program};
use crate::{StandaloneTest, Test};
use rkube_testing::browser::{Browser, Locator};
use rkube_testing::console::Console;
use serde_json::json;

pub const TESTS: &[Test] = &[
    ("link_logs_in_one_browser", login::links),
    ("foreign_hosts_and_origins_are_rejected_and_nothing_is_forwarded", login::requests),
    ("page_on_another_port_can_neither_connect_nor_frame", login::foreign_page),
    ("lost_connections_are_shown_and_recover", connection::outages),
    ("overview_leads_to_a_broken_deployment_and_its_cause", application::broken),
    ("log_merges_pods_and_follows_their_replacements", application::logs),
    ("terminal_runs_a_shell_vi_and_top", application::terminal),
    ("forbidden_panel_fails_alone", application::limited_user),
    ("scale_and_delete_ask_first", changes::actions),
    ("compose_services_releases_and_containers_have_their_commands", compose::all),
    ("edit_is_checked_planned_applied_and_undone", changes::edit_and_undo),
    ("usage_volumes_search_download_drain_and_cron_jobs", operations::all),
    ("custom_resources_are_listed_filtered_and_sorted", lists::custom_resources),
    ("secret_is_absent_from_the_page_until_revealed", lists::secret),
    ("every_view_escapes_markup_names_its_controls_and_fits_400_pixels", views::all),
];

pub const STANDALONE_TESTS: &[StandaloneTest] =
    &[("volume_is_backed_up_verified_and_restored", backups::restore)];

/// Starts a console as the administrator.
fn start(cluster: &Cluster, flags: &[&str]) -> Console {
    Console::start(program("rkubectl"), cluster.kubeconfig(), flags)
}

/// Runs a command whose arguments contain no spaces, and returns its output.
#[track_caller]
fn rkubectl(cluster: &Cluster, namespace: &str, line: &str) -> String {
    cluster.rkubectl(&Vec::from_iter(["-n", namespace].into_iter().chain(line.split(' ')))).ok()
}

/// Creates a namespace with the Deployment `web`, whose pods run `script` and then wait.
fn deploy<'a>(cluster: &'a Cluster, namespace: &str, replicas: u32, script: &str) -> Namespace<'a> {
    let created = cluster.namespace(namespace);
    let labels = json!({"app": "web"});
    let container = json!({
        "name": "web", "image": "registry.rkube.local/web:1", "command": ["sh", "-c", format!("{script}; exec web")],
    });
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": namespace},
        "spec": {
            "replicas": replicas, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}},
        },
    });
    cluster.apply(&deployment.to_string());
    created
}

fn pod_names(cluster: &Cluster, namespace: &str) -> Vec<String> {
    let names = cluster.get(&["-n", namespace, "pods"], "{.items[*].metadata.name}");
    names.split_whitespace().map(String::from).collect()
}

/// Clicks a tab of an application or an object.
#[track_caller]
fn open_tab(browser: &Browser, label: &str) {
    let tabs = browser.find("navigation", "Sections");
    tabs.find("link", label).click();
    tabs.with_text("[aria-current]", label).shows(label);
}

/// Opens a terminal in the application that is shown, and returns its screen.
#[track_caller]
fn open_terminal(browser: &Browser) -> Locator<'_> {
    open_tab(browser, "Terminal");
    browser.find("button", "Connect").click();
    let screen = browser.main().with_text(".terminal-screen", "");
    screen.shows("#");
    screen
}

/// A browser that shows the nodes with the pods of one namespace.
pub struct Overview {
    browser: Browser,
    _console: Console,
}

impl Overview {
    pub fn open(cluster: &Cluster, namespace: &str) -> Self {
        let console = start(cluster, &["-n", namespace]);
        Overview { browser: console.log_in(), _console: console }
    }

    #[track_caller]
    pub fn shows_node(&self, node: &str, status: &str) {
        let card = self.browser.find("region", "Nodes").with_text("article", node);
        card.wait(status, |text| text.lines().any(|line| line == status));
    }

    /// Waits until `condition` holds for the nodes of the running pods, which has one entry for each pod.
    #[track_caller]
    pub fn shows_pods(&self, what: &str, condition: impl Fn(&[&str]) -> bool) {
        let nodes = "[...this.querySelectorAll('a[title$=\": Running\"]')]
            .map(pod => pod.closest('article').querySelector('h3').innerText)";
        self.browser.wait(what, || {
            let nodes = self.browser.find("region", "Nodes").eval(nodes)?;
            let nodes = Vec::from_iter(nodes.as_array()?.iter().filter_map(|node| node.as_str()));
            condition(&nodes).then_some(())
        });
    }
}
