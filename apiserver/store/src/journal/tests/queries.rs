//! Queries return what was recorded, and an error where a gap makes the result uncertain.

use super::*;
use crate::{Gap, JournalError, Operation, Scope};
use proptest::prelude::*;
use std::assert_matches;

const RESOURCES: [&str; 2] = ["pods", "podtemplates"];

fn keys() -> Vec<Key> {
    let key = |n: usize| Key::new(RESOURCES[n % 2], ["", "x"][n / 2 % 2], &format!("p-{}", n / 4));
    (0..8).map(key).collect()
}

fn scopes() -> Vec<Scope> {
    let wide = RESOURCES.into_iter().flat_map(|r| [Scope::all(r), Scope::namespace(r, "x")]);
    wide.chain(keys().iter().map(Scope::object)).collect()
}

#[derive(Clone, Debug)]
enum Step {
    Apply(Vec<Write>),
    Miss(Vec<Write>),
    Flush,
}

fn step(miss_weight: u32) -> impl Strategy<Value = Step> {
    let write = (prop::sample::select(keys()), 0..6_usize).prop_map(|(key, n)| match n {
        0 => Write::Delete(key),
        _ => put_fields(&key, json!({"n": n, "spec": "spec ".repeat(n * 30)}), ["a", "b"][n % 2]),
    });
    let writes = prop::collection::vec(write, 1..4);
    prop_oneof![
        40 => writes.clone().prop_map(Step::Apply),
        miss_weight => writes.prop_map(Step::Miss),
        8 => Just(Step::Flush),
    ]
}

type Stored = (Key, u64, Header, bytes::Bytes);

fn stored(object: Arc<Object>) -> Stored {
    (object.key.clone(), object.created_revision, object.header.clone(), object.json())
}

/// The state at a revision, when it became current, and whether the journal missed its changes.
struct Recorded {
    view: View,
    time: Micros,
    is_missed: bool,
}

fn run(steps: Vec<Step>) -> (Fixture, Vec<Recorded>) {
    let mut fixture = Fixture::new();
    let mut states = vec![Recorded { view: fixture.view(), time: fixture.now, is_missed: false }];
    for step in [Step::Apply(vec![put(&keys()[0], 0)])].into_iter().chain(steps) {
        let is_missed = matches!(step, Step::Miss(_));
        match step {
            Step::Apply(writes) => fixture.apply(writes),
            Step::Miss(writes) => fixture.miss(writes),
            Step::Flush => drop(fixture.read()),
        }
        if fixture.state.root.revision == states.len() as u64 {
            states.push(Recorded { view: fixture.view(), time: fixture.now, is_missed });
        }
    }
    (fixture, states)
}

fn check_states(reader: &JournalReader, states: &[Recorded]) {
    for (revision, Recorded { view, time, .. }) in (0..).zip(states) {
        let is_before_gap = states[revision as usize + 1..].iter().any(|state| state.is_missed);
        for scope in scopes().iter().take(5) {
            let all = |view: &View| view.range(scope, None).map(stored).collect::<Vec<_>>();
            match reader.view_at(scope, revision) {
                Ok(past) if !is_before_gap => assert_eq!(all(&past), all(view), "at {revision}"),
                Err(JournalError::Gap(_)) if is_before_gap => {}
                other => panic!("{scope:?} at {revision}: {other:?}"),
            }
        }
        for key in keys() {
            match reader.object_at(&key, revision) {
                Ok(object) => assert_eq!(object.map(stored), view.get(&key).map(stored)),
                Err(JournalError::Gap(_)) if is_before_gap => {}
                Err(error) => panic!("{key:?} at {revision}: {error}"),
            }
        }
        let near = states.iter().skip(revision as usize).take(2);
        match reader.revision_at(time + SECOND / 2) {
            Ok(found) => assert_eq!(found, revision),
            Err(JournalError::Gap(_)) if near.clone().any(|state| state.is_missed) => {}
            Err(JournalError::BeforeStart(_)) if revision == 0 => {}
            Err(error) => panic!("the time of {revision}: {error}"),
        }
    }
}

fn check_changes(reader: &JournalReader, states: &[Recorded]) {
    let all = changes(reader, &Selector::All);
    assert!(all.is_sorted_by(|newer, older| newer.revision >= older.revision));
    for pair in states.windows(2) {
        let revision = pair[1].view.revision();
        let mut found = Vec::new();
        for change in all.iter().filter(|change| change.revision == revision) {
            let user = change.author.as_ref().map(|author| author.user.clone());
            assert_eq!((change.time, user), (pair[1].time, Some(format!("user-{}", pair[1].time))));
            let versions = reader.versions(change).unwrap();
            found.push((
                change.key.clone(),
                [versions.before, versions.after].map(|v| v.map(stored)),
            ));
        }
        let versions = |key: Key| (key.clone(), [0, 1].map(|n| pair[n].view.get(&key).map(stored)));
        let mut expected: Vec<_> = keys().into_iter().map(versions).collect();
        expected.retain(|(_, [before, after])| before != after && !pair[1].is_missed);
        found.sort_by(|a, b| a.0.cmp(&b.0));
        expected.sort_by(|a, b| a.0.cmp(&b.0));
        assert_eq!(found, expected, "at {revision}");
    }
    let check = |selector: Selector, is_selected: &dyn Fn(&Change) -> bool| {
        let last = states.len() as u64;
        for range in [0..last, last / 3..last * 2 / 3, last / 2..last / 2] {
            let found: Vec<_> = reader.changes(&selector, range.clone()).flatten().collect();
            let expected = all.iter().filter(|c| is_selected(c) && range.contains(&c.revision));
            assert_eq!(found, expected.cloned().collect::<Vec<_>>(), "{selector:?} in {range:?}");
        }
    };
    for scope in scopes() {
        check(Selector::Scope(scope.clone()), &|change| scope.contains(&change.key));
    }
    check(Selector::Namespace("x".into()), &|change| &*change.key.namespace == "x");
    check(Selector::Owner("a".into()), &|change| {
        let versions = reader.versions(change).unwrap();
        let mut objects = versions.before.iter().chain(&versions.after);
        objects.any(|object| &*object.header.index[0] == "owner=a")
    });
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    #[test]
    fn reads_of_the_past_equal_the_recorded_states(
        steps in (0..3_u32).prop_flat_map(|gaps| prop::collection::vec(step(gaps), 1..100)),
    ) {
        let (mut fixture, states) = run(steps);
        let reader = fixture.read();
        check_states(&reader, &states);
        check_changes(&reader, &states);
    }
}

#[test]
fn a_gap_keeps_earlier_changes_and_only_provable_objects_are_returned() {
    let mut fixture = Fixture::new();
    fixture.apply(vec![put(&pod("a"), 1), put(&pod("b"), 1)]);
    fixture.miss(vec![put(&pod("a"), 2)]);
    fixture.miss(vec![put(&pod("a"), 3)]);
    fixture.apply(vec![Write::Delete(pod("a")), Write::Delete(pod("b"))]);
    let reader = fixture.read();
    assert_eq!(revisions(&reader), [4, 4, 1, 1]);
    let gaps = reader.coverage().gaps;
    assert_matches!(gaps[0], Gap { after: 1, reason: GapReason::Snapshot, .. });
    assert_eq!((gaps[0].from, gaps.last().unwrap().until), (1001 * SECOND, 1004 * SECOND));
    let at = |name, revision| reader.object_at(&pod(name), revision).map(|o| o.unwrap().revision);
    assert_eq!([at("a", 1), at("a", 3), at("b", 2)].map(Result::unwrap), [1, 3, 1]);
    assert_matches!(at("a", 2), Err(JournalError::Gap(_)));
}

#[test]
fn an_overflowing_queue_keeps_the_newest_changes_and_records_a_gap() {
    let mut fixture = Fixture::new();
    fixture.apply(vec![put(&pod("first"), 1)]);
    fixture.read();
    let large = put(&pod("large"), "x".repeat(1 << 20));
    for _ in 0..17 {
        fixture.apply(vec![large.clone()]);
        fixture.apply(vec![Write::Delete(pod("large"))]);
    }
    let runs = fixture.queue.take();
    assert_eq!(
        (runs[0].after, runs[0].through, runs[0].reason),
        (4, 35, Some(GapReason::Overload))
    );
    assert_eq!(runs[0].entries.len(), 31);
}

#[test]
fn times_never_decrease_and_a_wrong_clock_affects_only_its_own_changes() {
    let mut fixture = Fixture::new();
    let now = fixture.now;
    let year = 365 * 86_400 * SECOND;
    for (n, time) in [now - 9, 5, now - 7, now + year, now + 3].into_iter().enumerate() {
        fixture.apply_command(stamped(vec![put(&pod("a"), n)], time));
    }
    fixture.now += 8;
    fixture.apply_command(Command::unconditional(0, vec![Write::Delete(pod("a"))]));
    let all = changes(&fixture.read(), &Selector::All);
    let times: Vec<_> = all.iter().rev().map(|change| change.time - now).collect();
    assert_eq!(times, [-9, -9, -7, 0, 3, 8]);
    assert_eq!((&all[0].author, all[0].operation), (&None, Operation::Delete));

    // This member's own clock is ahead for one write.
    fixture.now = crate::stamp::now() + year;
    fixture.apply(vec![put(&pod("a"), 1)]);
    let reader = fixture.read();
    assert_matches!(reader.revision_at(crate::stamp::now()), Err(JournalError::Clock));
    assert_eq!(reader.revision_at(now + 4).unwrap(), 5);
}

#[test]
fn leases_are_omitted_without_a_gap() {
    let mut fixture = Fixture::new();
    let lease = Key::new("leases.coordination.k8s.io", "x", "a");
    for n in 0..3 {
        fixture.apply(vec![put(&pod("a"), n)]);
        fixture.apply(vec![put(&lease, n)]);
        fixture.read();
    }
    let reader = fixture.read();
    assert_eq!((revisions(&reader), reader.coverage().gaps), (vec![5, 3, 1], vec![]));
    assert_matches!(reader.object_at(&lease, 2), Err(JournalError::Omitted(_)));
    assert_matches!(reader.object_at(&pod("a"), 7), Err(JournalError::Future { .. }));
}
