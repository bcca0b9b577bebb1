//! Why an Ingress does not serve traffic: its class, its annotations, and conflicts with other Ingresses.

use super::backend::backends;
use super::balancer::addresses;
use super::proxy::is_served_by_nodes;
use super::{certificates, ingress_secrets, requests, service};
use crate::cluster::Cluster;
use crate::nearest::nearest;
use crate::object::{joined, last_seen, shown};
use crate::rules::status;
use crate::{Diagnosis, Finding, Remedy};
use k8s_openapi::api::networking::v1::Ingress;
use rkube_api::extensions::acme;
use rkube_api::extensions::balancer::INGRESS_PORTS;
use rkube_api::ingress::annotations::{BLOCKED_REASON, IGNORED_REASON, Scope};
use rkube_api::ingress::{
    Annotations, CLOSED_PORTS, CONTROLLER, IMPLICIT_CLASSES, OLD_CLASS, class_of, is_canary, lost,
    name_of, redirect, rules, serves_all_hosts,
};
use rkube_api::kinds;
use rkube_api::object::{list, name, namespace, number, text};
use rkube_wire::requests::FAILING_REASON;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub fn diagnose<'a>(cluster: &Cluster<'a>, object: &'a Value) -> Diagnosis {
    let mut diagnosis = own_faults(cluster, object);
    let is_ours = is_served_by_nodes(cluster, object);
    for backend in backends(object) {
        let behind = service::of_backend(cluster, &backend, is_ours);
        diagnosis.details.extend(behind.details.iter().cloned());
        diagnosis.absorb(behind);
    }
    diagnosis
}

/// Examines everything but the backends.
pub(super) fn own_faults<'a>(cluster: &Cluster<'a>, object: &'a Value) -> Diagnosis {
    let addresses = addresses(object);
    let mut diagnosis = Diagnosis::new(if addresses.is_empty() {
        "no address yet".to_owned()
    } else {
        format!("reachable at {}", addresses.join(", "))
    });
    let Ok(ingress) = Ingress::deserialize(object) else { return diagnosis };
    certificates::examine(cluster, object, &mut diagnosis);
    if is_served_by_nodes(cluster, object) {
        let neighbors = neighbors(cluster, object);
        diagnosis.findings.extend(annotations(object, &ingress, &neighbors));
        diagnosis.findings.extend(ingress_secrets::credentials(cluster, object, &ingress));
        diagnosis.findings.extend(unserved_paths(object, &ingress, &neighbors));
        diagnosis.findings.extend(missing_redirect(object));
        diagnosis.findings.extend(hosts_of_balancer(cluster, object, &ingress));
        diagnosis.findings.extend(crate::rules::node::firewalled_proxies(cluster));
    } else {
        class(cluster, object, &ingress, &mut diagnosis);
    }
    diagnosis.findings.extend(warnings(cluster, object));
    diagnosis.findings.extend(requests::failing(cluster, object));
    diagnosis.in_progress |= addresses.is_empty() && diagnosis.findings.is_empty();
    diagnosis
}

fn class(cluster: &Cluster<'_>, object: &Value, ingress: &Ingress, diagnosis: &mut Diagnosis) {
    let Some(classes) = cluster.list(kinds::INGRESS_CLASS, "") else { return };
    let wanted = class_of(ingress);
    if let Some(class) = classes.iter().find(|class| Some(name(class)) == wanted) {
        let (class, controller) = (name(class), text(&class["spec"]["controller"]));
        let detail = format!("its class {class} is served by {controller}, not by the nodes");
        return diagnosis.details.push(detail);
    }
    // Some controllers serve an Ingress without an IngressClass.
    if !addresses(object).is_empty() {
        return;
    }
    let ours = classes.iter().find(|class| class["spec"]["controller"] == CONTROLLER);
    let implicit = IMPLICIT_CLASSES.into_iter();
    let meant = wanted.and_then(|wanted| nearest(wanted, classes.iter().map(name).chain(implicit)));
    let remedy = match meant.or(ours.or(classes.first()).map(name)) {
        Some(class) => {
            let mut patch = json!({"spec": {"ingressClassName": class}});
            if object["metadata"]["annotations"][OLD_CLASS].is_string() {
                patch["metadata"] = json!({"annotations": {OLD_CLASS: null}});
            }
            Remedy::new(format!("use the class {class}")).patch(object, &patch)
        }
        None => Remedy::new("install an ingress controller, and name its class"),
    };
    let cause = match wanted {
        Some(class) => format!("its class {class} does not exist, so no controller serves it"),
        None => "it has no class, so no controller serves it".to_owned(),
    };
    let existing = format!("existing classes: {}", joined(classes.iter().map(name)));
    let finding = Finding::error("IngressClassNotFound", object, cause);
    diagnosis
        .findings
        .push(finding.all_evidence((!classes.is_empty()).then_some(existing)).remedy(remedy));
}

/// The Ingresses that the nodes serve and that can affect this one, including itself.
fn neighbors(cluster: &Cluster<'_>, object: &Value) -> Vec<Ingress> {
    let sharing = cluster.ingresses_sharing_hosts(object).into_iter();
    let served = sharing.filter(|other| is_served_by_nodes(cluster, other));
    served.flat_map(Ingress::deserialize).collect()
}

fn annotations(object: &Value, ingress: &Ingress, neighbors: &[Ingress]) -> Vec<Finding> {
    let edit =
        |action: &str| Remedy::new(action).run(namespace(object), "edit {}", &[&shown(object)]);
    let own = Annotations::of(ingress).warnings().into_iter().map(|(reason, message)| {
        let finding = match reason {
            BLOCKED_REASON => Finding::error("IngressBlocked", object, &message)
                .remedy(edit("remove the annotation if the application does not rely on it"))
                .remedy(Remedy::new("install the controller that the annotation was written for")),
            _ => Finding::warning("AnnotationIgnored", object, &message)
                .remedy(edit("correct or remove the annotation")),
        };
        finding.part(message)
    });
    let blocking = neighbors.iter().filter(|other| {
        Annotations::of(other).blocked == Some(Scope::Hosts) && name_of(other) != name_of(ingress)
    });
    let others = blocking.map(name_of).map(|(namespace, name)| {
        let cause = format!(
            "requests get 503, because an annotation of ingress {namespace}/{name} blocks the same host"
        );
        let remedy = Remedy::new("correct that Ingress").run(&namespace, "why ingress {}", &[&name]);
        Finding::error("IngressBlocked", object, cause).part(format!("{namespace}/{name}")).remedy(remedy)
    });
    own.chain(others).collect()
}

fn missing_redirect(object: &Value) -> Option<Finding> {
    redirect::is_missing(object).then(|| {
        let choose = |action: &str, value: &str| {
            let patch = json!({"metadata": {"annotations": {redirect::ANNOTATION: value}}});
            Remedy::new(action).patch(object, &patch)
        };
        Finding::warning(
            "HttpNotRedirected",
            object,
            "it has a certificate, but also serves its hosts over plain HTTP",
        )
        .remedy(choose("redirect HTTP to HTTPS", "true"))
        .remedy(choose("keep HTTP for the clients that need it", "false"))
    })
}

/// Reports resource backends, canaries without a primary Ingress, and paths that an older Ingress serves.
fn unserved_paths(object: &Value, ingress: &Ingress, neighbors: &[Ingress]) -> Vec<Finding> {
    let edit =
        |action: &str| Remedy::new(action).run(namespace(object), "edit {}", &[&shown(object)]);
    let primary =
        Vec::from_iter(neighbors.iter().filter(|other| !is_canary(other)).flat_map(rules));
    let mut findings = Vec::new();
    for rule in rules(ingress) {
        let path = format!("{}{}", rule.host, rule.path);
        let has_primary =
            primary.iter().any(|other| (other.host, &other.path) == (rule.host, &rule.path));
        if rule.backend.service.is_none() {
            let cause = format!("{path} has a resource backend, which the nodes cannot serve");
            let finding = Finding::error("BackendUnsupported", object, cause);
            findings.push(finding.part(path).remedy(edit("route to a Service")));
        } else if is_canary(ingress) && !neighbors.is_empty() && !has_primary {
            let cause = format!(
                "{path} is not served: a canary needs another Ingress with the same host and path"
            );
            let remedy = edit(
                "use the host and path of the primary Ingress, or remove the canary annotation",
            );
            findings.push(
                Finding::error("CanaryWithoutPrimary", object, cause).part(path).remedy(remedy),
            );
        }
    }
    for conflict in lost(neighbors).remove(&name_of(ingress)).unwrap_or_default() {
        let path = format!("{}{}", conflict.host, conflict.path);
        let (within, winner) = conflict.to;
        let cause = format!("{path} goes to ingress {within}/{winner}, which is older");
        let finding = Finding::error("IngressConflict", object, cause).part(path);
        findings.push(
            finding.remedy(edit("use another host or path, or remove it from the older Ingress")),
        );
    }
    findings
}

/// Reports a rule for all hosts if a load balancer shares the proxy's ports, and gets the hosts that no rule names.
fn hosts_of_balancer(cluster: &Cluster<'_>, object: &Value, ingress: &Ingress) -> Option<Finding> {
    if !serves_all_hosts(ingress) || has_closed_port(cluster) {
        return None;
    }
    let nodes = cluster.quietly(|| cluster.metadata(kinds::NODE, ""))?;
    let proxy_ports = BTreeSet::from_iter(nodes.iter().flat_map(|node| {
        let ports = node["metadata"]["annotations"][INGRESS_PORTS].as_str().unwrap_or("80,443");
        ports.split(',').filter_map(|port| port.parse::<i64>().ok())
    }));
    let shares_port = |service: &&Value| {
        let is_at_nodes = list(&service["status"]["loadBalancer"]["ingress"])
            .iter()
            .any(|entry| entry["ipMode"] == "Proxy");
        let mut tcp_ports =
            list(&service["spec"]["ports"]).iter().filter(|port| port["protocol"] == "TCP");
        is_at_nodes && tcp_ports.any(|port| proxy_ports.contains(&number(&port["port"])))
    };
    let balancer =
        cluster.quietly(|| cluster.list(kinds::SERVICE, ""))?.iter().find(shares_port)?;
    let cause = format!(
        "its rules without a host get no requests, because the LoadBalancer Service {}/{} gets the hosts that no rule names",
        namespace(balancer),
        name(balancer)
    );
    let remedy = Remedy::new("name the hosts").run(namespace(object), "edit {}", &[&shown(object)]);
    Some(Finding::error("HostsGoToLoadBalancer", object, cause).remedy(remedy))
}

/// Whether the proxy of some node may be unable to open a port.
fn has_closed_port(cluster: &Cluster<'_>) -> bool {
    let is_closed = |node: &Value| !text(&node["metadata"]["annotations"][CLOSED_PORTS]).is_empty();
    let nodes = cluster.quietly(|| cluster.metadata(kinds::NODE, ""));
    nodes.is_none_or(|nodes| nodes.iter().any(is_closed))
}

/// Reports the Warning events that no other rule covers, such as a port that a node cannot open.
fn warnings(cluster: &Cluster<'_>, object: &Value) -> Vec<Finding> {
    // The event outlasts the fault, but the node's annotation does not.
    let is_current = |event: &&Value| match text(&event["reason"]) {
        BLOCKED_REASON | IGNORED_REASON | acme::FAILED_REASON | FAILING_REASON => false,
        reason => {
            addresses(object).is_empty() || (reason == "PortClosed" && has_closed_port(cluster))
        }
    };
    let finding = |event: &Value| {
        let reason = text(&event["reason"]);
        let message = text(&event["message"]);
        // rkube's messages end with the remedy.
        let (state, remedy) = match message.rsplit_once("; ") {
            Some((state, advice)) => (state, Remedy::new(advice)),
            None => (message, status::inspect(object)),
        };
        let finding = Finding::warning("IngressWarning", object, format!("{state} ({reason})"));
        finding.part(reason).since(last_seen(event)).remedy(remedy)
    };
    cluster.warnings(object).into_iter().filter(is_current).map(finding).collect()
}
