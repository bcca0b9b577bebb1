//! The journal stays within its limits of age and size.

use super::*;
use crate::{JournalError, Retention, Scope, Start, splitmix};
use std::assert_matches;
use std::time::Duration;

#[test]
fn old_changes_and_their_gaps_expire() {
    let mut fixture = Fixture::new();
    for n in 1..=100 {
        let apply = if n == 10 { Fixture::miss } else { Fixture::apply };
        apply(&mut fixture, vec![put(&pod("a"), n)]);
        fixture.read();
    }
    let earlier = fixture.read();
    let oldest = changes(&earlier, &Selector::All).pop().unwrap();
    let retention = Retention { max_age: Duration::from_secs(50), ..Retention::default() };
    fixture.writer.trim(retention, fixture.now).unwrap();
    let reader = fixture.read();
    let start = Start { revision: 49, time: 1049 * SECOND, reason: Some(GapReason::MaxAge) };
    assert_eq!((reader.coverage().start, reader.coverage().gaps), (start, vec![]));
    assert_eq!(changes(&reader, &Selector::Scope(Scope::all("pods"))).len(), 51);
    assert_eq!(reader.object_at(&pod("a"), 49).unwrap().unwrap().revision, 49);
    assert_eq!(reader.revision_at(start.time).unwrap(), 49);
    // A reader from before the removal must not return an incomplete state either.
    for reader in [&reader, &earlier] {
        let errors = [
            reader.view_at(&Scope::all("pods"), 48).unwrap_err(),
            reader.object_at(&pod("a"), 48).unwrap_err(),
            reader.revision_at(start.time - 1).unwrap_err(),
            reader.versions(&oldest).unwrap_err(),
        ];
        assert!(errors.iter().all(|e| matches!(e, JournalError::BeforeStart(_))), "{errors:?}");
    }

    fixture.writer.trim(retention, fixture.now + 51 * SECOND).unwrap();
    assert_eq!((fixture.writer.summary.bytes, fixture.writer.database.sled.len()), (0, 1));
}

/// Enforces a size limit as the journal's thread does, and returns the size of the files.
fn enforce(mut fixture: Fixture, max_bytes: u64) -> (Fixture, u64) {
    let retention = Retention { max_bytes, ..Retention::default() };
    fixture.read();
    fixture.writer.trim(retention, fixture.now).unwrap();
    let dir = fixture.dir.path().join("history");
    fixture.writer = fixture.writer.compact(&dir, retention).unwrap();
    let size = fixture.writer.database.sled.size_on_disk().unwrap();
    (fixture, size)
}

#[test]
fn the_files_stay_within_the_size_limit_and_shrink_with_it() {
    const MAX_BYTES: u64 = 32 << 20;
    let mut fixture = Fixture::new();
    let mut seed = 1;
    let mut size = 0;
    for _ in 0..70 {
        for n in 0..10 {
            fixture.apply(vec![put(&pod(&format!("p{n}")), noise(&mut seed))]);
        }
        (fixture, size) = enforce(fixture, MAX_BYTES);
        assert!(size <= MAX_BYTES, "{size}");
    }
    // The limit is only lowered at a start.
    fixture.writer = Writer::new(fixture.writer.database, fixture.writer.summary);
    let (mut fixture, lowered) = enforce(fixture, MAX_BYTES / 8);
    assert!(lowered <= size / 2, "from {size} to {lowered}");
    let reader = fixture.read();
    let (_, start) = reader.later_starts().next().unwrap();
    assert_eq!(start.reason, Some(GapReason::MaxShare));
    assert!((600..700).contains(&start.revision), "{start:?}");
    assert_eq!(reader.view_at(&Scope::all("pods"), start.revision).unwrap().resources()[0].1, 10);
}

/// 8 KiB that hardly compress.
fn noise(seed: &mut u64) -> String {
    (0..512).map(|_| format!("{:016x}", splitmix::next(seed))).collect()
}

#[test]
fn flooding_namespace_expires_only_its_own_changes() {
    let mut fixture = Fixture::new();
    let mut seed = 1;
    let [quiet, flood] = ["quiet", "flood"].map(|namespace| Key::new("pods", namespace, "p-1"));
    let mut written = Vec::new();
    for round in 0..60 {
        // The replica in the other namespace may share its base with the quiet pod.
        fixture.apply(vec![put(&Key::new("pods", "flood", "p-2"), round)]);
        fixture.apply(vec![put(&quiet, round)]);
        written.push((fixture.now, fixture.view().get(&quiet).unwrap().json()));
        for _ in 0..1 + round % 3 * 20 {
            fixture.apply(vec![put(&flood, noise(&mut seed))]);
        }
        (fixture, _) = enforce(fixture, 8 << 20);
    }
    let reader = fixture.read();
    assert_eq!(reader.coverage().start.revision, 0);
    assert_eq!(changes(&reader, &Selector::Namespace("quiet".into())).len(), 60);
    for (time, json) in &written {
        let revision = reader.revision_at(*time).unwrap();
        assert_eq!(reader.object_at(&quiet, revision).unwrap().unwrap().json(), *json);
    }

    let [("flood", start)] = Vec::from_iter(reader.later_starts())[..] else { panic!() };
    for time in (written[0].0..start.time).step_by(SECOND as usize) {
        let revision = reader.revision_at(time).unwrap();
        assert_matches!(reader.object_at(&flood, revision), Err(JournalError::BeforeStart(_)));
    }
    assert!(reader.view_at(&Scope::all("pods"), start.revision - 1).is_err());
    assert!(reader.view_at(&Scope::all("nodes"), 1).is_ok());
    assert!(reader.object_at(&flood, reader.revision_at(start.time).unwrap()).unwrap().is_some());
    let retained = changes(&reader, &Selector::Namespace("flood".into()));
    assert!(retained.iter().all(|change| reader.versions(change).is_ok()) && retained.len() > 50);

    fixture.writer.trim(Retention::default(), fixture.now * 1000).unwrap();
    assert_eq!((fixture.writer.summary.bytes, fixture.writer.database.sled.len()), (0, 1));
}

#[test]
fn small_namespaces_expire_together() {
    let mut fixture = Fixture::new();
    let mut seed = 1;
    for n in 0..400 {
        fixture.apply(vec![put(&Key::new("pods", &format!("n{}", n % 10), "p"), noise(&mut seed))]);
    }
    let reader = enforce(fixture, 8 << 20).0.read();
    assert_eq!(reader.coverage().start.reason, Some(GapReason::MaxSize));
    assert_eq!(reader.later_starts().count(), 0);
}
