//! Computes the status of a Service of type LoadBalancer.

use super::pool;
use super::service::{
    PORT_IN_USE, families, ingress_ports, is_balanced, is_ours, keeps_local, ports, ports_in_use,
    prefers_nodes, rank,
};
use crate::common::seconds;
use crate::node::external_addresses;
use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Node, Service},
    apimachinery::pkg::apis::meta::v1::Condition,
};
use rkube_api::extensions::balancer::{CONDITION, NO_ENDPOINTS, Pool, condition, ingress};
use rkube_api::family::Family;
use rkube_runtime::{ObjectKey, Plan, Reconcile};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A Service and everything that determines its addresses.
#[derive(Clone, Debug)]
pub struct View {
    pub service: Arc<Service>,
    /// The other Services of type LoadBalancer.
    pub others: Vec<Arc<Service>>,
    pub nodes: Vec<Arc<Node>>,
    /// The names of nodes with ready endpoints of the Service.
    pub with_endpoints: BTreeSet<String>,
    /// The TCP ports that the cluster's own components use, with the component's name.
    pub reserved: BTreeMap<i32, &'static str>,
    /// The creation time and key of the oldest Ingress that the nodes serve and that cannot share a port with the
    /// Service.
    pub oldest_ingress: Option<(Timestamp, ObjectKey)>,
    /// The load balancer address pool, or why it is invalid; `None` if there is none.
    pub pool: Option<Result<Pool, String>>,
}

/// The addresses of a Service, or why it has none.
pub(super) struct Assignment {
    pub addresses: BTreeSet<String>,
    /// The `ipMode` of the addresses.
    pub mode: &'static str,
    pub reason: &'static str,
    pub message: String,
}

impl Assignment {
    pub fn none(reason: &'static str, message: String) -> Self {
        Assignment { addresses: BTreeSet::new(), mode: "", reason, message }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Write these addresses and this condition to the status.
    Serve {
        addresses: Vec<String>,
        /// The `ipMode` of the addresses.
        mode: &'static str,
        /// Reports whether the Service is served, or why it is not.
        condition: Condition,
    },
    /// Record an event with the condition's reason and message.
    RecordEvent(Condition),
    /// Remove the addresses and the condition from a Service that is no longer a load balancer.
    Clear,
    /// Remove the condition, because another controller serves the Service now.
    Withdraw,
}

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let service = &view.service;
        if service.metadata.deletion_timestamp.is_some() {
            return Plan::none();
        }
        if !is_balanced(service) {
            let is_clean = ingress(service).is_empty() && condition(service).is_none();
            return Plan::of(if is_clean { Vec::new() } else { vec![Action::Clear] });
        }
        if is_ours(service) {
            serve(view, now)
        } else {
            Plan::of(condition(service).map(|_| Action::Withdraw).into_iter().collect())
        }
    }
}

fn serve(view: &View, now: Timestamp) -> Plan<Action> {
    let pool = if prefers_nodes(&view.service) { None } else { view.pool.as_ref() };
    let Assignment { addresses, mode, reason, message } = match pool {
        Some(pool) => pool::choose(view, pool),
        None => in_use(view)
            .map_or_else(|| at_nodes(view), |message| Assignment::none(PORT_IN_USE, message)),
    };
    let old = condition(&view.service);
    let status = if addresses.is_empty() { "False" } else { "True" };
    let since = old.filter(|c| c.status == status).map(|c| c.last_transition_time.clone());
    let condition = Condition {
        type_: CONDITION.into(),
        status: status.into(),
        reason: reason.into(),
        message,
        last_transition_time: since.unwrap_or_else(|| seconds(now)),
        observed_generation: None,
    };
    let shown = ingress(&view.service).iter().map(|e| (e.ip.as_deref(), e.ip_mode.as_deref()));
    let is_written = old == Some(&condition)
        && shown.eq(addresses.iter().map(|ip| (Some(ip.as_str()), Some(mode))));
    if is_written {
        return Plan::none();
    }
    let is_new_reason = old.is_none_or(|old| old.reason != condition.reason);
    let event = is_new_reason.then(|| Action::RecordEvent(condition.clone()));
    let write = Action::Serve { addresses: addresses.into_iter().collect(), mode, condition };
    Plan::of([write].into_iter().chain(event).collect())
}

/// The conflict message if one of the Service's ports is in use.
fn in_use(view: &View) -> Option<String> {
    let wanted = ports(&view.service);
    let mut tcp = wanted.iter().filter(|(protocol, _)| protocol == "TCP").map(|(_, port)| port);
    if let Some((port, whose)) = tcp.find_map(|port| Some((port, view.reserved.get(port)?))) {
        return Some(format!(
            "port {port}/TCP on the nodes is reserved for {whose}; use another port"
        ));
    }
    let ((protocol, port), key) = holder(view)?;
    Some(format!(
        "port {port}/{protocol} on the nodes is in use by Service {key}; delete that Service or use another \
         port"
    ))
}

/// A port of the Service that another Service holds, and that Service.
fn holder(view: &View) -> Option<((String, i32), ObjectKey)> {
    let wanted = ports(&view.service);
    let before = |other: &&Arc<Service>| {
        other.metadata.uid != view.service.metadata.uid
            && other.metadata.deletion_timestamp.is_none()
            && is_ours(other)
            && (view.pool.is_none() || prefers_nodes(other))
            && rank(other) < rank(&view.service)
    };
    let taken = view.others.iter().filter(before).flat_map(|other| {
        ports(other).into_iter().map(|port| (port, ObjectKey::of(&other.metadata)))
    });
    let taken: BTreeMap<_, _> = taken.collect();
    taken.into_iter().find(|(port, _)| wanted.contains(port))
}

/// A port of the Service that the node's Ingress proxy uses, and the older Ingress that takes precedence.
fn ingress_conflict<'a>(view: &'a View, node: &Node) -> Option<(i32, &'a ObjectKey)> {
    let (created, key) = view.oldest_ingress.as_ref()?;
    // Nodes break ties the same way.
    if view.service.metadata.creation_timestamp.as_ref().is_some_and(|own| own.0 < *created) {
        return None;
    }
    let wanted = ports(&view.service);
    ingress_ports(node)
        .into_iter()
        .find(|port| wanted.contains(&("TCP".into(), *port)))
        .map(|port| (port, key))
}

/// The node addresses on which the Service is exposed.
fn at_nodes(view: &View) -> Assignment {
    let nodes = view.nodes.iter().map(Arc::as_ref);
    let all = external_addresses(nodes.clone());
    if all.is_empty() {
        let message = "no node accepts external traffic: none is ready, or all have the label \
             node.kubernetes.io/exclude-from-external-load-balancers";
        return Assignment::none("NoNodes", message.into());
    }
    let conflict = nodes.clone().find_map(|node| ingress_conflict(view, node));
    let nodes = nodes.filter(|node| ingress_conflict(view, node).is_none());
    let all = external_addresses(nodes.clone());
    if let Some((port, ingress)) = conflict
        && all.is_empty()
    {
        let message = format!(
            "port {port}/TCP on the nodes is in use by Ingresses, including the older {ingress}; use \
             another port or an address pool"
        );
        return Assignment::none(PORT_IN_USE, message);
    }
    // A node keeps serving the other ports of a Service if only some are in use, such as 22 beside 80.
    let wanted = ports(&view.service);
    let nodes = nodes.filter(|node| wanted.is_empty() || !wanted.is_subset(&ports_in_use(node)));
    let all = external_addresses(nodes.clone());
    if all.is_empty() {
        let message = "its ports are in use by a process or a Gateway on every node: \
                       free them, or use other ports or an address pool";
        return Assignment::none(PORT_IN_USE, message.into());
    }
    let families = families(&view.service);
    let served = |mut addresses: BTreeSet<String>| {
        addresses.retain(|ip| ip.parse().is_ok_and(|ip| families.contains(&Family::of(ip))));
        let message = "the Service's ports are exposed on the node addresses".into();
        Assignment { addresses, mode: "Proxy", reason: "Served", message }
    };
    if !keeps_local(&view.service) {
        return served(all);
    }
    let has_endpoints = |node: &&Node| {
        node.metadata.name.as_ref().is_some_and(|name| view.with_endpoints.contains(name))
    };
    let local = external_addresses(nodes.filter(has_endpoints));
    if local.is_empty() {
        let message = "externalTrafficPolicy is Local, and no node that accepts external traffic has a ready endpoint";
        Assignment::none(NO_ENDPOINTS, message.into())
    } else {
        served(local)
    }
}

#[cfg(test)]
pub(super) mod testing {
    use super::*;
    use crate::testing::at;
    use serde_json::{Value, json};

    /// A Service created at `made`, with these spec fields and this status.
    pub fn service(name: &str, made: i64, spec: Value, status: Value) -> Arc<Service> {
        let mut service = json!({
            "metadata": {"name": name, "namespace": "shop", "uid": name,
                "creationTimestamp": at(made).to_string()},
            "spec": {"type": "LoadBalancer", "ports": [{"port": 80, "protocol": "TCP"}]},
            "status": status,
        });
        service["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        Arc::new(serde_json::from_value(service).unwrap())
    }

    pub fn view(service: Arc<Service>, others: &[&Arc<Service>]) -> View {
        let node = |n: u8| {
            let node = json!({"metadata": {"name": format!("n{n}")}, "status": {
                "conditions": [{"type": "Ready", "status": "True"}],
                "addresses": [{"type": "InternalIP", "address": format!("10.0.0.{n}")}]}});
            Arc::new(serde_json::from_value(node).unwrap())
        };
        View {
            service,
            others: others.iter().map(|other| Arc::clone(other)).collect(),
            nodes: vec![node(1), node(2)],
            with_endpoints: ["n2".into()].into(),
            reserved: [(6443, "the API server")].into(),
            oldest_ingress: None,
            pool: None,
        }
    }

    pub fn decide(view: &View) -> Vec<Action> {
        Reconciler.reconcile(view, at(9)).actions
    }

    /// The addresses and reason that are written, and whether an event is recorded.
    pub fn decided(view: &View) -> (Vec<String>, String, bool) {
        match &decide(view)[..] {
            [Action::Serve { addresses, condition, .. }, rest @ ..] => {
                assert!(rest.iter().all(|a| *a == Action::RecordEvent(condition.clone())));
                (addresses.clone(), condition.reason.clone(), !rest.is_empty())
            }
            other => panic!("{other:?}"),
        }
    }

    /// The status that results from the reconciler's decision.
    pub fn written(view: &View) -> Value {
        let Some(Action::Serve { addresses, mode, condition }) = decide(view).into_iter().next()
        else {
            panic!("nothing to write");
        };
        let ingress: Vec<_> =
            addresses.iter().map(|ip| json!({"ip": ip, "ipMode": mode})).collect();
        json!({"loadBalancer": {"ingress": ingress}, "conditions": [condition]})
    }
}

#[cfg(test)]
mod tests {
    use super::testing::{decide, decided, service, view, written};
    use super::*;
    use serde_json::json;

    #[test]
    fn node_addresses_are_written_to_the_service_once() {
        let new = view(service("web", 1, json!({}), json!({})), &[]);
        let both = ["10.0.0.1".to_owned(), "10.0.0.2".to_owned()];
        assert_eq!(decided(&new), (both.to_vec(), "Served".into(), true));
        let mut known = view(service("web", 1, json!({}), written(&new)), &[]);
        assert_eq!(decide(&known), []);
        known.nodes.pop();
        assert_eq!(decided(&known), (both[..1].to_vec(), "Served".into(), false));
        known.nodes.clear();
        assert_eq!(decided(&known), (vec![], "NoNodes".into(), true));
    }

    #[test]
    fn local_traffic_policy_lists_only_nodes_with_endpoints() {
        let spec = json!({"externalTrafficPolicy": "Local"});
        let mut view = view(service("web", 1, spec, json!({})), &[]);
        assert_eq!(decided(&view).0, ["10.0.0.2"]);
        view.with_endpoints.clear();
        assert_eq!(decided(&view), (vec![], "NoEndpoints".into(), true));
    }

    #[test]
    fn older_of_two_new_services_gets_the_port() {
        let old = service("a", 1, json!({}), json!({}));
        let new = service("b", 2, json!({}), json!({}));
        assert_eq!(decided(&view(old.clone(), &[&old, &new])).1, "Served");
        let waits = view(new.clone(), &[&old, &new]);
        let [Action::Serve { addresses, condition, .. }, Action::RecordEvent(_)] =
            &decide(&waits)[..]
        else {
            panic!("{:?}", decide(&waits));
        };
        assert!(addresses.is_empty());
        assert!(
            condition.message.starts_with("port 80/TCP on the nodes is in use by Service shop/a;")
        );
        // The new Service stays pending until the old one is deleted.
        let new = service("b", 2, json!({}), written(&waits));
        assert_eq!(decide(&view(new.clone(), &[&old])), []);
        assert_eq!(decided(&view(new, &[])).1, "Served");
    }

    #[test]
    fn port_holder_keeps_port_against_older_service() {
        let old = service("a", 1, json!({}), json!({}));
        let new = service("b", 2, json!({}), json!({}));
        let holds = service("b", 2, json!({}), written(&view(new, &[])));
        assert_eq!(decided(&view(old.clone(), &[&holds])).1, PORT_IN_USE);
        assert_eq!(decide(&view(holds, &[&old])), []);
    }

    #[test]
    fn control_plane_ports_are_reserved() {
        let ports = |protocol: &str| json!({"ports": [{"port": 6443, "protocol": protocol}]});
        let greedy = view(service("a", 1, ports("TCP"), json!({})), &[]);
        let [Action::Serve { condition, .. }, _] = &decide(&greedy)[..] else { panic!() };
        assert_eq!(
            condition.message,
            "port 6443/TCP on the nodes is reserved for the API server; use another port"
        );
        assert_eq!(decided(&view(service("a", 1, ports("UDP"), json!({})), &[])).1, "Served");
    }

    #[test]
    fn other_protocols_classes_and_balancers_do_not_conflict() {
        let new = service("b", 2, json!({}), json!({}));
        let vip = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
        for other in [
            service("a", 1, json!({"ports": [{"port": 80, "protocol": "UDP"}]}), json!({})),
            service("a", 1, json!({"loadBalancerClass": "example.com/other"}), json!({})),
            service("a", 1, json!({"type": "NodePort"}), json!({})),
            service("a", 1, json!({}), vip.clone()),
        ] {
            assert_eq!(decided(&view(new.clone(), &[&other])).1, "Served", "{other:?}");
        }
        for spec in [json!({"loadBalancerClass": "example.com/other"}), json!({})] {
            assert_eq!(decide(&view(service("a", 1, spec, vip.clone()), &[])), []);
        }
    }

    #[test]
    fn condition_is_withdrawn_when_another_controller_assigns_an_address() {
        let mut status = written(&view(service("web", 1, json!({}), json!({})), &[]));
        status["loadBalancer"]["ingress"] = json!([{"ip": "192.0.2.1", "ipMode": "VIP"}]);
        let taken = view(service("web", 1, json!({}), status), &[]);
        assert_eq!(decide(&taken), [Action::Withdraw]);
    }

    #[test]
    fn status_is_cleared_when_service_type_changes() {
        let status = written(&view(service("web", 1, json!({}), json!({})), &[]));
        let plain = json!({"type": "ClusterIP"});
        assert_eq!(decide(&view(service("web", 1, plain.clone(), status), &[])), [Action::Clear]);
        assert_eq!(decide(&view(service("web", 1, plain, json!({})), &[])), []);
    }

    #[test]
    fn port_used_by_an_older_ingress_gets_no_address() {
        let after_ingress = |created: i64| View {
            oldest_ingress: Some((crate::testing::at(created), ObjectKey::new("shop", "site"))),
            ..view(service("web", 5, json!({}), json!({})), &[])
        };
        assert_eq!(decided(&after_ingress(5)), (vec![], PORT_IN_USE.into(), true));
        assert_eq!(decided(&after_ingress(6)).0, ["10.0.0.1", "10.0.0.2"]);
        let mut moved = after_ingress(1);
        let ports = [(rkube_api::extensions::balancer::INGRESS_PORTS.into(), "8080,0".into())];
        Arc::make_mut(&mut moved.nodes[1]).metadata.annotations = Some(ports.into());
        assert_eq!(decided(&moved).0, ["10.0.0.2"]);
    }

    #[test]
    fn a_node_is_omitted_when_its_processes_use_all_ports_of_the_service() {
        let spec =
            json!({"ports": [{"port": 22, "protocol": "TCP"}, {"port": 80, "protocol": "TCP"}]});
        let decide = |in_use: [&str; 2]| {
            let mut view = view(service("web", 1, spec.clone(), json!({})), &[]);
            for (node, ports) in view.nodes.iter_mut().zip(in_use) {
                let ports = [(rkube_api::extensions::balancer::PORTS_IN_USE.into(), ports.into())];
                Arc::make_mut(node).metadata.annotations = Some(ports.into());
            }
            decided(&view)
        };
        assert_eq!(decide(["22/TCP", "22/TCP,80/UDP"]).0, ["10.0.0.1", "10.0.0.2"]);
        assert_eq!(decide(["22/TCP,80/TCP", ""]).0, ["10.0.0.2"]);
        assert_eq!(decide(["22/TCP,80/TCP"; 2]), (vec![], PORT_IN_USE.into(), true));
    }
}
