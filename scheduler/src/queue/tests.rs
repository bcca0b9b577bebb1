//! Tests of the queue's states.

use super::*;
use crate::pod::info;
use crate::snapshot::tests::pod;
use serde_json::{Value, json};

fn with(name: &str, change: impl Fn(&mut Value)) -> Arc<PodInfo> {
    let mut p = pod(name, "1");
    change(&mut p);
    info(p)
}

fn names(batch: &[Arc<PodInfo>]) -> Vec<&str> {
    batch.iter().map(|p| p.key.name.as_str()).collect()
}

fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

#[test]
fn pods_are_ordered_by_priority_then_age() {
    let mut q = Queue::default();
    let now = Instant::now();
    let at = |p: &mut Value, time: &str| p["metadata"]["creationTimestamp"] = time.into();
    q.put(with("late", |p| at(p, "2026-01-02T00:00:00Z")), now);
    q.put(with("early", |p| at(p, "2026-01-01T00:00:00Z")), now);
    q.put(
        with("important", |p| {
            at(p, "2026-01-03T00:00:00Z");
            p["spec"]["priority"] = 5.into();
        }),
        now,
    );
    assert_eq!(names(&q.take(2)), ["important", "early"]);
    assert_eq!(names(&q.take(9)), ["late"]);
    assert_eq!(q.pending(), Pending::default());
}

#[test]
fn unschedulable_pod_waits_for_a_relevant_event() {
    let mut q = Queue::default();
    let now = Instant::now();
    q.put(with("a", |_| {}), now);
    q.take(1);
    q.mark_unschedulable("a", ClusterEvents::CAPACITY_FREED, now);
    assert_eq!(q.pending().unschedulable, 1);
    q.event(ClusterEvents::POD_ADDED, now);
    assert_eq!(q.pending().unschedulable, 1, "no help");
    q.event(ClusterEvents::CAPACITY_FREED, now);
    assert_eq!(q.pending().backoff, 1, "it failed just now");
    q.advance(now + INITIAL_BACKOFF / 2);
    assert!(!q.has_active());
    assert_eq!(q.next_wake(), Some(now + INITIAL_BACKOFF));
    q.advance(now + INITIAL_BACKOFF);
    assert_eq!(names(&q.take(1)), ["a"]);
    q.mark_unschedulable("a", ClusterEvents::CAPACITY_FREED, now);
    q.event(ClusterEvents::ALL, now + seconds(60));
    assert!(q.has_active(), "its back-off is over");
}

#[test]
fn backoff_doubles_up_to_the_maximum() {
    let lengths: Vec<u64> = (1..7).map(|n| Backoff::default().after(n).as_secs()).collect();
    assert_eq!(lengths, [1, 2, 4, 8, 10, 10]);
    assert_eq!(Backoff::default().after(u32::MAX), MAX_BACKOFF);
}

#[test]
fn event_during_the_cycle_is_not_lost() {
    let mut q = Queue::default();
    let now = Instant::now();
    q.event(ClusterEvents::ALL, now);
    q.put(with("a", |_| {}), now);
    q.put(with("b", |_| {}), now);
    q.take(2);
    q.mark_unschedulable("b", ClusterEvents::CAPACITY_FREED, now);
    assert_eq!(q.pending().unschedulable, 1, "that was before it was taken");
    q.event(ClusterEvents::CAPACITY_FREED, now);
    q.mark_unschedulable("a", ClusterEvents::CAPACITY_FREED, now);
    assert_eq!((q.pending().unschedulable, q.pending().backoff), (0, 2));
}

#[test]
fn unschedulable_pod_is_retried_after_timeout_unless_removed() {
    let mut q = Queue::default();
    let now = Instant::now();
    q.put(with("a", |_| {}), now);
    q.take(1);
    q.mark_unschedulable("a", ClusterEvents::NODE_CHANGED, now);
    q.advance(now + MAX_UNSCHEDULABLE_DURATION);
    assert_eq!(names(&q.take(1)), ["a"]);
    q.failed("a", now);
    assert_eq!(q.pending().backoff, 1);
    q.remove("a");
    assert_eq!((q.pending(), q.next_wake()), (Pending::default(), None));
    q.failed("a", now);
    q.mark_unschedulable("a", ClusterEvents::ALL, now);
    assert_eq!(q.pending(), Pending::default(), "a removed pod is not requeued");
}

#[test]
fn gated_pods_wait_until_their_gates_are_removed() {
    let mut q = Queue::default();
    let now = Instant::now();
    q.put(with("a", |p| p["spec"]["schedulingGates"] = json!([{"name": "g"}])), now);
    assert!(!q.has_active());
    assert_eq!(q.pending().gated, 1);
    q.event(ClusterEvents::ALL, now);
    q.put(with("a", |_| {}), now);
    assert_eq!((names(&q.take(1)), q.pending().gated), (vec!["a"], 0));
}

#[test]
fn spec_change_requeues_pod_but_status_change_does_not() {
    let mut q = Queue::default();
    let now = Instant::now();
    q.put(with("a", |_| {}), now);
    q.take(1);
    q.mark_unschedulable("a", ClusterEvents::NODE_CHANGED, now);
    let set_condition = |p: &mut Value| p["status"] = json!({"conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "m"}]});
    q.put(with("a", set_condition), now + seconds(30));
    assert_eq!(q.pending().unschedulable, 1);
    q.put(
        with("a", |p| p["spec"]["tolerations"] = json!([{"operator": "Exists"}])),
        now + seconds(30),
    );
    assert!(q.has_active());
}

#[test]
fn event_requeues_only_the_pods_that_wait_for_it() {
    let mut q = Queue::default();
    let now = Instant::now();
    for (name, awaited) in [("a", ClusterEvents::CAPACITY_FREED), ("b", ClusterEvents::POD_ADDED)] {
        q.put(with(name, |_| {}), now);
        q.take(1);
        q.mark_unschedulable(name, awaited, now);
    }
    q.event(ClusterEvents::CAPACITY_FREED, now + seconds(60));
    assert_eq!(names(&q.take(9)), ["a"]);
    q.event(ClusterEvents::POD_ADDED, now + seconds(60));
    assert_eq!(names(&q.take(9)), ["b"]);
}
