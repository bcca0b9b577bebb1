//! Tells what this cluster has written from what its relatives have written.
//!
//! A cluster that is restored from a backup is a new generation. It has the same claims as its ancestor, and so it
//! shares their repositories and may meet their nodes. The ancestor may still be running, and there may be siblings
//! that were restored from the same backup, such as a rehearsal.

use rkube_report::volumes::tasks::Snapshot;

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
        .filter(|other| other.time <= snapshot.time)
        .filter_map(|other| other.hostname.as_ref())
        .any(|host| successors.contains(host));
    had_successor.then_some(writer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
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
            let is_own = |one: &&Snapshot| foreign_writer(one, &repository, &lineage).is_none();
            let ids = Vec::from_iter(repository.iter().filter(is_own).map(|one| &one.id));
            assert_eq!(ids, expected, "{lineage:?}");
        }
    }
}
