//! Formats the progress line that is shown during a long wait.

use rkube_api::object::{list, number, text};
use serde_json::Value;

/// Describes why an object is not deleted yet.
pub fn until_gone(named: &str, object: &Value) -> String {
    let metadata = &object["metadata"];
    if metadata["deletionTimestamp"].is_null() {
        return format!("waiting for {named} to be deleted");
    }
    let finalizers: Vec<&str> = list(&metadata["finalizers"]).iter().map(text).collect();
    if !finalizers.is_empty() {
        return format!("waiting for {named}: finalizers {}", finalizers.join(", "));
    }
    match metadata["deletionGracePeriodSeconds"].as_i64() {
        Some(grace) => format!(
            "waiting for {named} to terminate (grace period {grace}s, until {})",
            text(&metadata["deletionTimestamp"])
        ),
        None => format!("waiting for {named} to terminate"),
    }
}

/// Describes why an object is not ready yet, based on its status.
pub fn until_ready(named: &str, object: &Value) -> String {
    let status = &object["status"];
    let waiting = list(&status["initContainerStatuses"])
        .iter()
        .chain(list(&status["containerStatuses"]))
        .find(|c| !text(&c["state"]["waiting"]["reason"]).is_empty());
    if let Some(c) = waiting {
        return format!(
            "waiting for {named}: container {}: {}",
            text(&c["name"]),
            text(&c["state"]["waiting"]["reason"])
        );
    }
    let bad = list(&status["conditions"])
        .iter()
        .find(|c| c["status"] != "True" && !text(&c["message"]).is_empty());
    if let Some(c) = bad {
        return format!(
            "waiting for {named}: {}={}: {}",
            text(&c["type"]),
            text(&c["status"]),
            text(&c["message"])
        );
    }
    match (object["spec"]["replicas"].as_i64(), text(&status["phase"])) {
        (Some(wanted), _) => format!(
            "waiting for {named}: {} of {wanted} replicas ready",
            number(&status["readyReplicas"])
        ),
        (None, "") => format!("waiting for {named}"),
        (None, phase) => format!("waiting for {named}: {phase}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn progress_lines_name_the_blocker() {
        let terminating = json!({"metadata": {"deletionTimestamp": "T", "finalizers": ["a/b"]}});
        assert_eq!(until_gone("pod/x", &terminating), "waiting for pod/x: finalizers a/b");
        let pulling = json!({"status": {"phase": "Pending", "containerStatuses": [{"name": "c", "state": {"waiting": {"reason": "ErrImagePull"}}}]}});
        assert_eq!(until_ready("pod/x", &pulling), "waiting for pod/x: container c: ErrImagePull");
        let few = json!({"spec": {"replicas": 3}, "status": {"readyReplicas": 1}});
        assert_eq!(until_ready("deploy/x", &few), "waiting for deploy/x: 1 of 3 replicas ready");
    }
}
