//! The Services and policies with which the old and the new version of a service both get their requests. Pure.

use super::{Traffic, Transition, of_kind, owner};
use crate::applied::unstamp;
use crate::ports::{is_balancer, is_publishing, port_of, ports_of};
use crate::session::label;
use crate::urls::backend;
use rkube_api::extensions::compose::{TARGET_PORTS, TargetPorts};
use rkube_api::kinds;
use rkube_api::object::{annotation, list, name, text};
use rkube_compose_planner::{labels, names};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The port of a version's pods for each port of a Service, by its name. `None` if they have none.
type Targets = BTreeMap<String, Option<u16>>;

fn entries(service: &Value) -> &[Value] {
    list(&service["spec"]["ports"])
}

fn target_of(entry: &Value) -> Option<u16> {
    u16::deserialize(entry.get("targetPort").unwrap_or(&entry["port"])).ok()
}

fn entry_for<'a>(service: &'a Value, like: &Value) -> Option<&'a Value> {
    entries(service).iter().find(|entry| port_of(entry) == port_of(like))
}

fn shares_port(first: &Value, second: &Value) -> bool {
    let of_first = BTreeSet::from_iter(ports_of(first));
    ports_of(second).any(|port| of_first.contains(&port))
}

/// Gives each planned load balancer the name of the one that has its ports now. One write then moves the ports, whereas a new
/// Service would get them only some time after the old one is gone. `is_covered` selects the workloads that the rollout plans
/// or removes.
pub fn keep_balancers(planned: &mut [Value], live: &[Value], is_covered: impl Fn(&str) -> bool) {
    let is_available = |service: &&Value| {
        is_publishing(service)
            && is_covered(owner(service))
            && label(service, labels::ONE_OFF).is_none()
    };
    let mut available = Vec::from_iter(live.iter().filter(is_available));
    let mut unnamed = Vec::from_iter(planned.iter_mut().filter(|object| is_publishing(object)));
    let preferences: [fn(&Value, &Value) -> bool; 3] = [
        |old, new| owner(old) == owner(new) && shares_port(old, new),
        |old, new| is_balancer(old) && shares_port(old, new),
        |old, new| owner(old) == owner(new),
    ];
    for fits in preferences {
        unnamed.retain_mut(|service| {
            let Some(position) = available.iter().position(|old| fits(old, service)) else {
                return true;
            };
            rename(service, name(available.swap_remove(position)));
            false
        });
    }
    let is_taken = |wanted: &str| live.iter().any(|old| name(old) == wanted);
    for service in unnamed {
        let usual = name(service).to_owned();
        let alternatives = (2..).map(|number: u32| names::hashed(&format!("{usual} {number}")));
        let mut candidates = std::iter::once(usual.clone()).chain(alternatives);
        rename(service, &candidates.find(|candidate| !is_taken(candidate)).expect("endless names"));
    }
}

fn rename(service: &mut Value, new_name: &str) {
    if name(service) != new_name {
        service["metadata"]["name"] = new_name.into();
        unstamp(service);
    }
}

impl Transition<'_> {
    /// The live counterpart of an object, if it belongs to a workload that serves.
    fn serving_counterpart(&self, planned: &Value) -> Option<&Value> {
        self.live_of(planned).filter(|live| self.serving.contains(owner(live)))
    }

    /// Where the new pods of a Service's workload get the requests for each of its ports.
    fn targets(&self, live: &Value) -> Targets {
        let target = |entry: &Value| {
            let target = if is_balancer(live) {
                self.published_target(live, entry)?
            } else {
                self.routed_target(live, entry)?
            };
            Some((text(&entry["name"]).to_owned(), target))
        };
        entries(live).iter().filter_map(target).collect()
    }

    /// `None` if the port moves to another workload, so that it keeps its target until then.
    fn published_target(&self, live: &Value, entry: &Value) -> Option<Option<u16>> {
        let mut balancers =
            of_kind(&self.planned, kinds::SERVICE.name).filter(|service| is_balancer(service));
        match balancers.find_map(|service| Some((service, entry_for(service, entry)?))) {
            Some((service, planned)) => (owner(service) == owner(live)).then(|| target_of(planned)),
            None => Some(None),
        }
    }

    /// If the routes of a port get different ports, it stays with those that keep it, or else follows the first.
    fn routed_target(&self, live: &Value, entry: &Value) -> Option<Option<u16>> {
        let (port, _) = port_of(entry)?;
        let routes = of_kind(&self.live, kinds::INGRESS.name)
            .filter(|route| backend(route) == (name(live), port));
        let routes = Vec::from_iter(routes);
        let successor = |route: &&Value| self.planned_of(route).or_else(|| self.heir_of(route));
        let successors = Vec::from_iter(routes.iter().filter_map(successor).map(backend));
        let is_still_served =
            self.planned_of(live).is_some_and(|planned| entry_for(planned, entry).is_some());
        if !routes.is_empty() && successors.is_empty() && !is_still_served {
            return Some(None);
        }
        let staying =
            successors.iter().filter(|(service, _)| *service == name(live)).map(|(_, port)| *port);
        Some(Some(staying.min_by_key(|new| *new != port).unwrap_or(port)))
    }

    /// A Service with the fields of `base` that serves the old pods as `live` does, and the new ones at their own ports.
    fn bridge(&self, base: &Value, live: &Value) -> Value {
        let mut targets = self.targets(live);
        let mut ports = entries(live).to_vec();
        let added = entries(base)
            .iter()
            .filter(|entry| !is_balancer(live) && entry_for(live, entry).is_none());
        for entry in added {
            let new = target_of(entry);
            let replaced =
                entries(live).iter().find(|old| targets.get(text(&old["name"])) == Some(&new));
            let mut entry = entry.clone();
            if self.new_versions.contains_key(owner(live)) {
                entry["targetPort"] = json!(target_of(replaced.unwrap_or(&entry)));
            }
            targets.insert(text(&entry["name"]).to_owned(), new);
            ports.push(entry);
        }
        let mut by_version: TargetPorts =
            serde_json::from_str(annotation(live, TARGET_PORTS)).unwrap_or_default();
        by_version.retain(|version, _| self.present_versions.contains(version.as_str()));
        let is_default = |entry: &Value| {
            targets.get(text(&entry["name"])).is_none_or(|target| *target == target_of(entry))
        };
        for version in self.new_versions.get(owner(live)).into_iter().flatten() {
            by_version.remove(*version);
            if !ports.iter().all(is_default) {
                by_version.insert((*version).to_owned(), targets.clone());
            }
        }
        let mut bridge = base.clone();
        unstamp(&mut bridge);
        bridge["spec"]["ports"] = ports.into();
        if !by_version.is_empty() {
            bridge["metadata"]["annotations"][TARGET_PORTS] = json!(by_version).to_string().into();
        }
        bridge
    }
}

impl Traffic {
    pub(super) fn add_service(&mut self, transition: &Transition<'_>, planned: &Value) {
        let is_headless = planned["spec"]["clusterIP"] == "None";
        match transition.serving_counterpart(planned) {
            Some(live) if !is_headless => self.add_bridged(transition, planned, live),
            _ => self.first.push(planned.clone()),
        }
    }

    fn add_bridged(&mut self, transition: &Transition<'_>, planned: &Value, live: &Value) {
        let bridge = transition.bridge(planned, live);
        if transition.is_unchanged(planned) && annotation(&bridge, TARGET_PORTS).is_empty() {
            return self.first.push(planned.clone());
        }
        self.first.push(bridge);
        self.last.push(planned.clone());
    }

    pub(super) fn add_balancer(&mut self, transition: &Transition<'_>, planned: &Value) {
        let live = transition.serving_counterpart(planned).filter(|live| is_balancer(live));
        let own = live.filter(|live| owner(live) == owner(planned));
        let holders = of_kind(&transition.live, kinds::SERVICE.name).filter(|other| {
            let is_serving = is_balancer(other) && transition.serving.contains(owner(other));
            is_serving && owner(other) != owner(planned) && shares_port(other, planned)
        });
        let holders = Vec::from_iter(holders);
        if own.is_none() && holders.is_empty() {
            return self.first.push(planned.clone());
        }
        if let Some(own) = own {
            self.add_bridged(transition, planned, own);
            if entries(planned).iter().all(|entry| entry_for(own, entry).is_some()) {
                return;
            }
        }
        let handover = self.handover_to(planned);
        handover.balancer = Some(planned.clone());
        for holder in holders {
            handover.predecessors.insert(owner(holder).to_owned());
            let moved = entries(planned).iter().filter(|entry| entry_for(holder, entry).is_some());
            handover
                .published_targets
                .extend(moved.filter_map(|entry| Some((target_of(entry)?, port_of(entry)?.1))));
        }
    }

    /// Until the end, a policy also admits the clients of the old ports.
    pub(super) fn add_policy(&mut self, transition: &Transition<'_>, planned: &Value) {
        let live = if transition.is_unchanged(planned) {
            None
        } else {
            transition.serving_counterpart(planned)
        };
        let Some(live) = live else { return self.first.push(planned.clone()) };
        let mut rules = list(&live["spec"]["ingress"]).to_vec();
        rules.extend_from_slice(list(&planned["spec"]["ingress"]));
        let mut both = planned.clone();
        unstamp(&mut both);
        both["spec"]["ingress"] = rules.into();
        self.first.push(both);
        self.last.push(planned.clone());
    }

    /// Keeps the new pods of a workload from the ports that it no longer has, if it gives up a whole Service.
    pub(super) fn add_abandoned_services(&mut self, transition: &Transition<'_>) {
        for live in of_kind(&transition.live, kinds::SERVICE.name) {
            let is_abandoned =
                transition.planned_of(live).is_none_or(|planned| owner(planned) != owner(live));
            let is_replaced = transition.new_versions.contains_key(owner(live))
                && transition.serving.contains(owner(live));
            if !is_abandoned || !is_replaced || live["spec"]["clusterIP"] == "None" {
                continue;
            }
            let bridge = transition.bridge(live, live);
            if annotation(&bridge, TARGET_PORTS) != annotation(live, TARGET_PORTS) {
                self.first.push(bridge);
            }
        }
    }
}
