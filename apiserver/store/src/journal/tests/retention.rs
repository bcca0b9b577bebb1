//! The journal stays within its limits of age and size.

use super::*;
use crate::{JournalError, Retention, Scope, Start, splitmix};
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
    let (mut fixture, mut seed, mut size) = (Fixture::new(), 1, 0);
    for _ in 0..70 {
        for n in 0..10 {
            let noise = (0..512).map(|_| format!("{:016x}", splitmix::next(&mut seed)));
            fixture.apply(vec![put(&pod(&format!("p{n}")), noise.collect::<String>())]);
        }
        (fixture, size) = enforce(fixture, MAX_BYTES);
        assert!(size <= MAX_BYTES, "{size}");
    }
    // The limit is only lowered at a start.
    fixture.writer = Writer::new(fixture.writer.database, fixture.writer.summary);
    let (mut fixture, lowered) = enforce(fixture, MAX_BYTES / 8);
    assert!(lowered <= size / 2, "from {size} to {lowered}");
    let reader = fixture.read();
    let start = reader.coverage().start;
    assert_eq!(start.reason, Some(GapReason::MaxSize));
    assert!((600..700).contains(&start.revision), "{start:?}");
    assert_eq!(reader.view_at(&Scope::all("pods"), start.revision).unwrap().resources()[0].1, 10);
}
