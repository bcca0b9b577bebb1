//! The nodes as cards, with their load and one tile for each pod.

use super::inventory::{Inventory, Node, Pod};
use super::load::{Gauge, Load};
use crate::icons;
use crate::page::Page;
use crate::source::Missing;
use crate::ui::{self, Tone};
use crate::usage;
use maud::{Html, html};
use rkube_why::object::counted;
use std::collections::HashMap;

const PAGE_SIZE: usize = 12;
/// The cards of a page share this many tiles.
const MAX_TILES: usize = 480;
/// The tiles of the pods without a node.
const MAX_WAITING_TILES: usize = 60;
/// Tiles show names while no card has more pods than this.
const MAX_NAMED_TILES: usize = 24;

/// A pod with its namespace and name.
type Entry<'a> = (&'a (String, String), &'a Pod);

struct Card<'a> {
    /// Empty for the pods without a node.
    name: &'a str,
    /// `None` if the node does not exist or may not be read.
    node: Option<&'a Node>,
    pods: Vec<Entry<'a>>,
}

impl Card<'_> {
    /// The worst state of the node and, with less weight, of its pods.
    fn urgency(&self) -> (Tone, Tone) {
        let worst = self.pods.iter().map(|(_, pod)| pod.tone).fold(Tone::Ok, Tone::min);
        (self.node.map_or(Tone::Ok, |node| node.tone.min(Tone::Ok)), worst)
    }
}

/// How the tiles of a page are drawn.
#[derive(Clone, Copy)]
struct Tiles {
    are_named: bool,
    per_card: usize,
}

impl Tiles {
    fn of(cards: &[Card]) -> Self {
        let are_named = cards.iter().all(|card| card.pods.len() <= MAX_NAMED_TILES);
        Tiles { are_named, per_card: MAX_TILES / cards.len().max(1) }
    }
}

pub fn panel(page: &Page, inventory: &Inventory) -> Html {
    ui::panel_with("Nodes", legend(page), || {
        if let (Err(Missing::Loading), _) | (Err(_), Err(Missing::Loading)) =
            (&inventory.nodes, &inventory.pods)
        {
            return Err(Missing::Loading);
        }
        let (mut cards, unscheduled) = cards(inventory);
        let is_paged = cards.len() > PAGE_SIZE;
        if is_paged {
            let filter = page.route.param("node").trim().to_lowercase();
            cards.retain(|card| card.name.contains(&filter));
            cards.sort_by_cached_key(Card::urgency);
        }
        let (range, paging) = ui::paging(&page.route, cards.len(), PAGE_SIZE);
        let shown = &cards[range];
        let tiles = Tiles::of(shown);
        let few = Tiles { per_card: MAX_WAITING_TILES, ..Tiles::of(unscheduled.as_slice()) };
        let waiting =
            html! { @if let Some(item) = &unscheduled { (card(page, inventory, item, few)) } };
        Ok(html! {
            div.flush {
                div.nodes-body.stack {
                    @for error in [inventory.nodes.as_ref().err(), inventory.pods.as_ref().err()] {
                        @if let Some(Missing::Failed(error)) = error { (ui::error(error)) }
                    }
                    @if is_paged {
                        form.row data-query {
                            (ui::search(&page.route, "node", "Filter nodes"))
                            span.muted { "Nodes with problems come first" }
                        }
                    }
                    // The waiting pods come last among few nodes, whose cards would otherwise move.
                    @if is_paged { (waiting) }
                    @if !shown.is_empty() {
                        div.node-cards { @for item in shown { (card(page, inventory, item, tiles)) } }
                    } @else if is_paged {
                        (ui::empty(icons::SEARCH, "No node matches the filter", ""))
                    } @else if inventory.nodes.is_ok() {
                        (ui::empty(icons::NODE, "The cluster has no nodes", "Pods cannot run until a node joins."))
                    }
                    @if !is_paged { (waiting) }
                    @if let (Err(missing @ Missing::Failed(_)), Ok(_)) = (&inventory.usage, &inventory.nodes) {
                        (usage::missing(missing))
                    }
                }
                (paging)
            }
        })
    })
}

fn legend(page: &Page) -> Html {
    html! {
        span.meter-legend.used { "Used" }
        span.meter-legend.requested {
            "Requested" @if let Some(namespace) = page.route.namespace() { " by " (namespace) }
        }
    }
}

/// The cards of the nodes in natural order, and the card of the pods that wait for a node.
fn cards(inventory: &Inventory) -> (Vec<Card<'_>>, Option<Card<'_>>) {
    let mut cards = HashMap::new();
    for node in inventory.nodes.iter().flat_map(|nodes| nodes.iter()) {
        cards.insert(
            node.name.as_str(),
            Card { name: &node.name, node: Some(node), pods: Vec::new() },
        );
    }
    for (key, pod) in inventory.pods.iter().flat_map(|pods| &pods.items) {
        let name = &*pod.node;
        cards
            .entry(name)
            .or_insert_with(|| Card { name, node: None, pods: Vec::new() })
            .pods
            .push((key, pod));
    }
    let unscheduled = cards.remove("");
    let mut cards = Vec::from_iter(cards.into_values());
    cards.sort_by_key(|card| {
        let stem = card.name.trim_end_matches(|c: char| c.is_ascii_digit());
        (stem, card.name.len(), card.name)
    });
    (cards, unscheduled)
}

fn card(page: &Page, inventory: &Inventory, card: &Card, tiles: Tiles) -> Html {
    let Card { name, node, pods } = card;
    let is_lost = node.is_some_and(|node| !node.is_ready);
    let has_pods = inventory.pods.is_ok();
    let load = node.map(|node| Load {
        used: if is_lost { None } else { inventory.usage_of(name) },
        requested: has_pods.then(|| pods.iter().map(|(_, pod)| pod.requests).sum()),
        allocatable: node.allocatable,
    });
    let url = match *name {
        "" => page.route.link(&["resources", "pods"]),
        name => page.route.link(&["objects", "-", "node", name]),
    };
    html! {
        article.node-card.lost[is_lost].unscheduled[name.is_empty()] data-key=(name) {
            header {
                @if name.is_empty() {
                    (icons::CLOCK) h3 { "Waiting for a node" }
                } @else {
                    (icons::NODE)
                    h3.truncate { a href=(url) title=(name) { (name) } }
                }
                span.muted.grow.truncate { @if has_pods { (counted(pods.len(), "pod")) } }
                @if let Some(node) = node {
                    (ui::badge(node.tone, node.status))
                } @else if inventory.nodes.is_ok() && !name.is_empty() {
                    (ui::badge(Tone::Error, "Deleted"))
                }
            }
            @if let Some(load) = load { div.node-load { @for gauge in load.gauges() { (meter(&gauge)) } } }
            @if !pods.is_empty() { (pod_tiles(page, pods, tiles, &url)) }
        }
    }
}

fn meter(gauge: &Gauge) -> Html {
    let text = match (gauge.used, gauge.requested) {
        (Some(used), _) => {
            let (part, whole) = gauge.share(used);
            html! { strong { (part) } " / " (whole) }
        }
        (None, Some(requested)) => {
            html! { (format!("{:.0}% requested", gauge.percent(requested))) }
        }
        (None, None) => html! { ((gauge.format)(gauge.allocatable)) " allocatable" },
    };
    html! { div { div.meter-text { span { (gauge.name) } span { (text) } } (gauge.meter()) } }
}

/// `url` leads to a list that also has the pods for which there is no tile.
fn pod_tiles(page: &Page, pods: &[Entry], Tiles { are_named, per_card }: Tiles, url: &str) -> Html {
    let mut shown = pods.to_vec();
    // A tile keeps its place when its state changes, unless it could otherwise be left out.
    if shown.len() > per_card {
        shown.sort_by_key(|(_, pod)| pod.tone);
        shown.truncate(per_card);
    }
    html! {
        div.pod-tiles.named[are_named] {
            @for ((namespace, name), pod) in &shown {
                @let label = format!("{namespace}/{name}: {}", pod.status);
                // The Tab key does not stop at hundreds of healthy pods.
                @let is_skipped = !are_named && pod.tone >= Tone::Ok;
                a.(pod.tone.class()) href=(page.route.link(&["apps", namespace, "pod", name])) title=(label)
                    aria-label=[are_named.then_some(&label)] tabindex=[is_skipped.then_some(-1)] data-key=(name) {
                    @if are_named { span.truncate { (name.get(..pod.stem_length).unwrap_or(name)) } }
                }
            }
            @if pods.len() > shown.len() { span { a href=(url) { "+" (pods.len() - shown.len()) " more" } } }
        }
    }
}
