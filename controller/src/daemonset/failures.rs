//! Per-node backoff before a failed daemon pod is replaced: a kubelet that rejected one pod would reject the next just
//! as fast.

use crate::common::after;
use jiff::{SignedDuration, Timestamp};
use rkube_runtime::backoff::Exponential;
use std::{collections::HashMap, time::Duration};

const BACKOFF: Exponential =
    Exponential { base: Duration::from_secs(1), max: Duration::from_secs(15 * 60) };
/// A node's backoff is reset after this long without a failure.
const BACKOFF_RESET_DELAY: SignedDuration = SignedDuration::from_secs(2 * 15 * 60);

/// A DaemonSet's uid and generation; a change resets its backoff.
pub(super) type SetGeneration = (String, i64);

/// Pod failures per DaemonSet and node.
#[derive(Debug, Default)]
pub(super) struct Failures {
    known: HashMap<SetGeneration, HashMap<String, Failure>>,
}

#[derive(Clone, Copy, Debug)]
struct Failure {
    count: u32,
    last: Timestamp,
}

impl Failures {
    /// The time at which each node's failed-pod backoff expires.
    pub fn waits(&self, set: &SetGeneration) -> HashMap<String, Timestamp> {
        let until = |failure: &Failure| {
            let delay = SignedDuration::try_from(BACKOFF.delay(failure.count));
            after(failure.last, delay.unwrap_or(BACKOFF_RESET_DELAY))
        };
        let nodes = self.known.get(set).into_iter().flatten();
        nodes.map(|(node, failure)| (node.clone(), until(failure))).collect()
    }

    /// Counts a failure, and drops expired entries.
    pub fn count(&mut self, set: SetGeneration, node: &str, now: Timestamp) {
        self.known.retain(|_, nodes| {
            nodes.retain(|_, failure| after(failure.last, BACKOFF_RESET_DELAY) > now);
            !nodes.is_empty()
        });
        let nodes = self.known.entry(set).or_default();
        let failure = nodes.entry(node.into()).or_insert(Failure { count: 0, last: now });
        *failure = Failure { count: failure.count.saturating_add(1), last: now };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    #[test]
    fn backoff_doubles_and_resets_on_new_generation_or_expiry() {
        let mut failures = Failures::default();
        let set = ("u".to_owned(), 1);
        failures.count(set.clone(), "n1", at(100));
        assert_eq!(failures.waits(&set), HashMap::from([("n1".into(), at(101))]));
        failures.count(set.clone(), "n1", at(101));
        failures.count(set.clone(), "n2", at(101));
        let waits = HashMap::from([("n1".into(), at(103)), ("n2".into(), at(102))]);
        assert_eq!(failures.waits(&set), waits);
        assert_eq!(failures.waits(&("u".into(), 2)), HashMap::new());
        failures.count(set.clone(), "n1", at(101 + 1800));
        assert_eq!(failures.waits(&set), HashMap::from([("n1".into(), at(101 + 1801))]));
    }
}
