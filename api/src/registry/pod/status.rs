//! Defaults and validation of a pod's status.

use crate::registry::access::{carry_over, get, int, items, text};
use crate::registry::field::{ErrorList, Path};
use crate::registry::names;
use serde_json::{Value, json};

const STATUS: Path<'static> = Path::root("status");

/// Makes `podIP` the first of `podIPs`. If they differ, `podIP` wins, because old clients know only it.
pub(super) fn sync_pod_ips(status: &mut Value) {
    match (text(status, "podIP"), text(&status["podIPs"][0], "ip")) {
        (single, first) if single == first => {}
        ("", first) => status["podIP"] = first.into(),
        (single, _) => status["podIPs"] = json!([{"ip": single}]),
    }
}

/// Preserves the status fields that a client may not know about.
pub(super) fn keep_server_fields(new: &mut Value, old: &Value) {
    if get(old, "qosClass").is_some() {
        carry_over(new, old, "qosClass");
    }
    if get(new, "observedGeneration").is_none() {
        carry_over(new, old, "observedGeneration");
    }
}

/// Validates a change of the status. `new` and `old` are whole pods.
pub(super) fn check(errors: &mut ErrorList, new: &Value, old: &Value) {
    let status = &new["status"];
    let list = STATUS.field("conditions");
    for (index, condition) in items(status, "conditions") {
        let kind = text(condition, "type");
        errors.each(&list.index(index).field("Type"), kind, names::label_key(kind));
    }
    for key in ["podIPs", "hostIPs"] {
        for (index, address) in items(status, key) {
            let ip = text(address, "ip");
            errors.each(&STATUS.field(key).index(index), ip, names::ip(ip));
        }
        let families: Vec<bool> =
            items(status, key).map(|(_, a)| text(a, "ip").contains(':')).collect();
        if families.len() > 2 || matches!(families[..], [first, second] if first == second) {
            let detail = "may specify no more than one IP for each IP family";
            errors.invalid(&STATUS.field(key), status[key].clone(), detail);
        }
    }
    if let Some(first) = status["hostIPs"][0].get("ip").filter(|ip| **ip != status["hostIP"]) {
        let list = STATUS.field("hostIPs");
        errors.invalid(&list.index(0).field("ip"), first.clone(), "must be equal to `hostIP`");
    }
    restarts(errors, status, old);
}

/// A container that has terminated may run again only if a restart policy allows it, or if it is a kept one.
fn restarts(errors: &mut ErrorList, status: &Value, old: &Value) {
    let spec = &old["spec"];
    let containers = || items(spec, "containers").chain(items(spec, "initContainers"));
    let mut rules = containers().flat_map(|(_, c)| items(c, "restartPolicyRules"));
    let mut annotations = old["metadata"]["annotations"].as_object().into_iter().flatten();
    let is_kept = annotations.any(|(key, _)| key.starts_with(crate::extensions::kept::PREFIX));
    let is_kept = is_kept && !crate::object::is_finished(old);
    if is_kept || rules.any(|(_, rule)| rule["action"] == "RestartAllContainers") {
        return;
    }
    for (index, before) in items(&old["status"], "containerStatuses") {
        let Some(terminated) = get(&before["state"], "terminated") else { continue };
        let is_same = |(_, other): &(usize, &Value)| other["name"] == before["name"];
        let container = containers().find(is_same).map_or(&Value::Null, |(_, c)| c);
        let policy = get(container, "restartPolicy").unwrap_or(&spec["restartPolicy"]);
        let may_restart = policy == "Always"
            || policy == "OnFailure" && int(terminated, "exitCode").unwrap_or(0) != 0
            || get(container, "restartPolicyRules").is_some();
        let now = items(status, "containerStatuses").find(is_same);
        if !may_restart && now.is_some_and(|(_, now)| get(&now["state"], "terminated").is_none()) {
            let list = STATUS.field("containerStatuses");
            let detail = "may not be transitioned to non-terminated state";
            errors.forbidden(&list.index(index).field("state"), detail);
        }
    }
}
