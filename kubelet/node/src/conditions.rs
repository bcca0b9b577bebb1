//! Keeps the Node's conditions of [`rkube_wire::node_conditions`] equal to what this agent has found, also if another
//! writer changes them.

use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;

const PATCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a write, in which the watch delivers it.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
struct State {
    is_fault: bool,
    reason: &'static str,
    message: String,
}

/// The messages of a Node's true conditions, by type.
type Faults = BTreeMap<String, String>;

#[derive(Default)]
pub struct Conditions {
    /// By type. A condition that has not been examined yet stays as it is.
    found: watch::Sender<BTreeMap<&'static str, State>>,
    /// `None` until the Node is known.
    stored: watch::Sender<Option<Faults>>,
}

impl Conditions {
    /// Reports a fault. The message has the cause, a semicolon and the remedy.
    pub fn raise(&self, kind: &'static str, reason: &'static str, message: String) {
        let state = State { is_fault: true, reason, message: message.clone() };
        if self.set(kind, state) {
            tracing::error!(condition = kind, "{message}");
        }
    }

    pub fn clear(&self, kind: &'static str, reason: &'static str, message: &str) {
        self.set(kind, State { is_fault: false, reason, message: message.into() });
    }

    /// Returns whether the state has changed.
    fn set(&self, kind: &'static str, state: State) -> bool {
        self.found.send_if_modified(|found| found.insert(kind, state.clone()) != Some(state))
    }

    /// Records this node's Node as a watch shows it.
    pub fn observe(&self, node: &Node) {
        let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let raised = conditions.filter(|condition| condition.status == "True");
        let faults = raised.map(|condition| {
            (condition.type_.clone(), condition.message.clone().unwrap_or_default())
        });
        let faults = Some(Faults::from_iter(faults));
        self.stored.send_if_modified(|stored| std::mem::replace(stored, faults) != *stored);
    }

    pub async fn publish(&self, client: Client, node: &str) -> ! {
        let nodes = Api::<Node>::all(client);
        let mut found = self.found.subscribe();
        let mut stored = self.stored.subscribe();
        loop {
            let changes = changes(&found.borrow_and_update(), stored.borrow_and_update().as_ref());
            if changes.is_empty() {
                tokio::select! {
                    _ = found.changed() => continue,
                    _ = stored.changed() => continue,
                }
            }
            if let Err(error) = patch(&nodes, node, changes).await {
                tracing::warn!(%error, "failed to update the conditions of the node, will retry");
            }
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    }
}

async fn patch(nodes: &Api<Node>, node: &str, conditions: Vec<Value>) -> anyhow::Result<()> {
    let patch = Patch::Strategic(json!({"status": {"conditions": conditions}}));
    tokio::time::timeout(PATCH_TIMEOUT, nodes.patch_status(node, &PatchParams::default(), &patch))
        .await??;
    Ok(())
}

/// The conditions to write. A Node gets none for a fault that it has never had.
fn changes(found: &BTreeMap<&'static str, State>, stored: Option<&Faults>) -> Vec<Value> {
    let Some(stored) = stored else { return Vec::new() };
    let now = format!("{:.0}", jiff::Timestamp::now());
    let mut changes = Vec::new();
    for (kind, State { is_fault, reason, message }) in found {
        let stored_message = stored.get(*kind);
        if stored_message == is_fault.then_some(message) {
            continue;
        }
        let status = if *is_fault { "True" } else { "False" };
        let mut condition = json!({"type": kind, "status": status, "reason": reason, "message": message, "lastHeartbeatTime": now});
        if stored_message.is_some() != *is_fault {
            condition["lastTransitionTime"] = json!(now);
        }
        changes.push(condition);
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_differences_from_the_node_are_written() {
        let conditions = Conditions::default();
        conditions.clear("NeverHad", "Fine", "");
        conditions.clear("OfAnotherWriter", "Fine", "");
        conditions.raise("Known", "Fault", "same".into());
        conditions.raise("Reworded", "Fault", "new".into());
        conditions.raise("Unknown", "Fault", "new".into());
        let stored = ["OfAnotherWriter", "Known", "Reworded", "Unexamined"]
            .map(|kind| (kind.into(), "same".into()));
        let changes = changes(&conditions.found.borrow(), Some(&stored.into()));
        let summary = |one: &Value| {
            json!([one["type"], one["status"], one["lastTransitionTime"].is_string()])
        };
        assert_eq!(
            Value::from_iter(changes.iter().map(summary)),
            json!([
                ["OfAnotherWriter", "False", true],
                ["Reworded", "True", false],
                ["Unknown", "True", true]
            ])
        );
    }
}
