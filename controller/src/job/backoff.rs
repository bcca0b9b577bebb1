//! A Job's backoff after pod failures: from 10 s, doubling up to 10 min, as upstream.

use super::{
    pods::{ended_at, failures_before},
    progress::Progress,
};
use crate::common::{after, phase};
use jiff::{SignedDuration, Timestamp};
use rkube_runtime::Pod;
use std::sync::Arc;

const INITIAL_DELAY: SignedDuration = SignedDuration::from_secs(10);
const MAX_DELAY: SignedDuration = SignedDuration::from_mins(10);

fn delay(failures: i32) -> SignedDuration {
    let doublings = u32::try_from(failures - 1).unwrap_or(0).min(16);
    INITIAL_DELAY.saturating_mul(1 << doublings).min(MAX_DELAY)
}

/// When the Job may create pods again, based on its failures since the last success.
pub(super) fn of_job(progress: &Progress<'_>) -> Timestamp {
    let ended = |wanted: &'static str| {
        let stays = move |pod: &&Arc<Pod>| {
            phase(pod) == wanted && pod.metadata.deletion_timestamp.is_none()
        };
        progress.pods.iter().filter(stays).map(|pod| ended_at(pod))
    };
    let success = ended("Succeeded").max().unwrap_or(Timestamp::MIN);
    let since: Vec<Timestamp> = ended("Failed").filter(|at| *at > success).collect();
    let failures = i32::try_from(since.len()).unwrap_or(i32::MAX);
    since.into_iter().max().map_or(Timestamp::MIN, |last| after(last, delay(failures)))
}

/// When an index may be retried after its pod `failed`.
pub(super) fn of_index(failed: &Pod) -> Timestamp {
    let (counted, ignored) = failures_before(failed);
    after(ended_at(failed), delay(counted.saturating_add(ignored).saturating_add(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_with_each_failure() {
        let seconds = [1, 2, 3, 6, 7, i32::MAX].map(|n| delay(n).as_secs());
        assert_eq!(seconds, [10, 20, 40, 320, 600, 600]);
    }
}
