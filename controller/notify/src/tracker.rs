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

/// Identifies a finding by its object and its part, or by its object and its code if it has no part.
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
    let cause = shortened(cause, MAX_SUMMARY_BYTES);
    Summary { code: code.clone(), object: summary_name(object), cause }
}

fn summary_name(object: &ObjectRef) -> String {
    let name = format!("{}/{object}", object.namespace);
    shortened(name.trim_start_matches('/'), MAX_SUMMARY_BYTES)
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

    /// Updates the open findings of a target that has received the message.
    pub fn record(&self, open: &mut BTreeMap<String, Summary>) {
        open.retain(|id, _| !self.ended.contains_key(id));
        open.extend(self.begun.iter().map(|finding| (id(finding), summary(finding))));
    }
}

/// A new leader starts with an empty tracker, which only delays messages.
#[derive(Default)]
pub struct Tracker {
    /// By the ID of the finding.
    sightings: BTreeMap<String, Sighting>,
}

/// When a finding was seen first and last.
struct Sighting {
    first: Instant,
    last: Instant,
}

impl Tracker {
    /// Returns the changes that are due. `open` has the findings that were sent to the target and have not ended.
    pub fn observe<'a>(
        &mut self,
        findings: impl Iterator<Item = &'a Finding>,
        open: &BTreeMap<String, Summary>,
        now: Instant,
        delay: Duration,
    ) -> Changes<'a> {
        let mut findings =
            Vec::from_iter(findings.filter(|finding| finding.severity != Severity::Info));
        let mut present = BTreeSet::new();
        // Of several findings with the same ID, only the first is kept.
        findings.retain(|finding| present.insert(id(finding)));
        for finding in &findings {
            present.extend(masked_by(finding, open).cloned());
        }

        self.sightings.retain(|id, sighting| {
            let is_recent = now - sighting.last <= delay;
            is_recent || open.contains_key(id) || present.contains(id)
        });
        for id in open.keys().chain(&present) {
            let sighting =
                self.sightings.entry(id.clone()).or_insert(Sighting { first: now, last: now });
            if present.contains(id) {
                sighting.last = now;
            }
        }

        let mut unsent = Vec::new();
        for finding in findings {
            let id = id(finding);
            if !open.contains_key(&id) {
                let age = now - self.sightings[&id].first;
                unsent.push((finding, age));
            }
        }
        let mut absent = Vec::new();
        for (id, summary) in open {
            if !present.contains(id) {
                let absence = now - self.sightings[id].last;
                absent.push(((id.clone(), summary.clone()), absence));
            }
        }
        Changes { begun: due(unsent, delay), ended: due(absent, delay).into_iter().collect() }
    }
}

/// The open findings that an error of their object may hide: an unreachable node reports no disk pressure, and a full
/// volume is not almost full. Different parts of an object are independent. Any finding also hides those that it
/// continues, which may belong to another object.
fn masked_by<'a>(
    finding: &Finding,
    open: &'a BTreeMap<String, Summary>,
) -> impl Iterator<Item = &'a String> {
    let object = summary_name(&finding.object);
    let earlier_stages = finding.continues();
    open.iter().filter_map(move |(id, sent)| {
        let is_earlier_stage = earlier_stages
            .iter()
            .any(|(code, object)| sent.code == *code && sent.object == summary_name(object));
        if is_earlier_stage {
            return Some(id);
        }
        if sent.object != object {
            return None;
        }
        // The ID of a finding without a part is derived from its code.
        let sent_has_no_part = *id == id_at(&finding.object, &sent.code);
        let overlaps = finding.part.is_empty() || sent_has_no_part;
        let is_hidden_by_error = finding.severity == Severity::Error && overlaps;
        is_hidden_by_error.then_some(id)
    })
}

/// Once one item is as old as `delay`, returns it with those that are at least a quarter as old.
fn due<T>(items: Vec<(T, Duration)>, delay: Duration) -> Vec<T> {
    let is_due = items.iter().any(|(_, age)| *age >= delay);
    if !is_due {
        return Vec::new();
    }
    items.into_iter().filter(|(_, age)| *age >= delay / 4).map(|(item, _)| item).collect()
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
            let changes = tracker.observe(findings.iter(), &open, start + delay / 4 * round, delay);
            if !changes.is_empty() && !survey.contains('?') {
                let begun = changes.begun.iter().map(|finding| format!("+{}", finding.cause));
                let ended = changes.ended.values().map(|summary| format!("-{}", summary.cause));
                let mut causes = Vec::from_iter(begun.chain(ended));
                causes.sort();
                sent.push(format!("{round}{}", causes.concat()));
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
        let member = |name| Finding::error("MemberUnhealthy", ObjectRef::member(name), "");
        let node = |code, name| Finding::error(code, ObjectRef::new(kinds::NODE, "", name), "");
        let cases = [
            (member("b"), node("NodeUnreachable", "b"), [0, 0, 2]),
            (member("b"), node("NodeNotReady", "b").part("Ready"), [0, 0, 2]),
            (member("b"), node("NodeUnreachable", "c"), [0, 1, 1]),
            (member("b"), node("NodePressure", "b"), [0, 1, 1]),
            (warning("BackupOverdue"), warning("BackupFailed"), [0, 0, 2]),
            (warning("BackupFailed").part("b"), warning("BackupsStopped"), [0, 0, 2]),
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
                    tracker.observe(found.into_iter(), &open, Instant::now(), Duration::ZERO);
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
