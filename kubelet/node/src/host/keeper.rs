//! The periodic pass over the [`REQUIREMENTS`]: repairs what it can, and reports the rest.

use super::{Host, REQUIREMENTS, Requirement, Schedule};
use crate::conditions::Conditions;
use crate::pod_network::Pods;
use rkube_net::route_notices::ChangeNotices;
use rkube_runtime::event::node_reference;
use rkube_runtime::{EventType, Recorder};
use rkube_wire::node_conditions::{CLOCK_SKEW, DISK_FAILED, HOST_MISCONFIGURED};
use std::time::Duration;

const PASS_INTERVAL: Duration = Duration::from_secs(10);
/// The interval while a requirement is not met.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A failure is reported once it has lasted this many passes. A repair takes a moment, and so does a package's update.
const MIN_REPORTED_FAILURES: u32 = 4;

/// What the passes have found out about one requirement.
#[derive(Clone, Default)]
struct Status {
    was_ever_met: bool,
    /// The number of consecutive passes in which it was not met.
    failures: u32,
    /// The cause and the remedy of the last failure.
    message: String,
    /// Whether this node executed a repair after the last failure, without an error.
    was_repaired: bool,
}

pub struct Keeper<'a> {
    host: Host,
    pods: &'a Pods,
    conditions: &'a Conditions,
    recorder: Recorder,
    /// In the order of the requirements.
    statuses: Vec<Status>,
    notices: Option<ChangeNotices>,
}

impl<'a> Keeper<'a> {
    /// Runs the first pass, which decides whether the node can become ready.
    pub async fn start(
        host: Host,
        pods: &'a Pods,
        conditions: &'a Conditions,
        recorder: Recorder,
    ) -> Self {
        let notices = ChangeNotices::open().inspect_err(|error| {
            tracing::warn!(%error, "failed to subscribe to changes of the host's network");
        });
        let statuses = vec![Status::default(); REQUIREMENTS.len()];
        let mut keeper =
            Keeper { host, pods, conditions, recorder, statuses, notices: notices.ok() };
        keeper.pass().await;
        keeper
    }

    pub async fn run(&mut self) -> ! {
        loop {
            let has_failure = self.statuses.iter().any(|status| status.failures > 0);
            tokio::time::sleep(if has_failure { RETRY_INTERVAL } else { PASS_INTERVAL }).await;
            self.pass().await;
        }
    }

    async fn pass(&mut self) {
        let has_network_changed = self.notices.as_mut().is_none_or(ChangeNotices::take_change);
        for (index, requirement) in REQUIREMENTS.iter().enumerate() {
            let status = &self.statuses[index];
            let is_due = match requirement.schedule {
                Schedule::Start => !status.was_ever_met,
                Schedule::Always => true,
                Schedule::NetworkChange => has_network_changed || status.failures > 0,
            };
            if is_due {
                self.statuses[index] = self.examine(requirement, status).await;
            }
        }
        self.report();
    }

    async fn examine(&self, requirement: &Requirement, before: &Status) -> Status {
        let Err(error) = (requirement.check)(&self.host).await else {
            if before.was_repaired {
                let message = format!("Repaired: {}", cause_of(&before.message));
                let node = node_reference(&self.host.config.node_name);
                self.recorder.event_about(node, EventType::Warning, "HostRepaired", &message);
            }
            return Status { was_ever_met: true, ..Status::default() };
        };
        let mut message = format!("{error:#}");
        if before.failures == 0 {
            tracing::warn!(
                subject = requirement.subject,
                message,
                "the host does not meet a requirement of the node"
            );
        }
        let repair = match requirement.repair {
            Some(repair) => Some(repair(&self.host).await),
            None => None,
        };
        if let Some(Err(error)) = &repair {
            let failure = format!("{error:#}").replace("; ", ", ");
            message = format!(
                "{}, and the repair failed: {failure}; correct that error",
                cause_of(&message)
            );
        }
        Status {
            was_ever_met: before.was_ever_met,
            failures: before.failures.saturating_add(1),
            message,
            was_repaired: matches!(repair, Some(Ok(()))),
        }
    }

    fn report(&self) {
        let all = || REQUIREMENTS.iter().zip(&self.statuses);
        let is_blocking = |requirement: &Requirement, status: &Status| {
            requirement.blocks_start && !status.was_ever_met
        };
        let blocking = all().find(|(requirement, status)| is_blocking(requirement, status));
        *self.pods.host_error.lock() = blocking.map(|(_, status)| status.message.clone());
        for condition in [HOST_MISCONFIGURED, DISK_FAILED, CLOCK_SKEW] {
            let own = all().filter(|(requirement, _)| requirement.condition == condition);
            let failing = own.filter(|(requirement, status)| {
                status.failures > 0 && !is_blocking(requirement, status)
            });
            let failing = Vec::from_iter(failing.map(|(_, status)| status));
            let lasting = failing.iter().filter(|status| status.failures >= MIN_REPORTED_FAILURES);
            let messages = Vec::from_iter(lasting.map(|status| status.message.as_str()));
            if !messages.is_empty() {
                self.conditions.raise(condition, "RequirementUnmet", combine(&messages));
            } else if failing.is_empty() {
                self.conditions.clear(
                    condition,
                    "RequirementsMet",
                    "the host meets the node's requirements",
                );
            }
        }
    }
}

fn cause_of(message: &str) -> &str {
    message.split_once("; ").map_or(message, |(cause, _)| cause)
}

/// One message with all causes, and then all remedies.
fn combine(messages: &[&str]) -> String {
    let causes = Vec::from_iter(messages.iter().map(|message| cause_of(message)));
    let remedies =
        Vec::from_iter(messages.iter().filter_map(|message| Some(message.split_once("; ")?.1)));
    format!("{}; {}", causes.join(", and "), remedies.join(", and "))
}

#[cfg(test)]
mod tests {
    #[test]
    fn causes_precede_remedies() {
        let combined = super::combine(&["a is missing; install a", "b is full; empty b"]);
        assert_eq!(combined, "a is missing, and b is full; install a, and empty b");
    }
}
