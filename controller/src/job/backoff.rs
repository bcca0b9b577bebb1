//! A Job's backoff after pod failures: from 10 s, doubling up to 10 min, as upstream.
//!
//! A kept container is a service, so its pod is replaced at once if the cluster has removed it.

use super::{
    pods::{ended_at, failures_before, is_displaced, is_kept},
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
            phase(pod) == wanted && pod.metadata.deletion_timestamp.is_none() && !is_displaced(pod)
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
    if is_displaced(failed) {
        return Timestamp::MIN;
    }
    let (counted, ignored) = failures_before(failed);
    let earlier = if is_kept(failed) { counted } else { counted.saturating_add(ignored) };
    after(ended_at(failed), delay(earlier.saturating_add(1)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::pods::IGNORED_FAILURE_COUNT;
    use serde_json::json;

    #[test]
    fn backoff_doubles_with_each_failure() {
        let seconds = [1, 2, 3, 6, 7, i32::MAX].map(|n| delay(n).as_secs());
        assert_eq!(seconds, [10, 20, 40, 320, 600, 600]);
    }

    #[test]
    fn displaced_pod_of_a_kept_container_is_replaced_at_once() {
        let pod = |conditions: &[&str]| -> Pod {
            let conditions = conditions.iter().map(|kind| json!({"type": kind, "status": "True"}));
            let metadata = json!({"creationTimestamp": "1970-01-01T00:00:00Z", "annotations": {IGNORED_FAILURE_COUNT: "4"}});
            let status = json!({"phase": "Failed", "conditions": Vec::from_iter(conditions)});
            serde_json::from_value(json!({"metadata": metadata, "status": status})).unwrap()
        };
        let kept = "container.rkube.dev/db";
        assert_eq!(of_index(&pod(&[kept, "DisruptionTarget"])), Timestamp::MIN);
        assert_eq!(of_index(&pod(&[kept])).as_second(), 10);
        assert_eq!(of_index(&pod(&["DisruptionTarget"])).as_second(), 160);
    }
}
