//! Describes Nodes.

use super::{Page, date};
use rkube_api::object::{is_finished, list, text};
use rkube_api::quantity::Quantity;
use rkube_cli::printers::text::sorted_pairs;
use serde_json::Value;

/// Describes a Node, its Lease and the pods that are bound to it.
pub fn node(
    page: &mut Page,
    node: &Value,
    lease: Result<&Value, String>,
    pods: &[Value],
    events: Option<&[Value]>,
) {
    let metadata = &node["metadata"];
    let spec = &node["spec"];
    let status = &node["status"];
    page.field(0, "Name", text(&metadata["name"]));
    page.field(0, "Roles", roles(metadata));
    page.labels("Labels", &metadata["labels"]);
    page.annotations("Annotations", &metadata["annotations"]);
    page.field(0, "CreationTimestamp", date(&metadata["creationTimestamp"]));
    let taints = list(&spec["taints"]).iter().map(taint_text).collect();
    page.lines("Taints", taints);
    page.field(0, "Unschedulable", (spec["unschedulable"] == true).to_string());
    match lease {
        Ok(lease) => self::lease(page, lease),
        Err(why) => page.field(0, "Lease", format!("Failed to get lease: {why}")),
    }
    conditions(page, &status["conditions"]);
    page.line(0, "Addresses:");
    for a in list(&status["addresses"]) {
        page.field(1, text(&a["type"]), text(&a["address"]));
    }
    for (title, field) in [("Capacity", "capacity"), ("Allocatable", "allocatable")] {
        let amounts = sorted_pairs(&status[field]);
        if !amounts.is_empty() {
            page.line(0, format!("{title}:"));
            amounts.iter().for_each(|(name, amount)| page.field(1, name, amount));
        }
    }
    system_info(page, &status["nodeInfo"]);
    if !text(&spec["podCIDR"]).is_empty() {
        page.field(0, "PodCIDR", text(&spec["podCIDR"]));
        let cidrs: Vec<&str> = list(&spec["podCIDRs"]).iter().map(text).collect();
        page.field(0, "PodCIDRs", cidrs.join(","));
    }
    if !text(&spec["providerID"]).is_empty() {
        page.field(0, "ProviderID", text(&spec["providerID"]));
    }
    self::pods(page, &status["allocatable"], pods);
    page.events(events);
}

/// Formats a taint as `key=value:Effect`.
fn taint_text(taint: &Value) -> String {
    let key = text(&taint["key"]);
    let value = text(&taint["value"]);
    let effect = text(&taint["effect"]);
    match (value, effect) {
        ("", "") => key.into(),
        ("", effect) => format!("{key}:{effect}"),
        (value, "") => format!("{key}={value}"),
        (value, effect) => format!("{key}={value}:{effect}"),
    }
}

fn roles(metadata: &Value) -> String {
    let mut roles: Vec<String> = sorted_pairs(&metadata["labels"])
        .into_iter()
        .filter_map(|(key, value)| match key.strip_prefix("node-role.kubernetes.io/") {
            Some(role) => Some(role.to_owned()),
            None => (key == "kubernetes.io/role").then_some(value),
        })
        .filter(|role| !role.is_empty())
        .collect();
    roles.dedup();
    if roles.is_empty() { "<none>".into() } else { roles.join(",") }
}

fn lease(page: &mut Page, lease: &Value) {
    let or_unset = |text: String| if text.is_empty() { "<unset>".to_owned() } else { text };
    let spec = &lease["spec"];
    page.line(0, "Lease:");
    page.field(1, "HolderIdentity", or_unset(text(&spec["holderIdentity"]).to_owned()));
    page.field(1, "AcquireTime", or_unset(date(&spec["acquireTime"])));
    page.field(1, "RenewTime", or_unset(date(&spec["renewTime"])));
}

fn conditions(page: &mut Page, conditions: &Value) {
    let conditions = list(conditions);
    if conditions.is_empty() {
        return;
    }
    page.line(0, "Conditions:");
    page.line(1, "Type\tStatus\tLastHeartbeatTime\tLastTransitionTime\tReason\tMessage");
    page.line(1, "----\t------\t-----------------\t------------------\t------\t-------");
    for c in conditions {
        let row = format!(
            "{} \t{} \t{} \t{} \t{} \t{}",
            text(&c["type"]),
            text(&c["status"]),
            date(&c["lastHeartbeatTime"]),
            date(&c["lastTransitionTime"]),
            text(&c["reason"]),
            text(&c["message"])
        );
        page.line(1, row);
    }
}

fn system_info(page: &mut Page, info: &Value) {
    page.line(0, "System Info:");
    let fields = [
        ("Machine ID", "machineID"),
        ("System UUID", "systemUUID"),
        ("Boot ID", "bootID"),
        ("Kernel Version", "kernelVersion"),
        ("OS Image", "osImage"),
        ("Operating System", "operatingSystem"),
        ("Architecture", "architecture"),
        ("Container Runtime Version", "containerRuntimeVersion"),
        ("Kubelet Version", "kubeletVersion"),
        ("Kube-Proxy Version", "kubeProxyVersion"),
    ];
    for (title, field) in fields {
        page.field(1, title, text(&info[field]));
    }
}

/// A pod's request or limit for one resource, as the scheduler and quotas count it.
fn effective_amount(pod: &Value, field: &str, resource: &str) -> Quantity {
    let total = rkube_api::quota::total(&pod["spec"], field);
    total.get(resource).copied().unwrap_or(Quantity::from_i64(0))
}

fn percent(amount: Quantity, total: &Value) -> i64 {
    let whole = Quantity::from_value(total).map(|q| q.as_milli()).unwrap_or(0);
    if whole == 0 { 0 } else { (i128::from(amount.as_milli()) * 100 / i128::from(whole)) as i64 }
}

fn pods(page: &mut Page, allocatable: &Value, pods: &[Value]) {
    let live: Vec<&Value> = pods.iter().filter(|p| !is_finished(p)).collect();
    page.line(0, format!("Non-terminated Pods:\t({} in total)", live.len()));
    page.line(
        1,
        "Namespace\tName\t\tCPU Requests\tCPU Limits\tMemory Requests\tMemory Limits\tAge",
    );
    page.line(
        1,
        "---------\t----\t\t------------\t----------\t---------------\t-------------\t---",
    );
    let shown = |amount: Quantity, resource: &str| {
        format!("{amount} ({}%)", percent(amount, &allocatable[resource]))
    };
    for p in &live {
        let row = format!(
            "{}\t{}\t\t{}\t{}\t{}\t{}\t{}",
            text(&p["metadata"]["namespace"]),
            text(&p["metadata"]["name"]),
            shown(effective_amount(p, "requests", "cpu"), "cpu"),
            shown(effective_amount(p, "limits", "cpu"), "cpu"),
            shown(effective_amount(p, "requests", "memory"), "memory"),
            shown(effective_amount(p, "limits", "memory"), "memory"),
            page.age(&p["metadata"]["creationTimestamp"])
        );
        page.line(1, row);
    }
    page.line(0, "Allocated resources:");
    page.line(1, "(Total limits may be over 100 percent, i.e., overcommitted.)");
    page.line(1, "Resource\tRequests\tLimits");
    page.line(1, "--------\t--------\t------");
    for resource in ["cpu", "memory", "ephemeral-storage"] {
        let total = |field: &str| {
            live.iter()
                .map(|p| effective_amount(p, field, resource))
                .fold(Quantity::from_i64(0), |a, b| a + b)
        };
        let requests = shown(total("requests"), resource);
        let limits = shown(total("limits"), resource);
        page.line(1, format!("{resource}\t{requests}\t{limits}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sidecars_and_overhead_count_towards_a_request() {
        let resources = serde_json::json!({"requests": {"cpu": "100m"}});
        let pod = serde_json::json!({"spec": {"containers": [{"resources": resources}], "overhead": {"cpu": "5m"},
            "initContainers": [{"resources": resources, "restartPolicy": "Always"}]}});
        assert_eq!(effective_amount(&pod, "requests", "cpu").to_string(), "205m");
    }
}
