//! Selects the snapshots that a new one makes obsolete. Pure.

use rkube_wire::volumes::tasks::Snapshot;
use std::collections::BTreeMap;

/// Returns the snapshots, with those marked as incomplete whose counterpart is missing or incomplete. `set`
/// has the snapshots of the claims that are backed up together now.
pub fn mark_partial_sets(
    snapshots: &[Snapshot],
    set: &BTreeMap<&str, &[Snapshot]>,
) -> Vec<Snapshot> {
    let mut snapshots = snapshots.to_vec();
    for snapshot in &mut snapshots {
        let is_counterpart =
            |candidate: &Snapshot| candidate.time == snapshot.time && candidate.is_complete();
        let lacks_counterpart = snapshot
            .values(Snapshot::WITH)
            .filter_map(|claim| set.get(claim))
            .any(|of_companion| !of_companion.iter().any(is_counterpart));
        if lacks_counterpart {
            snapshot.tags.push(Snapshot::INCOMPLETE.into());
        }
    }
    snapshots
}

/// The facts about a new snapshot that decide which earlier ones remain.
pub struct Retention<'a> {
    /// The host name of the cluster that has written it.
    pub host: &'a str,
    pub is_scheduled: bool,
    pub is_complete: bool,
    /// How many snapshots of its kind remain.
    pub keep: usize,
}

impl Retention<'_> {
    /// The IDs of the obsolete ones among the earlier snapshots, which have the newest last.
    ///
    /// A snapshot displaces only those of the same cluster and kind, and an incomplete one never displaces a complete one.
    pub fn obsolete<'a>(&self, earlier: &'a [Snapshot]) -> Vec<&'a str> {
        let is_comparable = |snapshot: &&Snapshot| {
            snapshot.is_by(self.host) && snapshot.is_scheduled() == self.is_scheduled
        };
        let mut newer_complete = usize::from(self.is_complete);
        let mut newer_incomplete = usize::from(!self.is_complete);
        let mut obsolete = Vec::new();
        for snapshot in earlier.iter().rev().filter(is_comparable) {
            let mut displacing = newer_complete;
            if snapshot.is_complete() {
                newer_complete += 1;
            } else {
                displacing += newer_incomplete;
                newer_incomplete += 1;
            }
            if displacing >= self.keep {
                obsolete.push(snapshot.id.as_str());
            }
        }
        obsolete
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first letter of the ID selects a complete, an incomplete, a manual or a foreign snapshot.
    fn snapshot(id: &str) -> Snapshot {
        let (host, tags) = match &id[..1] {
            "c" => ("this", "scheduled"),
            "i" => ("this", "scheduled incomplete"),
            "m" => ("this", "manual"),
            _ => ("other", "scheduled"),
        };
        Snapshot {
            id: id.into(),
            time: jiff::Timestamp::UNIX_EPOCH,
            tags: tags.split(' ').map(String::from).collect(),
            hostname: Some(host.into()),
        }
    }

    #[test]
    fn part_of_a_failed_set_displaces_no_whole_set() {
        let part = |second: i64| {
            let mut snapshot = snapshot(&format!("c{second}"));
            snapshot.time = jiff::Timestamp::from_second(second).unwrap();
            snapshot.tags.push(Snapshot::tag(Snapshot::WITH, "log"));
            snapshot
        };
        let data = [1, 2, 3].map(part);
        let mut log = [1, 3].map(part);
        log[1].tags.push(Snapshot::INCOMPLETE.into());
        let earlier = mark_partial_sets(&data, &BTreeMap::from([("log", &log[..])]));
        let retention = Retention { host: "this", is_scheduled: true, is_complete: true, keep: 2 };
        assert_eq!(retention.obsolete(&earlier), ["c2"]);
    }

    #[test]
    fn snapshot_displaces_only_its_equals_and_incomplete_ones() {
        for (earlier, is_complete, expected) in [
            ("c1 c2 c3", true, "c2 c1"),
            ("f1 m2 c3 f4 m5", true, ""),
            ("c1 c2 i3 i4", false, "i3"),
            ("c1 c2 i3 i4", true, "i3 c1"),
            ("c1 i2 c3", true, "i2 c1"),
        ] {
            let snapshots = Vec::from_iter(earlier.split(' ').map(snapshot));
            let retention = Retention { host: "this", is_scheduled: true, is_complete, keep: 2 };
            assert_eq!(retention.obsolete(&snapshots).join(" "), expected, "{earlier}");
        }
    }
}
