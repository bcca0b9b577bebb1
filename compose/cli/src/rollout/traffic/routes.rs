//! Decides when each route changes. Pure.

use super::{Traffic, Transition, of_kind, owner};
use crate::applied::unstamp;
use crate::urls::{backend, host, path};
use rkube_api::ingress::{extensions, nginx};
use rkube_api::kinds;
use rkube_api::object::{fields, name};
use rkube_compose_planner::has_exact_path;
use serde_json::Value;
use std::collections::BTreeMap;

/// The annotation that names a route's own Secret with its users.
const USERS: &str = "auth-secret";

/// The annotations with which a route restricts access.
fn guards(route: &Value) -> BTreeMap<&String, &Value> {
    let is_guard = |key: &str| match key.strip_prefix(nginx::PREFIX) {
        Some(option) => option.starts_with("auth-") || option == "allowlist-source-range",
        None => key == extensions::FORWARD_AUTH,
    };
    fields(&route["metadata"]["annotations"]).filter(|(key, _)| is_guard(key)).collect()
}

/// Whether a route has a guard that another one lacks, or has with other settings.
fn is_stricter(route: &Value, other: &Value) -> bool {
    let of_other = guards(other);
    guards(route)
        .into_iter()
        .any(|(key, value)| !key.ends_with(USERS) && of_other.get(key) != Some(&value))
}

/// Whether `wider` would get the requests of another route, if that did not exist.
fn covers(wider: &Value, route: &Value) -> bool {
    let has_host = match host(wider).strip_prefix('*') {
        Some(suffix) => host(route).ends_with(suffix),
        None => host(wider).is_empty() || host(wider) == host(route),
    };
    has_host
        && !has_exact_path(wider)
        && name(wider) != name(route)
        && path(route).starts_with(&path(wider))
}

/// The route among `routes` that would get the requests of another one.
fn narrowest_cover<'a>(
    routes: impl Iterator<Item = &'a Value>,
    route: &Value,
) -> Option<&'a Value> {
    let covering = routes.filter(|wider| covers(wider, route));
    covering.max_by_key(|wider| (host(wider).len(), path(wider).len()))
}

fn is_redirect(route: &Value) -> bool {
    route["metadata"]["annotations"][[nginx::PREFIX, "permanent-redirect"].concat()].is_string()
}

impl<'a> Transition<'a> {
    /// The planned route that gets the requests of a live one which the release drops.
    pub(super) fn heir_of(&self, route: &Value) -> Option<&'a Value> {
        let is_covered = self.started.contains(owner(route)) || self.removed.contains(owner(route));
        if !is_covered || self.planned_of(route).is_some() {
            return None;
        }
        let heir = narrowest_cover(of_kind(&self.planned, kinds::INGRESS.name), route)?;
        self.started.contains(owner(heir)).then_some(heir)
    }
}

impl Traffic {
    pub(super) fn add_dropped_routes(&mut self, transition: &Transition<'_>) {
        for route in of_kind(&transition.live, kinds::INGRESS.name) {
            let Some(heir) = transition.heir_of(route) else { continue };
            let handover = self.handover_to(heir);
            handover.dropped_routes.insert(name(route).to_owned());
            if owner(route) != owner(heir) && transition.serving.contains(owner(route)) {
                handover.predecessors.insert(owner(route).to_owned());
                if !is_redirect(heir) {
                    handover.route_ports.insert(backend(heir).1);
                }
            }
        }
    }

    pub(super) fn add_route(&mut self, transition: &Transition<'_>, route: &Value) {
        if transition.is_unchanged(route) {
            return self.first.push(route.clone());
        }
        let existing = transition.live_of(route);
        let holder = existing
            .or_else(|| narrowest_cover(of_kind(&transition.live, kinds::INGRESS.name), route));
        let Some(holder) = holder.filter(|holder| transition.serving.contains(owner(holder)))
        else {
            return self.first.push(route.clone());
        };
        match existing {
            Some(existing) if is_stricter(route, existing) => {
                self.first.push(with_guards_of(route, existing))
            }
            Some(_) => {}
            // Until the route exists, a wider one would serve its paths without its guard.
            None if of_kind(&transition.planned, kinds::INGRESS.name)
                .filter(|wider| covers(wider, route))
                .chain([holder])
                .any(|wider| is_stricter(route, wider)) =>
            {
                return self.first.push(route.clone());
            }
            None => {}
        }
        let is_taken_over = owner(holder) != owner(route);
        let was_replaced = transition.new_versions.contains_key(owner(route));
        let (service, port) = backend(route);
        let has_other_port = !was_replaced && backend(holder) != (service, port);
        let handover = self.handover_to(route);
        handover.routes.push(route.clone());
        if is_taken_over {
            handover.predecessors.insert(owner(holder).to_owned());
        }
        if (is_taken_over || has_other_port) && !is_redirect(route) {
            handover.route_ports.insert(port);
        }
    }
}

/// An existing route that also has the guards of its successor.
fn with_guards_of(successor: &Value, existing: &Value) -> Value {
    let mut guarded = existing.clone();
    unstamp(&mut guarded);
    for (key, value) in guards(successor) {
        guarded["metadata"]["annotations"][key] = value.clone();
    }
    guarded
}
