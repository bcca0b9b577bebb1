//! The tree of an application: one lane for each workload, from routes and Services to pods and volumes.
//!
//! The markup is nested lists, and application.css draws the connecting lines.

use super::card::Card;
use super::network::{Network, Route, Service};
use super::volumes;
use crate::action;
use crate::app::{self, App, AppId, AppType, Container, Health, Pod, Role, State, Workload};
use crate::icons::{self, Icon};
use crate::page::Page;
use crate::source::Missing;
use crate::ui::{self, Tone};
use crate::views::lists;
use maud::{Html, ToHtml, html};
use rkube_api::kinds;
use rkube_api::object::{list, text};
use rkube_why::ObjectRef;
use rkube_why::object::{counted, joined};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The query parameter with the name of the workload whose pods are not folded.
const UNFOLDED: &str = "unfold";
const LANES_PER_PAGE: usize = 10;
/// More healthy, finished or failed pods are folded into one card.
const MAX_UNFOLDED_PODS: usize = 6;
/// The cards in one list of the tree, and in the list of pods that the user has unfolded.
const MAX_CARDS: usize = 10;
const MAX_CARDS_ON_REQUEST: usize = 60;
const SERVICE_NAME: &str = "kubernetes.io/service-name";

pub fn render(
    page: &Page,
    app: &App,
    network: &Network,
    pods: &Result<Vec<Rc<Pod>>, Missing>,
) -> Html {
    let tree = Tree { page, app, network, pods: pods.as_deref().unwrap_or_default() };
    let (lanes, paging) = ui::paging(&page.route, app.workloads.len(), LANES_PER_PAGE);
    let failures = network.failures.iter().map(|(_, failure)| failure).chain(pods.as_ref().err());
    let without_pods = match pods {
        Ok(_) => "No pods",
        Err(Missing::Loading) => "Loading the pods…",
        Err(Missing::Failed(_)) => "Pods not shown",
    };
    html! {
        div.tree-frame {
            ul.tree.with-services[!network.services.is_empty()].with-routes[!network.routes.is_empty()] {
                @for workload in &app.workloads[lanes] { (tree.lane(workload, without_pods)) }
            }
            @for error in failures.filter_map(Missing::error) { (ui::error(error)) }
            (paging)
        }
    }
}

struct Tree<'a> {
    page: &'a Page,
    app: &'a App,
    network: &'a Network,
    pods: &'a [Rc<Pod>],
}

/// The list items of at most [`MAX_CARDS`] objects, and one that counts the others.
fn items<T>(all: impl IntoIterator<Item = T>, item: impl Fn(T) -> Html) -> Html {
    let mut all = all.into_iter();
    let shown = Vec::from_iter(all.by_ref().take(MAX_CARDS).map(item));
    let rest = all.count();
    html! {
        @for item in shown { li { (item) } }
        @if rest > 0 { li { (Card::new(icons::LIST, format!("{rest} more"), None)) } }
    }
}

impl Tree<'_> {
    fn card(&self, icon: Icon, object: &ObjectRef) -> Card {
        Card::new(icon, &object.name, Some(self.page.route.link_in("objects", object)))
    }

    fn lane(&self, workload: &Workload, without_pods: &str) -> Html {
        let services = Vec::from_iter(self.network.services.iter().filter(|s| s.selects(workload)));
        let pods = self.pods.iter().map(Rc::as_ref).filter(|pod| self.app.runs_in(pod, workload));
        let pods = Vec::from_iter(pods);
        let used = volumes::used_by(workload);
        html! {
            li.tree-lane data-key=(workload.uid) {
                @if !services.is_empty() {
                    ul.tree-in aria-label="Services" { (items(services, |service| self.entrance(service))) }
                }
                div.tree-center {
                    (self.workload(workload))
                    @if !used.is_empty() {
                        ul.tree-below aria-label="Volumes and configuration" {
                            (items(&used, |(object, is_optional)| {
                                volumes::card(self.page, object, *is_optional).to_html()
                            }))
                        }
                    }
                }
                @match (workload.ty, pods.first()) {
                    (AppType::Pod, Some(pod)) => ul.tree-out aria-label="Containers" {
                        (items(&pod.containers, |container| self.container(pod, container).to_html()))
                    },
                    (_, Some(_)) => ul.tree-out aria-label="Pods" { (self.pod_list(workload, &pods, &used)) },
                    (_, None) => ul.tree-out {
                        li { (Card::new(icons::POD, without_pods, None)) }
                    },
                }
            }
        }
    }

    /// A Service with the routes that lead to it.
    fn entrance(&self, service: &Service) -> Html {
        let routes = Vec::from_iter(self.network.routes.iter().filter(|r| r.leads_to(service)));
        html! {
            @if !routes.is_empty() {
                ul.tree-in aria-label="Routes" { (items(routes, |route| self.route(route, service).to_html())) }
            }
            (self.service(service))
        }
    }

    fn route(&self, route: &Route, service: &Service) -> Card {
        let rules = route.rules_for(service).map(|rule| {
            let host = if rule.host.is_empty() { "*" } else { &rule.host };
            format!("{host}{}", rule.path)
        });
        let (tone, status) = route.problem.clone().unwrap_or((Tone::Ok, "Active".into()));
        let card = self.card(icons::INGRESS, &route.object).status(tone, status);
        card.kind(&route.object.kind).fact(joined(BTreeSet::from_iter(rules)))
    }

    fn service(&self, service: &Service) -> Card {
        let is_idle = || {
            let mut selected = self.app.workloads.iter().filter(|w| service.selects(w));
            selected.all(|workload| workload.health.tone == Tone::Neutral)
        };
        let (tone, status) = match self.endpoints(service) {
            Err(Missing::Loading) => (Tone::Neutral, String::new()),
            Err(Missing::Failed(_)) => (Tone::Neutral, "Endpoints unknown".into()),
            Ok(0) => (if is_idle() { Tone::Neutral } else { Tone::Error }, "No endpoints".into()),
            Ok(_) if service.ty == "LoadBalancer" && service.hosts.is_empty() => {
                (Tone::Warning, "No address".into())
            }
            Ok(ready) => (Tone::Ok, counted(ready, "endpoint")),
        };
        let ports = joined(service.ports.iter().map(|port| port.port));
        let card = self.card(icons::SERVICE, &service.object).status(tone, status);
        let ports = if ports.is_empty() { ports } else { format!("port {ports}") };
        card.kind("Service").fact(&service.ty).fact(ports)
    }

    /// The number of a Service's ready endpoints.
    fn endpoints(&self, service: &Service) -> Result<usize, Missing> {
        let path = app::selecting(kinds::ENDPOINT_SLICE, &service.object.namespace, SERVICE_NAME);
        let slices = self.page.watch(&path, |slice: Value| {
            // A Service that publishes addresses which are not ready reports all as `ready`, but not as `serving`.
            let is_ready = |endpoint: &&Value| {
                let conditions = &endpoint["conditions"];
                conditions["ready"] != false && conditions["serving"] != false
            };
            let ready = list(&slice["endpoints"]).iter().filter(is_ready);
            let service = text(&slice["metadata"]["labels"][SERVICE_NAME]).to_owned();
            Some((service, text(&slice["addressType"]).to_owned(), ready.count()))
        })?;
        // A pod of a dual-stack Service is in one slice for each IP family.
        let mut by_family = BTreeMap::<&str, usize>::new();
        for (_, family, ready) in slices.iter().filter(|(name, ..)| *name == service.object.name) {
            *by_family.entry(family).or_default() += ready;
        }
        Ok(by_family.into_values().max().unwrap_or_default())
    }

    fn workload(&self, workload: &Workload) -> Card {
        let Health { tone, label, ready, desired } = &workload.health;
        let card = self.card(workload.ty.icon(), &workload.object);
        let mut card = card.status(*tone, label.as_ref());
        if self.app.id.ty == AppType::Compose {
            card.link = Some(self.page.route.link_to(&workload.object));
            let actions = action::of_service(self.app, workload);
            card.actions =
                html! { @for one in &actions { (action::small_button(self.page, one)) } };
        }
        let has_count = *desired > 0 && workload.ty != AppType::Pod;
        let count = if has_count { format!("{ready} of {desired} ready") } else { String::new() };
        card.kind(workload.ty.title()).fact(count)
    }

    /// The pods that need attention come first. The others are folded if there are many.
    fn pod_list(
        &self,
        workload: &Workload,
        pods: &[&Pod],
        shared: &BTreeMap<ObjectRef, bool>,
    ) -> Html {
        let route = &self.page.route;
        let is_unfolded = route.param(UNFOLDED) == workload.object.name;
        let unfold = || route.with(&[(UNFOLDED, &workload.object.name)]);
        let Folded { shown, omitted, groups } = fold(pods, is_unfolded);
        html! {
            @for pod in shown {
                @let claims = pod.claims.iter().map(|name| ObjectRef::new(kinds::CLAIM, &self.app.id.namespace, name));
                @let claims = Vec::from_iter(claims.filter(|claim| !shared.contains_key(claim)));
                li data-key=(pod.uid) {
                    (self.pod(pod))
                    @if !claims.is_empty() {
                        ul.tree-below aria-label="Claims" {
                            (items(&claims, |claim| volumes::card(self.page, claim, false).to_html()))
                        }
                    }
                }
            }
            @if omitted > 0 {
                @let link = if is_unfolded { self.link_to_all_pods() } else { unfold() };
                li { (Card::new(icons::LIST, counted(omitted, "more pod"), Some(link))) }
            }
            @for (tone, noun, members) in groups {
                @let nodes = BTreeSet::from_iter(members.iter().map(|pod| &pod.node));
                @let card = Card::new(icons::POD, counted(members.len(), noun), Some(unfold()));
                li.tree-folded { (card.status(tone, "").fact(format!("on {}", counted(nodes.len(), "node")))) }
            }
            @if is_unfolded {
                li { (Card::new(icons::LIST, "Show fewer pods", Some(route.with(&[(UNFOLDED, "")])))) }
            }
        }
    }

    fn link_to_all_pods(&self) -> String {
        let selector = self.app.selector().unwrap_or_default();
        let params = [("ns", self.app.id.namespace.as_str()), (lists::SELECTOR, selector.as_str())];
        self.page.route.link_with(&["resources", "pods"], &params)
    }

    fn pod(&self, pod: &Pod) -> Card {
        let link = AppId::new(&self.app.id.namespace, AppType::Pod, &pod.name).link(
            &self.page.route,
            "",
            &[],
        );
        let is_running = pod.containers.iter().any(|container| container.state == State::Running);
        let tools = self.tools(&pod.name, &[("pod", &pod.name)], is_running);
        let card = Card { tools, ..Card::new(icons::POD, &pod.name, Some(link)) };
        let readiness = if pod.containers.len() > 1 { pod.readiness.as_str() } else { "" };
        let card = card.status(pod.tone, Health::of_pod(pod).label);
        card.fact(readiness).fact(&pod.node).fact(restarts(pod.restarts()))
    }

    fn container(&self, pod: &Pod, container: &Container) -> Card {
        let params = [("pod", pod.name.as_str()), ("container", container.name.as_str())];
        let tools = self.tools(&container.name, &params, container.state == State::Running);
        let role = match container.role {
            Role::Init => "Init container",
            Role::Sidecar => "Sidecar",
            Role::Main => "Container",
            Role::Ephemeral => "Ephemeral container",
        };
        let exit = container.last_exit.as_ref().map(|exit| format!("last exit code {}", exit.code));
        let (tone, status) = container.status();
        let card = Card { tools, ..Card::new(icons::APPLICATION, &container.name, None) };
        let card = card.status(tone, status).kind(role).fact(restarts(container.restarts));
        card.fact(exit.unwrap_or_default())
    }

    /// Links to the log and the terminal of a pod or a container.
    fn tools(&self, name: &str, params: &[(&str, &str)], is_running: bool) -> Html {
        let tool = |icon: Icon, label: &str, tab: &str| {
            let link = self.app.id.link(&self.page.route, tab, params);
            html! { a.tree-tool href=(link) title=(label) aria-label={ (label) " of " (name) } { (icon) } }
        };
        html! {
            (tool(icons::LOGS, "Logs", "logs"))
            @if is_running { (tool(icons::TERMINAL, "Terminal", "terminal")) }
        }
    }
}

fn restarts(count: i64) -> String {
    if count == 0 { String::new() } else { counted(count, "restart") }
}

/// The pods of a workload as the tree shows them.
struct Folded<'a> {
    /// Worst first.
    shown: Vec<&'a Pod>,
    /// The number of pods that are neither shown nor in a group.
    omitted: usize,
    groups: Vec<(Tone, &'static str, Vec<&'a Pod>)>,
}

fn fold<'a>(pods: &[&'a Pod], is_unfolded: bool) -> Folded<'a> {
    let mut shown = pods.to_vec();
    let mut groups = Vec::new();
    for (tone, noun) in
        [(Tone::Error, "failed pod"), (Tone::Ok, "healthy pod"), (Tone::Neutral, "finished pod")]
    {
        let is_member = |pod: &&Pod| pod.tone == tone && (pod.is_ready || pod.is_finished);
        let members = Vec::from_iter(shown.iter().copied().filter(is_member));
        if !is_unfolded && members.len() > MAX_UNFOLDED_PODS {
            shown.retain(|pod| !is_member(pod));
            groups.push((tone, noun, members));
        }
    }
    // Comparing lengths first puts `db-2` before `db-10`.
    shown.sort_by_key(|pod| (pod.tone, pod.name.len()));
    let limit = if is_unfolded { MAX_CARDS_ON_REQUEST } else { MAX_CARDS };
    let omitted = shown.len().saturating_sub(limit);
    shown.truncate(limit);
    Folded { shown, omitted, groups }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pods(counts: &[(Tone, usize)]) -> Vec<Pod> {
        let tones = counts.iter().flat_map(|(tone, count)| std::iter::repeat_n(*tone, *count));
        let pod = |tone| {
            let mut pod = Pod::new(&json!({}));
            pod.tone = tone;
            pod.is_ready = tone == Tone::Ok;
            pod
        };
        tones.map(pod).collect()
    }

    #[test]
    fn healthy_pods_are_folded_and_failing_ones_come_first() {
        let few = pods(&[(Tone::Ok, MAX_UNFOLDED_PODS), (Tone::Error, 1)]);
        let folded = fold(&Vec::from_iter(&few), false);
        assert_eq!((folded.shown.len(), folded.shown[0].tone), (few.len(), Tone::Error));

        let many = pods(&[(Tone::Ok, 1000), (Tone::Warning, 20), (Tone::Error, 1)]);
        let folded = fold(&Vec::from_iter(&many), false);
        assert_eq!((folded.shown[0].tone, folded.groups[0].2.len()), (Tone::Error, 1000));
        assert_eq!((folded.shown.len(), folded.omitted), (MAX_CARDS, 21 - MAX_CARDS));

        let unfolded = fold(&Vec::from_iter(&many), true);
        assert_eq!(unfolded.shown.len(), MAX_CARDS_ON_REQUEST);
        assert_eq!(unfolded.shown.len() + unfolded.omitted, many.len());
    }
}
