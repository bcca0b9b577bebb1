//! Decides which findings have lasted, and which have ended, for one target. Pure.
//!
//! A fault often changes its code or disappears for a moment, as a crash loop does at each start. So a finding is
//! identified by its object and part, and ends only after an absence. Findings that began or ended at about the same
//! time are reported together, so that a failed machine causes one message.

use rkube_api::text::shortened;
use rkube_why::{Finding, ObjectRef, Severity};
use rkube_wire::notifications::Summary;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const MAX_SUMMARY_BYTES: usize = 160;

pub fn id(finding: &Finding) -> String {
    let Finding { object, part, code, .. } = finding;
    id_at(object, if part.is_empty() { code } else { part })
}

fn id_at(object: &ObjectRef, place: &str) -> String {
    let digest = Sha256::digest(format!("{}/{object}/{place}", object.namespace));
    rkube_api::hex(&digest[..8])
}

pub fn summary(finding: &Finding) -> Summary {
    let Finding { object, code, cause, .. } = finding;
    let name = format!("{}/{object}", object.namespace);
    let short = |text: &str| shortened(text, MAX_SUMMARY_BYTES);
    Summary { code: code.clone(), object: short(name.trim_start_matches('/')), cause: short(cause) }
}

/// The content of one message.
#[derive(Debug, Default)]
pub struct Changes<'a> {
    /// The worst first.
    pub begun: Vec<&'a Finding>,
    pub ended: BTreeMap<String, Summary>,
}

impl Changes<'_> {
    pub fn is_empty(&self) -> bool {
        self.begun.is_empty() && self.ended.is_empty()
    }

    pub fn record(&self, open: &mut BTreeMap<String, Summary>) {
        open.retain(|id, _| !self.ended.contains_key(id));
        open.extend(self.begun.iter().map(|finding| (id(finding), summary(finding))));
    }
}

/// When each finding was seen first and last. A new leader starts without these times, which only delays messages.
#[derive(Default)]
pub struct Tracker(BTreeMap<String, (Instant, Instant)>);

impl Tracker {
    /// `open` has the findings that the target knows.
    pub fn observe<'a>(
        &mut self,
        findings: impl Iterator<Item = &'a Finding>,
        open: &BTreeMap<String, Summary>,
        (now, delay): (Instant, Duration),
    ) -> Changes<'a> {
        let mut findings = Vec::from_iter(findings.filter(|one| one.severity != Severity::Info));
        let mut present = BTreeSet::new();
        findings.retain(|finding| present.insert(id(finding)));
        present.extend(findings.iter().flat_map(|finding| masked_by(finding, open)).cloned());
        self.0.retain(|id, (_, last)| {
            now - *last <= delay || open.contains_key(id) || present.contains(id)
        });
        for id in open.keys().chain(&present) {
            let (_, last) = self.0.entry(id.clone()).or_insert((now, now));
            *last = if present.contains(id) { now } else { *last };
        }

        let new = findings.into_iter().filter(|finding| !open.contains_key(&id(finding)));
        let begun = due(new.map(|finding| (finding, now - self.0[&id(finding)].0)), delay);
        let absent = open.iter().filter(|(id, _)| !present.contains(*id));
        let absent = absent.map(|(id, one)| ((id.clone(), one.clone()), now - self.0[id].1));
        Changes { begun, ended: due(absent, delay).into_iter().collect() }
    }
}

/// The open findings that an error of their object may hide: an unreachable node reports no disk pressure, and a full
/// volume is not almost full. Different parts of an object are independent. A warning hides only the finding that
/// it continues.
fn masked_by<'a>(
    finding: &Finding,
    open: &'a BTreeMap<String, Summary>,
) -> impl Iterator<Item = &'a String> {
    let object = summary(finding).object;
    open.iter().filter_map(move |(id, other)| {
        let overlaps = || finding.part.is_empty() || *id == id_at(&finding.object, &other.code);
        let is_earlier_stage = finding.continues() == Some(&other.code);
        let may_hide = is_earlier_stage || finding.severity == Severity::Error && overlaps();
        (other.object == object && may_hide).then_some(id)
    })
}

/// Once one item is as old as `delay`, returns it with those that are at least a quarter as old.
fn due<T>(items: impl Iterator<Item = (T, Duration)>, delay: Duration) -> Vec<T> {
    let items = Vec::from_iter(items.filter(|(_, age)| *age >= delay / 4));
    let is_due = items.iter().any(|(_, age)| *age >= delay);
    items.into_iter().filter(|_| is_due).map(|(item, _)| item).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_api::kinds;

    /// Each word is a survey, 30 seconds after the previous one. A letter is a finding, with another code if it is a
    /// capital. `!` changes the leader first, and `?` makes the delivery fail.
    fn messages(surveys: &str) -> Vec<String> {
        let mut tracker = Tracker::default();
        let mut open = BTreeMap::new();
        let mut sent = Vec::new();
        let start = Instant::now();
        let delay = Duration::from_secs(120);
        for (survey, round) in surveys.split(' ').zip(0..) {
            let findings = Vec::from_iter(survey.matches(char::is_alphabetic).map(|letter| {
                let name = letter.to_lowercase();
                let code = if name == letter { "ContainerCrashed" } else { "FrequentRestarts" };
                Finding::error(code, ObjectRef::new(kinds::POD, "", &name), name).part("app")
            }));
            if survey.contains('!') {
                tracker = Tracker::default();
            }
            let changes =
                tracker.observe(findings.iter(), &open, (start + delay / 4 * round, delay));
            if !changes.is_empty() && !survey.contains('?') {
                let begun = changes.begun.iter().map(|finding| format!("+{}", finding.cause));
                let ended = changes.ended.values().map(|summary| format!("-{}", summary.cause));
                let mut all = Vec::from_iter(begun.chain(ended));
                all.sort();
                sent.push(format!("{round}{}", all.concat()));
                changes.record(&mut open);
            }
        }
        sent
    }

    #[test]
    fn fault_that_becomes_worse_is_not_resolved() {
        let on = |name| ObjectRef::new(kinds::POD, "ns", name);
        let error = |code, part| Finding::error(code, on("a"), "").part(part);
        let almost_full = || Finding::warning("VolumeAlmostFull", on("a"), "");
        let warning = |code| Finding::warning(code, on("a"), "");
        let cases = [
            (warning("VolumeFailedOver"), warning("VolumeDiverged"), [0, 0, 2]),
            (almost_full(), error("VolumeFull", "app"), [0, 0, 2]),
            (error("NodePressure", "DiskPressure"), error("NodeUnreachable", ""), [0, 0, 2]),
            (error("ContainerCrashed", "app"), error("ContainerCrashed", "proxy"), [0, 1, 1]),
            (error("VolumeFull", "app"), almost_full(), [0, 1, 1]),
            (almost_full(), Finding::error("VolumeLost", on("b"), ""), [0, 1, 1]),
        ];
        for (first, second, expected) in cases {
            let mut tracker = Tracker::default();
            let mut open = BTreeMap::new();
            let ended = [Some(&first), Some(&second), None].map(|found| {
                let changes =
                    tracker.observe(found.into_iter(), &open, (Instant::now(), Duration::ZERO));
                changes.record(&mut open);
                changes.ended.len()
            });
            assert_eq!(ended, expected, "{} and then {}", first.code, second.code);
        }
    }

    #[test]
    fn lasting_findings_are_sent_once_and_again_at_their_end() {
        let cases: [(&str, &str, &[&str]); 7] = [
            ("too short", "a a a a . . . . . . a a", &[]),
            ("begins and ends", "a a a a a a . . . . .", &["4+a", "9-a"]),
            ("a crash loop", "a . A . a . . A a A . .  A", &["4+a"]),
            ("a failed node", "n n nab nab nab nab ab b . . . .", &["4+a+b+n", "9-a-b-n"]),
            ("a new leader", "a a a a a !a a a a a a !. . . . .", &["4+a", "15-a"]),
            ("a failed delivery", "a a a a ?a ?a a a", &["6+a"]),
            ("a later fault", "a a a a a ab ab ab ab ab", &["4+a", "9+b"]),
        ];
        for (case, surveys, expected) in cases {
            assert_eq!(messages(surveys), expected, "{case}");
        }
    }
}
