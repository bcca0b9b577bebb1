//! NetworkPolicies that block what an application needs, and the rule that is missing.

use super::traffic::{Direction, Isolation, NAMESPACE_NAME, Peer, Port};
use super::{clients, proxy, selection};
use crate::cluster::Cluster;
use crate::collection::Item;
use crate::object::{counted, joined, shown};
use crate::remedy::Workload;
use crate::rules::compose;
use crate::rules::labels::{Correction, labels_text, of_pods, workloads};
use crate::{Diagnosis, Finding, Remedy, Severity};
use rkube_api::kinds;
use rkube_api::object::{is_finished, list, name, namespace, text};
use rkube_api::selector::LabelSelector;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const DIRECTIONS: [Direction; 2] = [Direction::Ingress, Direction::Egress];
/// The number of workloads that are examined for a policy that the user names.
const MAX_WORKLOADS: usize = 20;

pub fn diagnose<'a>(cluster: &Cluster<'a>, policy: &'a Value) -> Diagnosis {
    let mut diagnosis = Diagnosis { findings: typos(cluster, policy), ..Diagnosis::default() };
    let selector = LabelSelector::from_value(&policy["spec"]["podSelector"]).ok();
    let pods = selector
        .and_then(|selector| cluster.select_items(kinds::POD, namespace(policy), &selector));
    let Some(pods) = pods else { return diagnosis };
    diagnosis.summary = format!("selects {}", counted(pods.len(), "pod"));
    // A survey examines each pod and Service itself.
    if cluster.is_survey() {
        return diagnosis;
    }
    let pods = Vec::from_iter(pods.into_iter().map(Item::value));
    for pod in selection::samples(cluster, &pods, MAX_WORKLOADS) {
        diagnosis.findings.extend(of_pod(cluster, pod).findings);
        let services = cluster.list(kinds::SERVICE, namespace(policy)).unwrap_or_default();
        for service in services.iter().filter(|service| selection::selects(service, pod)) {
            diagnosis.findings.extend(of_service(cluster, service, pod));
        }
    }
    diagnosis
}

/// Names the policies that isolate a pod, and reports the connections that it needs but cannot open.
pub fn of_pod<'a>(cluster: &Cluster<'a>, pod: &'a Value) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    if is_finished(pod) && pod["status"]["phase"] != "Failed" {
        return diagnosis;
    }
    for isolation in DIRECTIONS.into_iter().filter_map(|way| Isolation::of(cluster, pod, way)) {
        let names = BTreeSet::from_iter(isolation.policies.iter().map(|policy| name(policy)));
        let allow = match names.len() {
            1 => format!("NetworkPolicy {} allows", joined(names)),
            _ => format!("the NetworkPolicies {} allow", joined(names)),
        };
        diagnosis.details.push(match isolation.direction {
            Direction::Ingress => format!("isolated for ingress: it receives only what {allow}"),
            Direction::Egress => format!("isolated for egress: it sends only what {allow}"),
        });
        if isolation.direction == Direction::Egress {
            diagnosis.findings.extend(blocked_dns(cluster, pod, &isolation));
        }
        if !cluster.is_survey() {
            diagnosis
                .findings
                .extend(isolation.policies.iter().flat_map(|policy| typos(cluster, policy)));
        }
    }
    diagnosis.findings.extend(clients::of_pod(cluster, pod));
    diagnosis
}

/// Whether a policy implements a Compose network. Its pods resolve names without cluster DNS.
fn is_of_compose(policy: &Value) -> bool {
    let mut labels = policy["spec"]["podSelector"]["matchLabels"].as_object().into_iter().flatten();
    labels.any(|(key, _)| key.contains("compose.rkube.dev/"))
}

/// A remedy that appends a rule to a policy.
fn add_rule(action: String, policy: &Value, direction: Direction, rule: Value) -> Remedy {
    let field = direction.rules_field();
    let operation = match direction.rules(policy) {
        [] => json!({"op": "add", "path": format!("/spec/{field}"), "value": [rule]}),
        _ => json!({"op": "add", "path": format!("/spec/{field}/-"), "value": rule}),
    };
    Remedy::new(action).patch(policy, &json!([operation]))
}

fn system_pods(key: &str, value: &str) -> Value {
    json!({
        "namespaceSelector": {"matchLabels": {NAMESPACE_NAME: "kube-system"}},
        "podSelector": {"matchLabels": {key: value}},
    })
}

fn blocked_dns<'a>(
    cluster: &Cluster<'a>,
    pod: &'a Value,
    egress: &Isolation<'a>,
) -> Option<Finding> {
    if matches!(text(&pod["spec"]["dnsPolicy"]), "None" | "Default")
        || egress.policies.iter().any(|policy| is_of_compose(policy))
        || egress.allowing(cluster, Peer::Dns, Port::DNS).is_some()
    {
        return None;
    }
    let policy = egress.policies[0];
    let ports = [Port::DNS.as_rule(), Port { protocol: "TCP", ..Port::DNS }.as_rule()];
    let rule = json!({"to": [system_pods("k8s-app", "kube-dns")], "ports": ports});
    let action = "add a rule that allows port 53 of kube-dns in kube-system".into();
    let cause = "its pods cannot resolve names, because no egress rule allows DNS (53/UDP)";
    let mut finding = Finding::error("PolicyBlocksDns", policy, cause)
        .all_evidence(egress.evidence())
        .remedy(add_rule(action, policy, Direction::Egress, rule))
        .affects(&Workload::of(cluster, pod), "DNS queries time out");
    // A pod that may open no connection at all may not need any.
    if egress.policies.iter().all(|policy| Direction::Egress.rules(policy).is_empty()) {
        finding.severity = Severity::Warning;
    }
    Some(finding)
}

/// A connection through a Service that the policies of one of its ends deny.
pub(super) struct Denied<'a, 'i> {
    pub isolation: &'i Isolation<'a>,
    pub peer: Peer<'a>,
    pub service: &'a Value,
    pub service_port: &'a Value,
    pub port: Port<'a>,
}

impl<'a> Denied<'a, '_> {
    /// Reports a mistake in an existing rule or policy if there is one, and otherwise `missing_rule`.
    pub fn explain(&self, cluster: &Cluster<'a>, missing_rule: Finding) -> Vec<Finding> {
        if let Some(finding) = self.wrong_port(cluster) {
            return vec![finding];
        }
        let Isolation { direction, policies } = self.isolation;
        let all = cluster.list(kinds::NETWORK_POLICY, namespace(policies[0])).unwrap_or_default();
        let findings = all.iter().filter(|policy| direction.applies(policy)).flat_map(|policy| {
            let part =
                if policies.contains(&policy) { direction.rules_field() } else { "podSelector" };
            typos(cluster, policy).into_iter().filter(move |finding| finding.part.starts_with(part))
        });
        let mut findings =
            Vec::from_iter(findings.map(|f| Finding { severity: Severity::Error, ..f }));
        if findings.is_empty() {
            findings.push(missing_rule.all_evidence(self.isolation.evidence()));
        }
        findings
    }

    /// The policy to which a rule is added: the one with the narrowest selector.
    pub fn policy(&self) -> &'a Value {
        self.isolation.policies[self.isolation.policies.len() - 1]
    }

    /// A remedy that allows this port for a peer, or for any peer.
    pub fn allow(&self, action: String, peer: Option<Value>) -> Remedy {
        let direction = self.isolation.direction;
        let mut rule = json!({"ports": [self.port.as_rule()]});
        if let Some(peer) = peer {
            rule[direction.peers_field()] = json!([peer]);
        }
        add_rule(action, self.policy(), direction, rule)
    }

    /// Reports a rule that names the Service's port instead of the pod's.
    fn wrong_port(&self, cluster: &Cluster<'a>) -> Option<Finding> {
        let outer = self.service_port["port"].as_i64()?;
        let inner = self.port.number;
        let (policy, index) =
            self.isolation.allowing(cluster, self.peer, Port { number: outer, ..self.port })?;
        let field = self.isolation.direction.rules_field();
        let path = format!("/spec/{field}/{index}/ports/-");
        let patch = json!([{"op": "add", "path": path, "value": self.port.as_rule()}]);
        let cause = format!(
            "it allows port {outer} of {}, but policies apply to the port of the pods, {inner}",
            shown(self.service)
        );
        let finding = Finding::error("PolicyNamesServicePort", policy, cause);
        let remedy = Remedy::new(format!("allow port {inner}")).patch(policy, &patch);
        Some(finding.part(format!("{field} port {inner}")).remedy(remedy))
    }
}

/// Reports a Service whose pod accepts no connection on any of its ports.
pub(super) fn of_service<'a>(
    cluster: &Cluster<'a>,
    service: &'a Value,
    pod: &'a Value,
) -> Vec<Finding> {
    let Some(isolation) = Isolation::of(cluster, pod, Direction::Ingress) else {
        return Vec::new();
    };
    let ports = list(&service["spec"]["ports"]).iter();
    let ports = Vec::from_iter(ports.filter_map(|own| Some((own, Port::behind(own, pod)?))));
    // A policy often leaves out a port on purpose, such as the one for metrics.
    let is_open =
        ports.iter().any(|(_, port)| isolation.allowing(cluster, Peer::Any, *port).is_some());
    let is_closed = !is_open && !isolation.policies.iter().any(|policy| is_of_compose(policy));
    if !is_closed {
        return Vec::new();
    }
    let Some(&(service_port, port)) = ports.first() else { return Vec::new() };
    let findings = if proxy::is_proxied(cluster, service, service_port) {
        of_proxy(cluster, service, service_port, pod).findings
    } else {
        let denied = Denied { isolation: &isolation, peer: Peer::Any, service, service_port, port };
        let remedy = match text(&service["spec"]["type"]) {
            "LoadBalancer" | "NodePort" => {
                denied.allow("allow the port from anywhere".into(), None)
            }
            _ => denied.allow(
                "allow the port from this namespace".into(),
                Some(json!({"podSelector": {}})),
            ),
        };
        let target = shown(service);
        let number = port.number;
        let cause = format!(
            "it blocks all connections to {target}, because no ingress rule allows port {number}"
        );
        let finding = Finding::error("PolicyBlocksService", denied.policy(), cause);
        denied.explain(cluster, finding.part(target).remedy(remedy))
    };
    findings.into_iter().map(|finding| finding.affects(service, "connections time out")).collect()
}

/// Reports whether the policies of a pod admit the nodes' proxy for Ingresses and Gateways.
pub(super) fn of_proxy<'a>(
    cluster: &Cluster<'a>,
    service: &'a Value,
    service_port: &'a Value,
    pod: &'a Value,
) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    let isolation = Isolation::of(cluster, pod, Direction::Ingress);
    let Some((isolation, port)) = isolation.zip(Port::behind(service_port, pod)) else {
        return diagnosis;
    };
    if let Some((policy, _)) = isolation.allowing(cluster, Peer::Proxy, port) {
        diagnosis.details.push(format!("NetworkPolicy {} has a rule for the proxy", name(policy)));
        return diagnosis;
    }
    let denied = Denied { isolation: &isolation, peer: Peer::Proxy, service, service_port, port };
    let proxy = rkube_api::ingress::identity::peer();
    let cause = format!(
        "it does not admit the ingress proxy to port {} of {}",
        port.number,
        shown(service)
    );
    let add_rule = || denied.allow("add a rule for the proxy".into(), Some(proxy));
    let remedy = compose::open_port(pod, &port.number.to_string()).unwrap_or_else(add_rule);
    let finding = Finding::error("PolicyBlocksProxy", denied.policy(), cause)
        .part(format!("{} port {}", shown(service), port.number))
        .remedy(remedy);
    diagnosis.findings = denied.explain(cluster, finding);
    diagnosis
}

/// Reports the selectors of a policy that match nothing, but would if a typo were corrected.
fn typos<'a>(cluster: &Cluster<'a>, policy: &'a Value) -> Vec<Finding> {
    if is_of_compose(policy) {
        return Vec::new();
    }
    let mut places = vec!["podSelector".to_owned()];
    for direction in DIRECTIONS {
        let rules = direction.rules_field();
        let peers = direction.peers_field();
        for (i, rule) in direction.rules(policy).iter().enumerate() {
            for (j, peer) in list(&rule[peers]).iter().enumerate() {
                let is_local = peer["namespaceSelector"].is_null();
                let field = if is_local { "podSelector" } else { "namespaceSelector" };
                places.push(format!("{rules}/{i}/{peers}/{j}/{field}"));
            }
        }
    }
    places.into_iter().filter_map(|place| typo(cluster, policy, place)).collect()
}

/// `place` is the path of a selector below `spec`.
fn typo<'a>(cluster: &Cluster<'a>, policy: &'a Value, place: String) -> Option<Finding> {
    let path = format!("/spec/{place}/matchLabels");
    let wanted = policy.pointer(&path)?;
    let selector = crate::cluster::labels(wanted);
    let (what, candidates, labels): (_, _, fn(&Value) -> &Value) = if place.ends_with("podSelector")
    {
        cluster.select_items(kinds::POD, namespace(policy), &selector).filter(Vec::is_empty)?;
        ("pod", workloads(cluster, namespace(policy))?, of_pods)
    } else {
        let all = Vec::from_iter(cluster.metadata(kinds::NAMESPACE, "")?);
        ("namespace", all, |namespace| &namespace["metadata"]["labels"])
    };
    if candidates.iter().any(|candidate| selector.matches(labels(candidate))) {
        return None;
    }
    let (correction, meant) =
        Correction::nearest(wanted, candidates, labels).filter(|(c, _)| c.is_typo())?;
    let corrected = labels_text(&correction.selector);
    let patch = json!([{"op": "replace", "path": path, "value": correction.selector}]);
    let role = match place.split('/').next() {
        Some("podSelector") => "it applies to".to_owned(),
        way => format!("an {} rule allows", way.unwrap_or_default()),
    };
    let cause = format!("{role} the labels {}, which no {what} has", labels_text(wanted));
    let finding = Finding::warning("PolicySelectorMismatch", policy, cause)
        .part(place)
        .evidence(format!("the nearest labels are {corrected}, of {}", shown(meant)));
    Some(finding.remedy(Remedy::new(format!("select {corrected}")).patch(policy, &patch)))
}
