//! Decides from the proxy's counters which sites keep failing. Pure.

use k8s_openapi::api::core::v1::ObjectReference;
use rkube_ingress::Counts;
use rkube_wire::diagnostics::WARNING_INTERVAL;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How often the counters are read.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(20);
/// A site keeps failing after this many intervals in a row, each with enough failures. An update causes fewer.
const MIN_INTERVALS: u32 = 3;
const MIN_FAILURES: u64 = 2;
const MIN_FAILED_PERCENT: u64 = 5;

/// What an event must report about a site.
#[derive(Debug, PartialEq, Eq)]
pub enum Change {
    Failing,
    Recovered,
}

#[derive(Default)]
struct Site {
    responses: u64,
    failures: u64,
    failing_intervals: u32,
    reported: Option<Instant>,
}

/// By the UID of the Ingress or the route.
#[derive(Default)]
pub struct Failures(BTreeMap<String, Site>);

impl Failures {
    /// Takes the counts of all sites, each with its object.
    pub fn observe<'a>(
        &mut self,
        sites: impl Iterator<Item = (ObjectReference, &'a Counts)>,
        now: Instant,
    ) -> Vec<(ObjectReference, Change)> {
        let mut previous = std::mem::take(&mut self.0);
        let mut changes = Vec::new();
        for (object, counts) in sites {
            let uid = object.uid.clone().unwrap_or_default();
            let mut site = previous.remove(&uid).unwrap_or_default();
            changes.extend(site.observe(counts, now).map(|change| (object, change)));
            self.0.insert(uid, site);
        }
        changes
    }
}

impl Site {
    fn observe(&mut self, counts: &Counts, now: Instant) -> Option<Change> {
        // The counters of a restarted proxy are lower.
        let responses = counts.total().saturating_sub(self.responses);
        let failures = counts.failures.saturating_sub(self.failures);
        self.responses = counts.total();
        self.failures = counts.failures;
        if failures < MIN_FAILURES || failures < responses / (100 / MIN_FAILED_PERCENT) {
            self.failing_intervals = 0;
            let has_recovered = responses > failures && self.reported.take().is_some();
            return has_recovered.then_some(Change::Recovered);
        }
        self.failing_intervals = self.failing_intervals.saturating_add(1);
        let is_reported = self.reported.is_some_and(|time| now - time < WARNING_INTERVAL);
        if self.failing_intervals < MIN_INTERVALS || is_reported {
            return None;
        }
        self.reported = Some(now);
        Some(Change::Failing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The events after intervals with these numbers of successes and failures.
    fn events(intervals: &[(u64, u64)]) -> Vec<(u32, Change)> {
        let start = Instant::now();
        let mut failures = Failures::default();
        let mut counts = Counts::default();
        let mut events = Vec::new();
        for ((succeeded, failed), number) in intervals.iter().zip(1..) {
            counts.responses[1] += succeeded;
            counts.responses[4] += failed;
            counts.failures += failed;
            let sites = [(ObjectReference::default(), &counts)].into_iter();
            let changes = failures.observe(sites, start + CHECK_INTERVAL * number);
            events.extend(changes.into_iter().map(|(_, change)| (number, change)));
        }
        events
    }

    #[test]
    fn only_lasting_failures_are_reported() {
        assert_eq!(events(&[(0, 50), (0, 50), (9, 0), (0, 50)]), []);
        assert_eq!(events(&[(1000, 5); 5]), []);
        let outage = [(9, 3), (0, 3), (0, 3), (0, 3), (0, 0), (5, 0), (5, 0)];
        assert_eq!(events(&outage), [(3, Change::Failing), (6, Change::Recovered)]);
        assert_eq!(events(&[(0, 9); 20]), [(3, Change::Failing), (18, Change::Failing)]);
    }
}
