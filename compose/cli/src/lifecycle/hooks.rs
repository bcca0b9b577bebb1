//! Reports the `pre_stop` hooks that fail or get no time. The nodes run them, and record a failure only in an event.

use super::Lifecycle;
use crate::readable::unless_denied;
use crate::state::OwnedWorkload;
use rkube_api::kinds;
use rkube_api::object::{list, text, uid};
use rkube_api::terminal::printable;
use rkube_cli::error::Result;
use serde_json::Value;

impl Lifecycle<'_> {
    /// Executes `stop`, which ends containers of the workload, and warns of the hooks that have not done their work.
    pub(super) async fn checking_hooks(
        &self,
        workload: &OwnedWorkload,
        stop: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let mut containers = list(&workload.pod_spec()["containers"]).iter();
        let has_hook = containers.any(|container| container["lifecycle"]["preStop"].is_object());
        if !has_hook || self.session.simulation.is_some() {
            return stop.await;
        }
        let io = &self.session.ctx.io;
        let service = &workload.owner().name;
        if self.grace_seconds == Some(0) {
            io.warn(&format!(
                "the pre_stop hook of service {service:?} is skipped, because the timeout is 0"
            ));
            return stop.await;
        }
        let pods = self.pods(workload)?;
        let earlier = self.failed_hooks(&pods).await?;
        stop.await?;
        for event in self.failed_hooks(&pods).await?.iter().filter(|event| !earlier.contains(event))
        {
            let message = text(&event["message"]);
            let cause = message.split_once(": ").map_or(message, |(_, cause)| cause);
            io.warn(&printable(&format!(
                "the pre_stop hook of service {service:?} failed: {cause}"
            )));
        }
        Ok(())
    }

    async fn failed_hooks(&self, pods: &[Value]) -> Result<Vec<Value>> {
        let collection = kinds::EVENT.collection(&self.session.namespace);
        let path = format!("{collection}?fieldSelector=reason%3DFailedPreStopHook");
        let listed = unless_denied(self.session.http.get(&path).await)?.unwrap_or_default();
        let mut events = kinds::EVENT.items(listed);
        events.retain(|event| pods.iter().any(|pod| event["involvedObject"]["uid"] == uid(pod)));
        Ok(events)
    }
}
