//! Explains which NetworkPolicies restrict a pod's traffic.

use super::{Evidence, Finding};
use crate::describe::{list, text};
use rkube_api::ingress::identity;
use rkube_api::selector::LabelSelector;
use serde_json::Value;
use std::collections::BTreeMap;

fn selecting<'a>(pod: &Value, evidence: &'a Evidence) -> Vec<&'a Value> {
    let selects = |policy: &&Value| {
        let selector = LabelSelector::from_value(&policy["spec"]["podSelector"]);
        selector.is_ok_and(|selector| selector.matches(&pod["metadata"]["labels"]))
    };
    // NetworkPolicies do not apply to `hostNetwork` pods.
    evidence
        .policies
        .iter()
        .filter(selects)
        .filter(|_| pod["spec"]["hostNetwork"] != true)
        .collect()
}

/// Reports whether the NetworkPolicies of a Service's pods allow the Ingress proxy to reach a Service port. `None` if
/// no policy applies.
pub fn of_proxy(service: &Value, port: &Value, evidence: &Evidence) -> Option<Finding> {
    let selector = service["spec"]["selector"].as_object().filter(|labels| !labels.is_empty())?;
    let is_behind = |object: &&Value| {
        object["kind"] == "Pod"
            && selector.iter().all(|(key, value)| object["metadata"]["labels"][key] == *value)
    };
    let mut policies = selecting(evidence.objects.iter().find(is_behind)?, evidence);
    policies
        .retain(|policy| list(&policy["spec"]["policyTypes"]).iter().any(|way| way == "Ingress"));
    let admitting = policies.iter().find(|policy| {
        let any = |all: &Value, is: &dyn Fn(&Value) -> bool| {
            list(all).is_empty() || list(all).iter().any(is)
        };
        list(&policy["spec"]["ingress"]).iter().any(|rule| {
            any(&rule["from"], &|peer| may_be_proxy(peer, policy, evidence))
                && any(&rule["ports"], &|allowed| may_be_port(allowed, &port["targetPort"]))
        })
    });
    let names =
        Vec::from_iter(policies.iter().map(|policy| text(&policy["metadata"]["name"]))).join(", ");
    let text = match admitting {
        _ if policies.is_empty() => return None,
        Some(policy) => {
            format!("NetworkPolicy {} has a rule for the proxy", text(&policy["metadata"]["name"]))
        }
        None => format!(
            "requests get 502, because NetworkPolicy {names} does not admit the proxy at port {}: allow the pods \
             app.kubernetes.io/name=rkube-ingress of the namespace kube-system",
            port["targetPort"]
        ),
    };
    Some(Finding::new(text))
}

/// An `ipBlock` allows the proxy if it contains the address of the pod's node, which is not checked here.
fn may_be_proxy(peer: &Value, policy: &Value, evidence: &Evidence) -> bool {
    let selector =
        |field: &str| peer.get(field).and_then(|value| LabelSelector::from_value(value).ok());
    let (pods, namespaces) = (selector("podSelector"), selector("namespaceSelector"));
    let selects = |name: &str, labels: &BTreeMap<String, String>| {
        namespaces
            .as_ref()
            .map_or(policy["metadata"]["namespace"] == name, |all| all.matches(labels))
    };
    let pods = pods.unwrap_or_else(LabelSelector::everything);
    peer["ipBlock"].is_object()
        || identity::is_selected(&pods, selects, &evidence.ingress.namespaces)
}

/// Only numbers are compared, because a port can have a name on one side and a number on the other.
fn may_be_port(allowed: &Value, target: &Value) -> bool {
    let range =
        allowed["port"].as_u64().map(|first| first..=allowed["endPort"].as_u64().unwrap_or(first));
    range.zip(target.as_u64()).is_none_or(|(range, target)| range.contains(&target))
}

/// Reports the NetworkPolicies that isolate a pod, for ingress and egress.
pub fn isolation(pod: &Value, evidence: &Evidence) -> Vec<Finding> {
    let selecting = selecting(pod, evidence);
    let directions = [("Ingress", "it receives"), ("Egress", "it sends")];
    let findings = directions.into_iter().filter_map(|(way, what)| {
        let types = |policy: &Value| list(&policy["spec"]["policyTypes"]).iter().any(|t| t == way);
        let isolating = selecting.iter().filter(|policy| types(policy));
        let names: Vec<&str> = isolating.map(|p| text(&p["metadata"]["name"])).collect();
        let names = match names.as_slice() {
            [] => return None,
            [one] => format!("NetworkPolicy {one} allows"),
            some => format!("the NetworkPolicies {} allow", some.join(", ")),
        };
        Some(Finding::new(format!("isolated for {}: {what} only what {names}", way.to_lowercase())))
    });
    findings.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn isolation_lists_the_selecting_policies() {
        let policy = |name: &str, selector: Value, types: &[&str]| json!({"metadata": {"name": name}, "spec": {"podSelector": selector, "policyTypes": types}});
        let evidence = Evidence {
            policies: vec![
                policy("deny", json!({}), &["Ingress", "Egress"]),
                policy("web", json!({"matchLabels": {"app": "web"}}), &["Ingress"]),
                policy("other", json!({"matchLabels": {"app": "other"}}), &["Ingress"]),
            ],
            ..Evidence::default()
        };
        let mut pod = json!({"metadata": {"labels": {"app": "web"}}, "spec": {}});
        let texts = |pod: &Value| {
            isolation(pod, &evidence).into_iter().map(|finding| finding.text).collect::<Vec<_>>()
        };
        assert_eq!(
            texts(&pod),
            [
                "isolated for ingress: it receives only what the NetworkPolicies deny, web allow",
                "isolated for egress: it sends only what NetworkPolicy deny allows",
            ]
        );
        pod["spec"]["hostNetwork"] = true.into();
        assert!(texts(&pod).is_empty());
    }
}
