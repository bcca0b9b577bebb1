//! The conditions of nodes, and pods whose node is lost.

use crate::cluster::{Cluster, Read};
use crate::object::{condition_text, event_text, joined, last_seen, time};
use crate::remedy::Workload;
use crate::{Diagnosis, Finding, Remedy, Severity};
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::Node;
use rkube_api::extensions::pod_network::{AUTO, AUTO_VXLAN, lacks_encryption};
use rkube_api::extensions::reachability::{POD_NETWORK, UNREACHABLE_NODES};
use rkube_api::kinds;
use rkube_api::object::{condition, is_finished, is_node_ready, list, name, text};
use rkube_wire::node_conditions;
use serde::Deserialize;
use serde_json::{Value, json};

/// How long a cancellation of builds is reported.
const CANCELLED_BUILDS_PERIOD: SignedDuration = SignedDuration::from_mins(10);

pub fn diagnose<'a>(cluster: &Cluster<'a>, node: &'a Value) -> Diagnosis {
    let mut findings = condition_faults(node);
    findings.extend(cancelled_builds(cluster, node));
    findings.extend(unencrypted_traffic(cluster, node));
    if cluster.is_survey() {
        // Starting from the reports, a healthy cluster needs no search among all nodes for each one.
        let reported =
            reported_by(node).filter_map(|other| cluster.get(kinds::NODE, "", other).found());
        findings.extend(reported.filter_map(|other| missed_probes(cluster, other)));
    } else {
        findings.extend(missed_probes(cluster, node));
    }
    let summary = match (is_node_ready(node), findings.is_empty()) {
        (true, true) => "ready",
        (true, false) => "degraded",
        (false, _) => "not ready",
    };
    if !is_node_ready(node) && !cluster.is_survey() {
        let pods = cluster.list_where(kinds::POD, "", &format!("spec.nodeName={}", name(node)));
        let pods = pods.unwrap_or_default().iter().filter(|pod| !is_finished(pod));
        findings = Vec::from_iter(
            findings.into_iter().map(|first| pods.clone().fold(first, |f, pod| f.affects(pod, ""))),
        );
    }
    if node["spec"]["unschedulable"] == true {
        let remedy = Remedy::new("allow new pods").run("", "uncordon {}", &[name(node)]);
        findings.push(
            Finding::info("NodeCordoned", node, "it is cordoned, so it accepts no new pods")
                .remedy(remedy),
        );
    }
    Diagnosis { findings, ..Diagnosis::new(summary) }
}

/// Reports a node with a public address whose pods exchange clear text with those of another node.
fn unencrypted_traffic(cluster: &Cluster<'_>, node: &Value) -> Option<Finding> {
    let is_automatic = |node: &Value| {
        [AUTO, AUTO_VXLAN].contains(&text(&node["metadata"]["annotations"][POD_NETWORK]))
    };
    if !is_automatic(node) || !lacks_encryption(&Node::deserialize(node).ok()?) {
        return None;
    }
    let all = cluster.quietly(|| cluster.list(kinds::NODE, ""))?;
    let other = all.iter().find(|other| name(other) != name(node) && is_automatic(other))?;
    let cause = format!(
        "it has a public address, and the traffic between its pods and those of {} is not encrypted",
        name(other)
    );
    let remedy = Remedy::new("open UDP port 51842 between the nodes, and switch to WireGuard");
    Some(Finding::warning("PodTrafficUnencrypted", node, cause).remedy(remedy.run(
        "",
        "cluster encrypt",
        &[],
    )))
}

/// The nodes whose firewalls block a port of the Ingress proxy.
pub fn firewalled_proxies(cluster: &Cluster<'_>) -> Vec<Finding> {
    let nodes = cluster.quietly(|| cluster.list(kinds::NODE, "")).unwrap_or_default().iter();
    nodes
        .filter_map(|node| fault(node, condition(node, node_conditions::PROXY_FIREWALLED)))
        .collect()
}

/// Reports that a node has recently cancelled its builds.
fn cancelled_builds(cluster: &Cluster<'_>, node: &Value) -> Option<Finding> {
    let events = cluster.quietly(|| cluster.events_with_reason("default", "BuildsCancelled"));
    let of_node = events.into_iter().filter(|event| event["involvedObject"]["name"] == name(node));
    let event = of_node.max_by_key(|event| last_seen(event))?;
    if cluster.now().duration_since(last_seen(event)?) > CANCELLED_BUILDS_PERIOD {
        return None;
    }
    let cause = "it ran short of a resource during a build, and cancelled the build before evicting any pod";
    let remedy = "repeat the build when the node is less busy, build one image at a time, or choose another node with --node";
    let finding = Finding::warning("BuildsCancelled", node, cause).evidence(event_text(event));
    Some(finding.since(last_seen(event)).remedy(Remedy::new(remedy)))
}

/// The nodes that do not respond to a node's probes.
fn reported_by(node: &Value) -> impl Iterator<Item = &str> {
    let names = text(&node["metadata"]["annotations"][UNREACHABLE_NODES]);
    names.split_terminator(',')
}

/// Reports a ready node that does not respond to the probes of other ready nodes.
fn missed_probes(cluster: &Cluster<'_>, node: &Value) -> Option<Finding> {
    if !is_node_ready(node) {
        return None;
    }
    let reports =
        |reporter: &Value, suspect: &Value| reported_by(reporter).any(|one| one == name(suspect));
    let is_witness = |other: &&Value| reports(other, node) && is_node_ready(other);
    let all = cluster.quietly(|| cluster.list(kinds::NODE, ""))?;
    let witnesses = Vec::from_iter(all.iter().filter(is_witness));
    // An isolated node reports all others, which are not at fault.
    let is_isolated =
        |witness: &Value| all.iter().filter(|other| reports(other, witness)).count() > 1;
    match witnesses[..] {
        [] => return None,
        [only] if is_isolated(only) => return None,
        _ => {}
    }
    let witnesses = joined(witnesses.into_iter().map(name));
    let cause =
        format!("it does not respond to the probes of {witnesses}, which therefore avoid its pods");
    let remedy = Remedy::new(
        "check that the machine runs, that its network passes packets with pod IPs, and that it responds to ICMP echo \
         requests (the sysctl net.ipv4.icmp_echo_ignore_all must be 0)",
    );
    Some(Finding::error("NodeProbesFailing", node, cause).remedy(remedy))
}

/// The faults that a node's conditions report.
pub fn condition_faults(node: &Value) -> Vec<Finding> {
    let ready = condition(node, "Ready");
    // The other conditions of a node that does not report are unknown too.
    if ready["status"] != "True" && ready["status"] != "False" {
        let remove = Remedy::new(
            "if the machine is permanently gone, delete the node so that its pods are replaced. The data of its local volumes is not replaced",
        );
        let finding = Finding::error("NodeUnreachable", node, "its agent has stopped reporting")
            .all_evidence(
                ready["lastHeartbeatTime"]
                    .as_str()
                    .map(|time| format!("its last status is from {time}")),
            )
            .all_evidence(
                text(&ready["message"]).split_once(" Also, ").map(|(_, probes)| probes.trim_end_matches('.').to_owned()),
            )
            .since(time(&ready["lastTransitionTime"]))
            .remedy(Remedy::new(
                "check that the machine and its agent run, and that they can reach the servers. If a server has a new address, restart the agent with it in --server",
            ))
            .remedy(remove.run("", "delete node {}", &[name(node)]));
        return vec![finding];
    }
    list(&node["status"]["conditions"])
        .iter()
        .filter_map(|condition| fault(node, condition))
        .collect()
}

fn fault(node: &Value, condition: &Value) -> Option<Finding> {
    let kind = text(&condition["type"]);
    let message = text(&condition["message"]);
    let is_positive = ["Ready", "Healthy", "Voter"].iter().any(|suffix| kind.ends_with(suffix));
    if condition["status"] != if is_positive { "False" } else { "True" } {
        return None;
    }
    // rkube's messages end with the remedy.
    let (state, advice) =
        message.split_once("; ").unwrap_or((message, "correct on the node what the message names"));
    let pressure = |resource: &str, action: &str| {
        let cause = if message.contains("so the condition ends") {
            format!("it was low on {resource}, and accepts few new pods until its condition ends")
        } else if kind == "DiskPressure" {
            format!("it is low on {resource}, so it accepts few new pods")
        } else {
            format!("it is low on {resource}, so it evicts pods and accepts few new ones")
        };
        Finding::error("NodePressure", node, cause)
            .evidence(condition_text(condition))
            .remedy(Remedy::new(action))
    };
    let finding = match kind {
        "Ready" => Finding::error("NodeNotReady", node, format!("it is not ready: {state}"))
            .remedy(Remedy::new(advice)),
        "MemoryPressure" => {
            pressure("memory", "set memory requests that match what its pods use, or add memory")
        }
        "DiskPressure" => {
            let warning = rkube_api::object::condition(node, node_conditions::DISK_ALMOST_FULL);
            let consumers = text(&warning["message"]).split_once("; ").map(|(state, _)| state);
            let action =
                "delete files; `compose run` and `docker run --rm` can still mount its volumes";
            pressure("disk space", action).all_evidence(consumers.map(str::to_owned)).remedy(
                Remedy::new("see what occupies the disk").run(
                    "",
                    "docker system df --verbose",
                    &[],
                ),
            )
        }
        node_conditions::DISK_ALMOST_FULL => {
            Finding::warning("DiskAlmostFull", node, state).remedy(Remedy::new(advice))
        }
        node_conditions::PROXY_FIREWALLED => {
            Finding::warning("ProxyFirewalled", node, state).remedy(Remedy::new(advice))
        }
        "PIDPressure" => pressure("process IDs", "stop the pod that creates too many processes"),
        _ => Finding::error("NodeCondition", node, format!("it reports {kind}: {state}"))
            .warning_if(!node_conditions::ERRORS.contains(&kind))
            .remedy(Remedy::new(advice)),
    };
    let finding = quoting_output(finding, kind, message);
    Some(finding.part(kind).since(time(&condition["lastTransitionTime"])))
}

/// Marks the output of other programs in the message of a condition.
fn quoting_output(finding: Finding, kind: &str, message: &str) -> Finding {
    match kind {
        // The agent writes these messages without the output of any program.
        node_conditions::CLOCK_SKEW
        | node_conditions::DISK_ALMOST_FULL
        | node_conditions::DISK_FAILED
        | node_conditions::DUPLICATE_AGENT
        | node_conditions::NODE_IP_MISSING
        | node_conditions::NOT_SERVING
        | node_conditions::POD_NETWORK_BLOCKED
        | node_conditions::PROXY_FIREWALLED => finding,
        "Ready" | "PodStartStalled" | node_conditions::HOST_MISCONFIGURED => {
            finding.quoting_causes_in(message)
        }
        // Another program may have written the whole message, such as a line of the kernel's log.
        _ => message.splitn(2, "; ").fold(finding, Finding::quoting),
    }
}

/// Reports the node of a pod that is not ready, if the node is the cause.
pub fn of_pod<'a>(cluster: &Cluster<'a>, pod: &'a Value) -> Vec<Finding> {
    let wanted = text(&pod["spec"]["nodeName"]);
    if wanted.is_empty() || is_finished(pod) || rkube_api::object::is_ready(pod) {
        return Vec::new();
    }
    match cluster.get(kinds::NODE, "", wanted) {
        Read::Found(node) if !is_node_ready(node) => Vec::from_iter(
            condition_faults(node)
                .into_iter()
                .filter(|finding| finding.severity == Severity::Error),
        ),
        // A node reports its own faults before its pods stall.
        Read::Found(node)
            if pod["status"]["phase"] == "Pending"
                && list(&pod["status"]["containerStatuses"]).is_empty() =>
        {
            Vec::from_iter(
                condition_faults(node)
                    .into_iter()
                    .filter(|finding| finding.part == "PodStartStalled"),
            )
        }
        Read::Absent => vec![missing(cluster, pod, wanted)],
        _ => Vec::new(),
    }
}

fn missing<'a>(cluster: &Cluster<'a>, pod: &'a Value, wanted: &str) -> Finding {
    let workload = Workload::of(cluster, pod);
    if workload.pod_spec()["nodeName"] != wanted {
        let remedy = Remedy::new("wait a minute until the pod is replaced, or delete it now");
        let remedy = remedy.run(workload.namespace(), "delete pod {} --force", &[name(pod)]);
        return Finding::error(
            "NodeNotFound",
            &workload,
            format!("the node {wanted} of a pod does not exist any more"),
        )
        .remedy(remedy);
    }
    let change = cluster.nearest(kinds::NODE, "", wanted).map(|near| {
        workload
            .patch_spec(format!("use the nearest existing node, {near}"), json!({"nodeName": near}))
    });
    Finding::error(
        "NodeNotFound",
        &workload,
        format!("its nodeName is {wanted}, but that node does not exist"),
    )
    .remedy(change)
    .remedy(workload.patch_spec("let the scheduler choose a node", json!({"nodeName": null})))
}
