//! The colors of the words that tables use for a status.

use super::row::fraction;
use crate::ui::Tone;

/// Parts of the reasons that report a failure, such as `ErrImagePull` or `Init:CrashLoopBackOff`.
const FAILURES: [&str; 18] = [
    "Err",
    "BackOff",
    "Fail",
    "OOMKilled",
    "Evicted",
    "Invalid",
    "Denied",
    "Lost",
    "NotReady",
    "Unhealthy",
    "Degraded",
    "Exceeded",
    "ExitCode",
    "Signal",
    "OutOf",
    "CannotRun",
    "Unreachable",
    "Rejected",
];

pub fn tone(status: &str) -> Tone {
    let has = |parts: &[&str]| parts.iter().any(|part| status.contains(part));
    match status {
        "Running" | "Ready" | "Active" | "Bound" | "Available" | "Healthy" | "Approved,Issued" => {
            Tone::Ok
        }
        _ if has(&FAILURES) => Tone::Error,
        _ if has(&["Warning", "Unknown", "SchedulingDisabled", "Released"]) => Tone::Warning,
        _ if has(&["Pending", "Creating", "Init", "Terminating", "Progressing", "Gated"]) => {
            Tone::Progress
        }
        _ => Tone::Neutral,
    }
}

/// The color of a Ready cell, if it should have one. `status` is the color of the row's status.
pub fn readiness(text: &str, status: Option<Tone>) -> Option<Tone> {
    match fraction(text) {
        // The containers of a finished pod are not expected to be ready.
        Some((ready, wanted)) => {
            (ready < wanted && status != Some(Tone::Neutral)).then_some(Tone::Warning)
        }
        None if text.starts_with("True") => Some(Tone::Ok),
        None if text.starts_with("False") => Some(Tone::Error),
        None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_outweighs_other_parts_of_a_status() {
        for (status, expected) in [
            ("Ready", Tone::Ok),
            ("Ready,SchedulingDisabled", Tone::Warning),
            ("NotReady,SchedulingDisabled", Tone::Error),
            ("Init:0/2", Tone::Progress),
            ("Init:CrashLoopBackOff", Tone::Error),
            ("Completed", Tone::Neutral),
        ] {
            assert_eq!(tone(status), expected, "{status}");
        }
    }

    #[test]
    fn only_unfinished_pods_are_marked_as_not_ready() {
        assert_eq!(readiness("0/1", Some(tone("Running"))), Some(Tone::Warning));
        assert_eq!(readiness("0/1", Some(tone("Completed"))), None);
        assert_eq!(readiness("2/2", None), None);
    }
}
