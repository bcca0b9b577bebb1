//! Holds back the findings that are silenced, and repeats the errors that last. Pure.

use crate::tracker::{Changes, id};
use jiff::{SignedDuration, Timestamp};
use rkube_why::{Finding, Severity};
use rkube_wire::notifications::Status;
use rkube_wire::silences::Silence;

const REMINDER_INTERVAL: SignedDuration = SignedDuration::from_hours(24);

pub fn is_silenced(finding: &Finding, silences: &[Silence], now: Timestamp) -> bool {
    let subject = finding.subject();
    silences.iter().any(|silence| silence.covers(&subject, now))
}

/// Whether a finding is an error that was last sent a day ago.
pub fn needs_reminder(finding: &Finding, status: &Status, now: Timestamp) -> bool {
    let sent = status.sent.get(&id(finding));
    finding.severity == Severity::Error
        && sent.is_some_and(|sent| now.duration_since(*sent).abs() >= REMINDER_INTERVAL)
}

/// Updates the times after the target has received a message. An open finding without a time gets the present one.
pub fn record(changes: &Changes, status: &mut Status, now: Timestamp) {
    let Status { open, sent, .. } = status;
    sent.retain(|id, _| open.contains_key(id));
    sent.extend(changes.begun.iter().map(|finding| (id(finding), now)));
    for id in open.keys() {
        sent.entry(id.clone()).or_insert(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_api::kinds;
    use rkube_why::ObjectRef;

    fn at(hours: i64) -> Timestamp {
        Timestamp::UNIX_EPOCH + SignedDuration::from_hours(hours)
    }

    fn error(code: &'static str, pod: &str) -> Finding {
        Finding::error(code, ObjectRef::new(kinds::POD, "ns", pod), "")
    }

    #[test]
    fn a_silence_covers_one_fault_of_one_object_until_it_expires() {
        let crash = error("ContainerCrashed", "a");
        let one = [Silence { subject: Some(crash.subject()), until: Some(at(2)) }];
        assert!(is_silenced(&crash, &one, at(1)));
        assert!(!is_silenced(&crash, &one, at(2)));
        assert!(!is_silenced(&error("ContainerCrashed", "b"), &one, at(1)));
        assert!(!is_silenced(&error("VolumeFull", "a"), &one, at(1)));
        assert!(is_silenced(&crash, &[Silence { subject: None, until: Some(at(2)) }], at(1)));
    }

    #[test]
    fn only_an_error_is_repeated_and_once_a_day() {
        let crash = error("ContainerCrashed", "a");
        let warning = Finding { severity: Severity::Warning, ..error("VolumeAlmostFull", "a") };
        let mut status = Status::default();
        let send = |begun, status: &mut Status, now| {
            let changes = Changes { begun, ..Changes::default() };
            changes.record(&mut status.open);
            record(&changes, status, now);
        };
        assert!(!needs_reminder(&crash, &status, at(48)));
        send(vec![&crash, &warning], &mut status, at(0));
        assert!(!needs_reminder(&crash, &status, at(23)));
        assert!(needs_reminder(&crash, &status, at(24)));
        assert!(!needs_reminder(&warning, &status, at(24)));
        send(vec![&crash], &mut status, at(24));
        assert!(!needs_reminder(&crash, &status, at(47)));
    }
}
