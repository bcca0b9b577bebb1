//! Waits for the pods that follow those which an operation on a volume replaces, so that the next command finds them.

use rkube_api::extensions::kept::Rest;
use rkube_api::kinds::POD;
use rkube_api::object::{claims_of, is_finished, is_terminating, text, uid};
use rkube_cli::context::Context;
use rkube_cli::error::Result;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The pods that a claim must have after an operation.
pub struct Successors {
    namespace: String,
    claim: String,
    count: usize,
    /// The UIDs of the pods that had ended before the operation, or were about to.
    ended: BTreeSet<String>,
}

impl Successors {
    /// Reads a claim's pods before the operation. No successor is expected if the user may not list them.
    pub async fn expect(ctx: &Context, namespace: &str, claim: &str) -> Result<Self> {
        let pods = match pods_of(ctx, namespace, claim).await {
            Err(error) if error.is_forbidden() => Vec::new(),
            pods => pods?,
        };
        Ok(Successors::of(namespace, claim, &pods))
    }

    fn of(namespace: &str, claim: &str, pods: &[Value]) -> Self {
        let (ended, active): (Vec<_>, Vec<_>) =
            pods.iter().partition(|pod| is_finished(pod) || is_terminating(pod));
        let started = active.iter().filter(|pod| has_started(pod)).count();
        // If no pod has started, one may be waiting for the data. Further ones may be waiting for that pod.
        let count = if started == 0 { active.len().min(1) } else { started };
        Successors {
            namespace: namespace.into(),
            claim: claim.into(),
            count,
            ended: ended.into_iter().map(|pod| uid(pod).to_owned()).collect(),
        }
    }

    fn are_among(&self, pods: &[Value]) -> bool {
        let is_successor = |pod: &&Value| !is_terminating(pod) && !self.ended.contains(uid(pod));
        pods.iter().filter(is_successor).filter(|pod| has_started(pod)).count() >= self.count
    }

    /// Warns instead of failing, because a user who repeated the operation would replace the previous data.
    pub async fn wait(&self, ctx: &Context) {
        let Successors { namespace, claim, .. } = self;
        if self.count == 0 {
            return;
        }
        let result = timeout(START_TIMEOUT, self.poll(ctx)).await;
        ctx.io.done_waiting();
        let problem = match result {
            Ok(Ok(())) => return,
            Ok(Err(error)) => format!("may not have started: {}", error.unprefixed()),
            Err(_) => format!("have not started after {} seconds", START_TIMEOUT.as_secs()),
        };
        ctx.io.warn(&format!(
            "the pods of claim {claim} {problem}; see `rkubectl why -n {namespace}`"
        ));
    }

    async fn poll(&self, ctx: &Context) -> Result<()> {
        while !self.are_among(&pods_of(ctx, &self.namespace, &self.claim).await?) {
            ctx.io.waiting(&format!("waiting for the pods of claim {} to start", self.claim));
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// A pod whose containers are meant to stay stopped counts too.
fn has_started(pod: &Value) -> bool {
    matches!(text(&pod["status"]["phase"]), "Running" | "Succeeded") || Rest::of_pod(pod).is_some()
}

async fn pods_of(ctx: &Context, namespace: &str, claim: &str) -> Result<Vec<Value>> {
    let mut pods = POD.items(ctx.http().await?.get(&POD.collection(namespace)).await?);
    pods.retain(|pod| claims_of(pod).iter().any(|used| used == claim));
    Ok(pods)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Each word is a UID and a state, such as `a:Running`.
    fn pods(text: &str) -> Vec<Value> {
        let pod = |word: &str| {
            let (uid, state) = word.split_once(':').unwrap();
            let mut pod = json!({"metadata": {"uid": uid}, "status": {"phase": state}});
            if state == "Stopped" {
                let condition =
                    json!({"type": rkube_api::extensions::kept::key("db"), "reason": state});
                pod["status"] = json!({"phase": "Pending", "conditions": [condition]});
            }
            pod
        };
        text.split_whitespace().map(pod).collect()
    }

    #[test]
    fn as_many_pods_must_start_as_had_started() {
        for (before, after, is_done) in [
            ("", "", true),
            ("a:Running", "", false),
            ("a:Running", "a:Failed b:Pending", false),
            ("a:Running", "b:Running", true),
            ("a:Running", "b:Succeeded", true),
            ("a:Running b:Running", "c:Running", false),
            ("a:Running b:Pending", "c:Running b:Pending", true),
            ("a:Pending b:Pending", "a:Pending b:Pending", false),
            ("a:Pending b:Pending", "a:Running b:Pending", true),
            ("a:Succeeded b:Running", "a:Succeeded", false),
            ("a:Stopped", "b:Stopped", true),
        ] {
            let successors = Successors::of("shop", "data", &pods(before));
            assert_eq!(successors.are_among(&pods(after)), is_done, "{before}, then {after}");
        }
    }
}
