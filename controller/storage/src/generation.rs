//! Tells what this cluster has written from what its relatives have written.
//!
//! A cluster that is restored from a backup is a new generation. It has the same claims as its ancestor, and so it
//! shares their repositories and may meet their nodes. The ancestor may still be running, and there may be siblings
//! that were restored from the same backup, such as a rehearsal.

use jiff::Timestamp;
use rkube_api::generation::REVISIONS_SKIPPED;
use rkube_wire::volumes::tasks::Snapshot;

/// As many as there are milliseconds from 1970 to 2109.
const EPOCHS_PER_GENERATION: u64 = 1 << 42;

/// The lowest epoch for data that replaces a standby volume's data at this revision and time.
///
/// It exceeds the epochs of all ancestors, because each restore raises the revision. Among siblings, the one that
/// replaced the data last has the highest epoch, provided that their clocks agree on that order.
pub fn first_epoch(revision: u64, now: Timestamp) -> u64 {
    let generation = revision / REVISIONS_SKIPPED;
    let milliseconds = now.as_millisecond().max(0).unsigned_abs();
    let within_generation = milliseconds.min(EPOCHS_PER_GENERATION - 1);
    generation.saturating_mul(EPOCHS_PER_GENERATION).saturating_add(within_generation)
}

/// The writer of a snapshot that is not part of this cluster's history: a sibling, a descendant, or an ancestor that
/// continued after its successor's first snapshot.
///
/// `lineage` has the host names of this cluster and then of its ancestors, and `repository` has all snapshots.
pub fn foreign_writer<'a>(
    snapshot: &'a Snapshot,
    repository: &[Snapshot],
    lineage: &[String],
) -> Option<&'a String> {
    let writer = snapshot.hostname.as_ref()?;
    let Some(position) = lineage.iter().position(|host| host == writer) else {
        return Some(writer);
    };
    let successors = &lineage[..position];
    let had_successor = repository
        .iter()
        .filter(|candidate| candidate.time <= snapshot.time)
        .filter_map(|earlier| earlier.hostname.as_ref())
        .any(|host| successors.contains(host));
    had_successor.then_some(writer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn epochs_are_ordered_by_generation_and_then_by_time() {
        let ancestor = first_epoch(500, at(2_000_000_000));
        let with_slow_clock = first_epoch(100 + REVISIONS_SKIPPED, at(1_000_000_000));
        let later_sibling = first_epoch(50 + REVISIONS_SKIPPED, at(1_000_000_060));
        let changes_of_roles = 10_000;
        assert!(ancestor + changes_of_roles < with_slow_clock);
        assert!(with_slow_clock + changes_of_roles < later_sibling);
    }

    #[test]
    fn only_own_snapshots_and_earlier_ones_of_ancestors_belong_to_a_cluster() {
        let snapshot = |(host, second): (&str, i64)| Snapshot {
            id: second.to_string(),
            time: at(second),
            tags: Vec::new(),
            hostname: Some(host.into()),
        };
        let repository = [("parent", 1), ("child", 2), ("parent", 3), ("sibling", 4)].map(snapshot);
        for (lineage, expected) in [
            (&["parent"][..], ["1", "3"]),
            (&["child", "parent"], ["1", "2"]),
            (&["new", "parent"], ["1", "3"]),
            (&["grandchild", "child", "parent"], ["1", "2"]),
        ] {
            let lineage = Vec::from_iter(lineage.iter().map(|host| host.to_string()));
            let is_own =
                |snapshot: &&Snapshot| foreign_writer(snapshot, &repository, &lineage).is_none();
            let ids = Vec::from_iter(repository.iter().filter(is_own).map(|snapshot| &snapshot.id));
            assert_eq!(ids, expected, "{lineage:?}");
        }
    }
}
