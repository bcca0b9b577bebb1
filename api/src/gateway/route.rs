//! Attaches routes to listeners.

use super::hostname::{covers, intersect};
use super::listener::{Gateway, Listener};
use super::objects::{GROUP, Kind, Name, Object, Objects};
use super::read::{ConditionError, list_or_default, only};
use super::rule::Rule;
use crate::object::{list, text};
use serde_json::Value;
use std::sync::Arc;

/// A route of any kind.
#[derive(Clone, Debug)]
pub struct Route {
    /// The API object.
    pub object: Arc<Object>,
    /// The parents that are Gateways of rkube's classes.
    pub parents: Vec<Parent>,
    /// The route's rules, if it has such a parent.
    pub rules: Vec<Rule>,
}

/// A Gateway that a route lists in `parentRefs`.
#[derive(Clone, Debug)]
pub struct Parent {
    /// The `parentRefs` entry.
    pub reference: Value,
    /// The index of the Gateway.
    pub gateway: usize,
    /// Where the route attaches, or why it is not accepted.
    pub attachments: Result<Vec<Attachment>, ConditionError>,
}

/// The attachment of a route to a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    /// The index of the listener in its Gateway.
    pub listener: usize,
    /// The intersection of the route's and the listener's hostnames.
    pub hostnames: Vec<String>,
}

/// All routes, the oldest first.
pub fn routes(objects: &Objects, gateways: &[Gateway]) -> Vec<Route> {
    let names: Vec<Name> = gateways.iter().map(|gateway| gateway.object.name()).collect();
    let route = |object: &Arc<Object>| {
        let parent = |reference: &Value| {
            let name = parent_gateway(reference, object.namespace())?;
            let gateway = names.iter().position(|other| *other == name)?;
            let attachments = attach(objects, object, reference, &gateways[gateway]);
            Some(Parent { reference: reference.clone(), gateway, attachments })
        };
        let parents = list(&object.spec["parentRefs"]).iter().filter_map(parent);
        with_rules(objects, object, parents.collect())
    };
    objects.oldest_first(&Kind::ROUTES).into_iter().map(route).collect()
}

/// Resolves a `parentRefs` entry of a route in `namespace` to a Gateway. Returns `None` for a parent of another kind.
pub fn parent_gateway(reference: &Value, namespace: &str) -> Option<Name> {
    let field = |name: &str, default| reference[name].as_str().unwrap_or(default);
    let is_gateway = field("group", GROUP) == GROUP && field("kind", "Gateway") == "Gateway";
    is_gateway.then(|| (field("namespace", namespace).to_owned(), field("name", "").to_owned()))
}

/// Parses the rules. If all of them are unsupported, no parent accepts the route.
fn with_rules(objects: &Objects, object: &Arc<Object>, mut parents: Vec<Parent>) -> Route {
    let specs = if parents.is_empty() { &[] } else { list_or_default(&object.spec["rules"]) };
    let rules: Vec<Rule> = specs.iter().map(|spec| Rule::read(objects, object, spec)).collect();
    let of_all: Option<Vec<&ConditionError>> = rules.iter().map(Rule::rejection).collect();
    let of_spec = only(&object.spec, &["parentRefs", "hostnames", "rules"]).err();
    if let Some(rejection) = of_spec.as_ref().or_else(|| of_all?.first().copied()) {
        for parent in parents.iter_mut().filter(|parent| parent.attachments.is_ok()) {
            parent.attachments = Err(rejection.clone());
        }
    }
    Route { object: object.clone(), parents, rules }
}

fn attach(
    objects: &Objects,
    route: &Object,
    reference: &Value,
    gateway: &Gateway,
) -> Result<Vec<Attachment>, ConditionError> {
    let named = gateway.listeners.iter().enumerate().filter(|(_, listener)| {
        reference["sectionName"].as_str().is_none_or(|name| name == listener.name)
            && (reference["port"].is_null() || reference["port"] == listener.port)
    });
    let named = non_empty(named, "NoMatchingParent", "the Gateway has no such listener")?;
    let open = named.into_iter().filter(|(_, listener)| allows(objects, gateway, listener, route));
    let why = "no listener allows routes of this kind from this namespace";
    let open = non_empty(open, "NotAllowedByListeners", why)?;
    let attachments = open.into_iter().filter_map(|(at, listener)| {
        let hostnames = hostnames(&listener.hostname, route);
        (!hostnames.is_empty()).then_some(Attachment { listener: at, hostnames })
    });
    non_empty(
        attachments,
        "NoMatchingListenerHostname",
        "no listener matches any of the route's hostnames",
    )
}

/// Collects the items, or returns an error if there are none.
fn non_empty<T>(
    items: impl Iterator<Item = T>,
    reason: &'static str,
    message: &str,
) -> Result<Vec<T>, ConditionError> {
    let items: Vec<T> = items.collect();
    if items.is_empty() { Err(ConditionError::new(reason, message)) } else { Ok(items) }
}

fn allows(objects: &Objects, gateway: &Gateway, listener: &Listener, route: &Object) -> bool {
    let labels = objects.namespaces.get(route.namespace());
    let is_allowed = match &listener.namespaces {
        None => route.namespace() == gateway.object.namespace(),
        Some(selector) => labels.map_or(selector.selects_everything(), |l| selector.matches(l)),
    };
    is_allowed && listener.kinds.contains(&route.kind)
}

fn hostnames(of_listener: &str, route: &Object) -> Vec<String> {
    let own = list_or_default(&route.spec["hostnames"]).iter().map(text);
    let shared = own.filter(|own| intersect(own, of_listener));
    shared.map(|own| if covers(own, of_listener) { of_listener } else { own }.to_owned()).collect()
}
