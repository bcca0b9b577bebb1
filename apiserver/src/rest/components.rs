//! The ComponentStatus objects. The scheduler and the controller manager have the health of the Raft leader, where they
//! run. Each member's store is reported as `etcd-N`.

use crate::core::Core;
use crate::membership::members;
use serde_json::{Value, json};

/// The status of all components.
pub async fn list(api: &Core) -> Vec<Value> {
    components(&members::list(api).await)
}

fn components(members: &[Value]) -> Vec<Value> {
    let is_healthy = |m: &&Value| m["status"]["health"] == "Ok";
    let leader = members.iter().find(|m| m["status"]["role"] == "leader");
    let led = match leader {
        None => Err("the cluster has no leader".to_owned()),
        Some(leader) if is_healthy(&leader) => Ok("ok"),
        Some(leader) => Err(text(&leader["status"]["health"])),
    };
    let mut statuses = vec![component("controller-manager", led.clone())];
    statuses.extend(members.iter().enumerate().map(|(index, member)| {
        let state =
            if is_healthy(&member) { Ok("ok") } else { Err(text(&member["status"]["health"])) };
        component(&format!("etcd-{index}"), state)
    }));
    statuses.push(component("scheduler", led));
    statuses
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn component(name: &str, state: Result<&str, String>) -> Value {
    let condition = match state {
        Ok(message) => json!({"type": "Healthy", "status": "True", "message": message}),
        Err(why) => json!({"type": "Healthy", "status": "False", "message": why}),
    };
    json!({"apiVersion": "v1", "kind": "ComponentStatus", "metadata": {"name": name},
        "conditions": [condition]})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn component_health_follows_member_health() {
        let member = |role: &str, health: &str| json!({"status": {"role": role, "health": health}});
        let shown = |members: &[Value]| -> Vec<(String, String)> {
            let all = components(members);
            all.iter()
                .map(|p| (text(&p["metadata"]["name"]), text(&p["conditions"][0]["status"])))
                .collect()
        };
        let pair = |name: &str, status: &str| (name.to_owned(), status.to_owned());
        assert_eq!(
            shown(&[member("leader", "Ok"), member("voter", "Unreachable")]),
            [
                pair("controller-manager", "True"),
                pair("etcd-0", "True"),
                pair("etcd-1", "False"),
                pair("scheduler", "True")
            ]
        );
        assert_eq!(shown(&[member("voter", "NoLeader")])[0], pair("controller-manager", "False"));
    }
}
