//! Explains why a PersistentVolumeClaim is not bound, and why a pod's claims rule out a node.

use super::node::{amount, term_fits};
use super::{Evidence, Finding, pod, shown, warnings};
use crate::describe::{list, text};
use rkube_api::claims::{LOCAL_FREE, LOCAL_PROVISIONER, NO_PROVISIONER, SELECTED_NODE, find_class};
use rkube_api::quantity::Quantity;
use serde_json::Value;

/// Explains a claim's state and what prevents it from binding.
pub fn explain(claim: &Value, evidence: &Evidence) -> Finding {
    let phase = text(&claim["status"]["phase"]);
    let class = match class_name(claim) {
        "" => "no storage class".to_owned(),
        class => format!("storage class {class}"),
    };
    let size = text(&claim["spec"]["resources"]["requests"]["storage"]);
    let name = shown(claim);
    let mut finding = Finding::new(format!("{name} is {phase} (requests {size}, {class})"));
    if let Some(since) = claim["metadata"]["deletionTimestamp"].as_str() {
        let users = names(&users(claim, evidence));
        let held =
            if users.is_empty() { String::new() } else { format!(", still used by {users}") };
        finding.below.push(Finding::new(format!("is being deleted since {since}{held}")));
    }
    match phase {
        "Bound" => {
            finding.below.extend(failed_expansion(claim));
            return finding;
        }
        "Lost" => {
            let volume = text(&claim["spec"]["volumeName"]);
            finding
                .below
                .push(Finding::new(format!("its volume {volume} does not exist any more")));
        }
        _ => finding.below.push(waits_for(claim, evidence)),
    }
    finding.below.extend(warnings(claim, evidence));
    finding
}

/// Explains why a bound claim is still smaller than its request.
fn failed_expansion(claim: &Value) -> Option<Finding> {
    let status = &claim["status"];
    let error =
        list(&status["conditions"]).iter().find(|c| c["type"] == "ControllerResizeError")?;
    let (size, cause) = (text(&status["capacity"]["storage"]), text(&error["message"]));
    Some(Finding::new(format!("has {size} and is not expanded yet: {cause}")))
}

/// Explains what an unbound claim is waiting for.
fn waits_for(claim: &Value, evidence: &Evidence) -> Finding {
    let volume = text(&claim["spec"]["volumeName"]);
    if !volume.is_empty() {
        let known = evidence.volumes.iter().flatten().any(|v| v["metadata"]["name"] == volume);
        let gone = if evidence.volumes.is_some() && !known { ", which does not exist" } else { "" };
        return Finding::new(format!("waits for volume {volume}{gone}"));
    }
    let refers = |v: &&Value| {
        let (reference, metadata) = (&v["spec"]["claimRef"], &claim["metadata"]);
        reference["name"] == metadata["name"] && reference["namespace"] == metadata["namespace"]
    };
    if let Some(volume) = evidence.volumes.iter().flatten().find(refers) {
        let (name, phase) = (text(&volume["metadata"]["name"]), text(&volume["status"]["phase"]));
        return Finding::new(format!(
            "volume {name} ({phase}) is reserved for it but not bound yet"
        ));
    }
    let name = class_name(claim);
    if name.is_empty() {
        return Finding::new("waits for a free volume without a storage class that matches it");
    }
    let Some(class) = class(claim, evidence) else {
        return Finding::new(match evidence.classes {
            Some(_) => format!("storage class {name} does not exist"),
            None => format!("waits for a volume of storage class {name}"),
        });
    };
    let provisioner = text(&class["provisioner"]);
    let node = selected_node(claim);
    let waits = class["volumeBindingMode"] == "WaitForFirstConsumer";
    match (users(claim, evidence).as_slice(), provisioner) {
        (_, provisioner) if !node.is_empty() => {
            Finding::new(format!("{provisioner} is to provision its volume on node {node}"))
        }
        ([], _) if waits => Finding::new("waits for the first pod that uses it"),
        (users, _) if waits => {
            let mut finding = Finding::new(format!("waits until {} is scheduled", names(users)));
            let short = evidence.nodes.iter().filter_map(|n| {
                let short = insufficient_capacity(claim, n, evidence)?;
                Some(Finding::new(format!("node {}: {short}", text(&n["metadata"]["name"]))))
            });
            finding.below.extend(short);
            finding
        }
        (_, NO_PROVISIONER) => Finding::new(format!(
            "waits for a matching free volume: storage class {name} has no provisioner"
        )),
        (_, provisioner) => {
            Finding::new(format!("waits for {provisioner} to provision its volume"))
        }
    }
}

/// The reasons why a pod's claims rule out a node.
pub fn against(node: &Value, pod: &Value, evidence: &Evidence) -> Vec<String> {
    let used = pod::claims_of(pod);
    let claims =
        evidence.claims.iter().filter(|c| used.iter().any(|name| c["metadata"]["name"] == **name));
    claims.filter_map(|claim| on_node(claim, node, evidence)).collect()
}

fn on_node(claim: &Value, node: &Value, evidence: &Evidence) -> Option<String> {
    let (name, volume) = (text(&claim["metadata"]["name"]), text(&claim["spec"]["volumeName"]));
    if volume.is_empty() {
        let making = selected_node(claim);
        if making.is_empty() {
            return insufficient_capacity(claim, node, evidence);
        }
        return (node["metadata"]["name"] != making)
            .then(|| format!("the volume of claim {name} is being provisioned on {making}"));
    }
    let object = evidence.volumes.iter().flatten().find(|v| v["metadata"]["name"] == volume)?;
    let required = &object["spec"]["nodeAffinity"]["required"];
    let terms = list(&required["nodeSelectorTerms"]);
    let reaches = !required.is_object() || terms.iter().any(|term| term_fits(term, node));
    (!reaches).then(|| format!("volume {volume} of claim {name} is not accessible from this node"))
}

/// Why a node lacks the local storage capacity for a claim. `None` if it has enough, or if the claim's class uses
/// another provisioner.
fn insufficient_capacity(claim: &Value, node: &Value, evidence: &Evidence) -> Option<String> {
    if class(claim, evidence)?["provisioner"] != LOCAL_PROVISIONER {
        return None;
    }
    let name = text(&claim["metadata"]["name"]);
    let wants = &claim["spec"]["resources"]["requests"]["storage"];
    let wants = Quantity::from_value(wants).ok()?.value();
    let show = |bytes: i64| amount("storage", bytes.saturating_mul(1000));
    let free = text(&node["metadata"]["annotations"][LOCAL_FREE]).parse::<i64>();
    match free {
        Ok(free) if free >= wants => None,
        Ok(free) => {
            Some(format!("{} free for volumes, claim {name} requests {}", show(free), show(wants)))
        }
        Err(_) => {
            Some(format!("reports no capacity for volumes, claim {name} requests {}", show(wants)))
        }
    }
}

fn class_name(claim: &Value) -> &str {
    text(&claim["spec"]["storageClassName"])
}

fn class<'a>(claim: &Value, evidence: &'a Evidence) -> Option<&'a Value> {
    find_class(class_name(claim), |name| {
        evidence.classes.iter().flatten().find(|class| class["metadata"]["name"] == name)
    })
}

fn selected_node(claim: &Value) -> &str {
    text(&claim["metadata"]["annotations"][SELECTED_NODE])
}

/// The non-terminated pods that use a claim.
fn users<'a>(claim: &Value, evidence: &'a Evidence) -> Vec<&'a Value> {
    let name = text(&claim["metadata"]["name"]);
    let uses = |object: &&Value| {
        object["kind"] == "Pod"
            && !matches!(text(&object["status"]["phase"]), "Succeeded" | "Failed")
            && pod::claims_of(object).iter().any(|used| used == name)
    };
    evidence.objects.iter().filter(uses).collect()
}

fn names(pods: &[&Value]) -> String {
    pods.iter().map(|pod| shown(pod)).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn claim(more: Value) -> Value {
        let mut claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
            "spec": {"storageClassName": "local", "resources": {"requests": {"storage": "10Gi"}}},
            "status": {"phase": "Pending"}});
        rkube_api::patch::merge::apply(&mut claim, &more);
        claim
    }

    fn evidence(claim: &Value) -> Evidence {
        let class = json!({"metadata": {"name": "local"}, "provisioner": LOCAL_PROVISIONER,
            "volumeBindingMode": "WaitForFirstConsumer"});
        let node = |name: &str, free: &str| json!({"metadata": {"name": name, "annotations": {LOCAL_FREE: free}}});
        Evidence {
            claims: vec![claim.clone()],
            classes: Some(vec![class]),
            volumes: Some(Vec::new()),
            nodes: vec![node("n1", "3500000000"), node("n2", "20000000000")],
            ..Evidence::default()
        }
    }

    fn user() -> Value {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"},
            "spec": {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}})
    }

    #[test]
    fn unbound_claim_reports_what_it_waits_for() {
        let waits = |more: Value| {
            let claim = claim(more);
            explain(&claim, &evidence(&claim)).lines()[1..].join("\n")
        };
        let class = |name: &str| json!({"spec": {"storageClassName": name}});
        assert_eq!(waits(json!({})), "└─ waits for the first pod that uses it");
        assert_eq!(waits(class("fast")), "└─ storage class fast does not exist");
        assert_eq!(waits(class("standard")), "└─ waits for the first pod that uses it");
        assert_eq!(
            waits(json!({"status": {"phase": "Bound", "capacity": {"storage": "1Gi"},
                "conditions": [{"type": "ControllerResizeError", "message": "in use"}]}})),
            "└─ has 1Gi and is not expanded yet: in use"
        );
        assert!(waits(class("")).contains("a free volume without a storage class"));
        assert_eq!(
            waits(json!({"metadata": {"annotations": {SELECTED_NODE: "n2"}}})),
            "└─ local.rkube.io is to provision its volume on node n2"
        );
        assert_eq!(
            waits(json!({"spec": {"volumeName": "v"}})),
            "└─ waits for volume v, which does not exist"
        );
        assert_eq!(waits(json!({"status": {"phase": "Bound"}})), "");
        let claim = claim(json!({}));
        let volume = json!({"metadata": {"name": "v"}, "spec": {"claimRef": {"name": "data"}},
            "status": {"phase": "Available"}});
        let evidence = Evidence { volumes: Some(vec![volume]), ..evidence(&claim) };
        let text = explain(&claim, &evidence).lines()[1..].join("\n");
        assert_eq!(text, "└─ volume v (Available) is reserved for it but not bound yet");
    }

    #[test]
    fn nodes_without_capacity_are_listed_with_sizes() {
        let claim = claim(json!({}));
        let evidence = Evidence { objects: vec![user()], ..evidence(&claim) };
        assert_eq!(
            explain(&claim, &evidence).lines().join("\n"),
            "persistentvolumeclaim/data is Pending (requests 10Gi, storage class local)\n└─ waits until \
             pod/p is scheduled\n   └─ node n1: 3.2Gi free for volumes, claim data requests 10Gi"
        );
        let against = |i: usize| against(&evidence.nodes[i], &user(), &evidence);
        assert_eq!(against(0), ["3.2Gi free for volumes, claim data requests 10Gi"]);
        assert!(against(1).is_empty());
    }

    #[test]
    fn volume_node_affinity_rules_out_other_nodes() {
        let claim = claim(json!({"spec": {"volumeName": "v"}, "status": {"phase": "Bound"}}));
        let by_name = json!([{"key": "metadata.name", "operator": "In", "values": ["n2"]}]);
        let volume = json!({"metadata": {"name": "v"},
            "spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchFields": by_name}]}}}});
        let evidence = Evidence { volumes: Some(vec![volume]), ..evidence(&claim) };
        let against = |i: usize| against(&evidence.nodes[i], &user(), &evidence);
        assert_eq!(against(0), ["volume v of claim data is not accessible from this node"]);
        assert!(against(1).is_empty());
    }
}
