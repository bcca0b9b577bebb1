//! The replicated state machine: the same commands in the same order give the same objects, the
//! same revisions, the same events and the same running hash on every member.
//!
//! It reads no clock, no randomness and no file. Invariants: the revision only grows, by one for
//! each command that changes something; an object's revision is that of the command that last
//! changed it; a request id that is remembered is never applied again.

use crate::codec::{Reader, put_u64};
use crate::command::{Command, Outcome, Precondition, Write};
use crate::event::Event;
use crate::member::MemberChange;
use crate::memory::root::Root;
use crate::object::{Key, Object};
use crate::roster::Roster;
use raft::eraftpb::ConfState;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// The replicated state: everything that apply reads and changes.
#[derive(Clone, Default)]
pub(crate) struct State {
    pub(crate) root: Root,
    /// Index of the last log entry applied.
    pub(crate) applied_index: u64,
    /// The term of the last log entry applied.
    pub(crate) applied_term: u64,
    /// Running hash over all changes, the same on every member at the same index.
    pub(crate) hash: u64,
    pub(crate) remembered: Remembered,
    pub(crate) roster: Roster,
}

/// The result of one command.
pub(crate) struct Applied {
    /// None if the request is so old that it is unknown whether it was applied before: it is not
    /// applied now.
    pub(crate) outcome: Option<Outcome>,
    /// The command's events, all at one revision, in the order of the writes.
    pub(crate) events: Vec<Arc<Event>>,
}

impl State {
    /// Begins a log entry, and forgets request ids that are `remember` entries old.
    pub(crate) fn begin_entry(&mut self, index: u64, term: u64, remember: u64) {
        self.applied_index = index;
        self.applied_term = term;
        self.remembered.forget_before(index.saturating_sub(remember));
    }

    /// Applies one command of the current entry. Its sender had applied the log up to `since` when
    /// it first sent the command, so an earlier copy of it can only be in an entry after that.
    pub(crate) fn apply(&mut self, command: Command, since: u64) -> Applied {
        if let Some(outcome) = self.remembered.get(command.request_id) {
            let outcome = Some(self.repeated_outcome(outcome, &command));
            return Applied { outcome, events: Vec::new() };
        }
        if command.request_id != 0 && since < self.remembered.forgotten {
            return Applied { outcome: None, events: Vec::new() };
        }
        let (outcome, events) = match self.refusal(&command) {
            Some(outcome) => (outcome, Vec::new()),
            None => self.apply_writes(&command.writes),
        };
        let stamped = |event| Arc::new(Event { stamp: command.stamp.clone(), ..event });
        let events = events.into_iter().map(stamped).collect();
        self.remembered.add(command.request_id, self.applied_index, StoredOutcome::of(&outcome));
        Applied { outcome: Some(outcome), events }
    }

    /// Applies a change of members, or returns why it is rejected.
    pub(crate) fn change_members(
        &mut self,
        change: &MemberChange,
        conf_state: &ConfState,
    ) -> Result<(), String> {
        self.roster.check(change, conf_state)?;
        self.roster.apply(change);
        let mut bytes = Vec::new();
        self.roster.encode(&mut bytes);
        self.add_to_hash(u64::from(crc32fast::hash(&bytes)) ^ (3 << 62));
        Ok(())
    }

    /// Encodes what a snapshot has besides objects and remembered requests.
    pub(crate) fn encode_system(&self, out: &mut Vec<u8>) {
        put_u64(out, self.remembered.forgotten);
        self.roster.encode(out);
    }

    /// Decodes the output of [`State::encode_system`]. Returns `None` if it is malformed.
    pub(crate) fn decode_system(&mut self, bytes: &[u8]) -> Option<()> {
        let mut reader = Reader::new(bytes);
        self.remembered.forgotten = reader.u64().ok()?;
        self.roster = Roster::decode(&mut reader)?;
        reader.is_empty().then_some(())
    }

    fn refusal(&self, command: &Command) -> Option<Outcome> {
        if command.term.is_some_and(|term| term != self.applied_term) {
            return Some(Outcome::Fenced { term: self.applied_term });
        }
        let precondition = command.preconditions.iter().position(|p| !self.holds(p))?;
        let current = self.current_object(&command.preconditions[precondition]);
        Some(Outcome::Rejected { precondition, current })
    }

    fn holds(&self, precondition: &Precondition) -> bool {
        match precondition {
            Precondition::Absent(key) => self.root.get(key).is_none(),
            Precondition::RevisionIs(key, revision) => {
                self.root.get(key).is_some_and(|object| object.revision == *revision)
            }
            Precondition::Live(key) => {
                self.root.get(key).is_some_and(|object| !object.header.terminating)
            }
            Precondition::NoneIndexed { resource, term } => {
                self.root.first_indexed(resource, term).is_none()
            }
        }
    }

    fn current_object(&self, precondition: &Precondition) -> Option<Arc<Object>> {
        match precondition {
            Precondition::Absent(key)
            | Precondition::RevisionIs(key, _)
            | Precondition::Live(key) => self.root.get(key).cloned(),
            Precondition::NoneIndexed { resource, term } => self.root.first_indexed(resource, term),
        }
    }

    fn apply_writes(&mut self, writes: &[Write]) -> (Outcome, Vec<Event>) {
        let revision = self.root.revision + 1;
        let mut events = Vec::with_capacity(writes.len());
        let mut objects = Vec::with_capacity(writes.len());
        for (place, write) in writes.iter().enumerate() {
            let superseded = writes[place + 1..].iter().any(|later| later.key() == write.key());
            objects.push(match write {
                _ if superseded => None,
                Write::Put(key, new) => match self.root.get(key) {
                    Some(unchanged) if unchanged.equals(new) => Some(unchanged.clone()),
                    old => {
                        let created = old.map_or(revision, |old| old.created_revision);
                        let object = Object::place(key.clone(), new, created, revision);
                        Some(self.put(Arc::new(object), &mut events))
                    }
                },
                Write::Delete(key) => self.delete(key, revision, &mut events),
            });
        }
        if !events.is_empty() {
            self.root.revision = revision;
        }
        (Outcome::Applied { revision: self.root.revision, objects }, events)
    }

    fn put(&mut self, object: Arc<Object>, events: &mut Vec<Event>) -> Arc<Object> {
        self.hash_object(1, &object);
        let previous = self.root.put(object.clone());
        events.push(Event::put(object.clone(), previous));
        object
    }

    fn delete(&mut self, key: &Key, revision: u64, events: &mut Vec<Event>) -> Option<Arc<Object>> {
        let previous = self.root.remove(key)?;
        let object = Arc::new(previous.at_revision(revision));
        self.hash_object(2, &object);
        events.push(Event::delete(object.clone(), previous));
        Some(object)
    }

    fn hash_object(&mut self, kind: u64, object: &Object) {
        let mut crc = crc32fast::Hasher::new();
        for part in [&object.key.resource, &object.key.namespace, &object.key.name] {
            crc.update(part.as_bytes());
            crc.update(&[0]);
        }
        crc.update(&object.json());
        self.add_to_hash((u64::from(crc.finalize()) << 32) ^ object.revision ^ (kind << 62));
    }

    fn add_to_hash(&mut self, change: u64) {
        // The multiplier is the golden ratio's fraction: odd, so no information is lost.
        self.hash = (self.hash.rotate_left(23) ^ change).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    }

    /// The outcome of a request that was applied before, with the current objects at its keys.
    fn repeated_outcome(&self, outcome: StoredOutcome, command: &Command) -> Outcome {
        match outcome {
            StoredOutcome::Applied { revision } => {
                let now = |write: &Write| self.root.get(write.key()).cloned();
                Outcome::Applied { revision, objects: command.writes.iter().map(now).collect() }
            }
            StoredOutcome::Rejected { precondition } => {
                let failed = command.preconditions.get(precondition as usize);
                let current = failed.and_then(|p| self.current_object(p));
                Outcome::Rejected { precondition: precondition as usize, current }
            }
            StoredOutcome::Fenced => Outcome::Fenced { term: self.applied_term },
        }
    }
}

/// An [`Outcome`] without its objects, remembered in case the request is repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoredOutcome {
    Applied { revision: u64 },
    Rejected { precondition: u32 },
    Fenced,
}

impl StoredOutcome {
    fn of(outcome: &Outcome) -> Self {
        match outcome {
            Outcome::Applied { revision, .. } => Self::Applied { revision: *revision },
            Outcome::Rejected { precondition, .. } => {
                Self::Rejected { precondition: *precondition as u32 }
            }
            Outcome::Fenced { .. } => Self::Fenced,
        }
    }
}

/// Maximum number of remembered request ids, regardless of the number of entries: about 5 MB.
const MAX_REMEMBERED: usize = 1 << 16;

/// The request ids of the last log entries, so that a repeated proposal is applied once. They are
/// forgotten by log index, hence at the same point on every member.
#[derive(Clone, Default)]
pub(crate) struct Remembered {
    order: VecDeque<(u64, u128)>,
    outcomes: HashMap<u128, StoredOutcome>,
    /// Ids in entries up to this index may be forgotten, so it is unknown whether a request that
    /// was sent before it was applied.
    pub(crate) forgotten: u64,
}

impl Remembered {
    pub(crate) fn get(&self, id: u128) -> Option<StoredOutcome> {
        self.outcomes.get(&id).copied()
    }

    /// Remembers the outcome of request `id`, applied at `index`; 0 means that it has no id.
    pub(crate) fn add(&mut self, id: u128, index: u64, outcome: StoredOutcome) {
        if id != 0 {
            self.order.push_back((index, id));
            self.outcomes.insert(id, outcome);
        }
    }

    fn forget_before(&mut self, index: u64) {
        let mut excess = self.order.len().saturating_sub(MAX_REMEMBERED);
        while let Some((at, id)) = self.order.pop_front_if(|(at, _)| excess > 0 || *at < index) {
            excess = excess.saturating_sub(1);
            self.outcomes.remove(&id);
            self.forgotten = at;
        }
    }

    /// Iterates over index, id and outcome in insertion order, after the first `skipped`.
    pub(crate) fn iter(
        &self,
        skipped: usize,
    ) -> impl Iterator<Item = (u64, u128, StoredOutcome)> + '_ {
        self.order.range(skipped..).map(|(index, id)| (*index, *id, self.outcomes[id]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::{Header, NewObject};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn new_object(value: u8, term: u8) -> NewObject {
        let index = [format!("t={term}").into()].into();
        let header = Header { index, terminating: value == 0, ..Header::default() };
        let json = format!(r#"{{"metadata":{{"v":{value}}}}}"#).into();
        NewObject { json, splice_at: 13, header }
    }

    fn key() -> impl Strategy<Value = Key> {
        (0..2u8, 0..2u8, 0..3u8).prop_map(|(resource, namespace, name)| {
            Key::new(&format!("r{resource}"), &format!("n{namespace}"), &format!("o{name}"))
        })
    }

    fn command() -> impl Strategy<Value = Command> {
        let write = prop_oneof![
            3 => (key(), 0..3u8, 0..2u8).prop_map(|(k, v, t)| Write::Put(k, new_object(v, t))),
            1 => key().prop_map(Write::Delete),
        ];
        let precondition = prop_oneof![
            key().prop_map(Precondition::Absent),
            (key(), 0..20u64).prop_map(|(k, r)| Precondition::RevisionIs(k, r)),
            key().prop_map(Precondition::Live),
            (0..2u8).prop_map(|t| Precondition::NoneIndexed {
                resource: "r0".into(),
                term: format!("t={t}").into(),
            }),
        ];
        (
            0..40u128,
            prop::option::weighted(0.2, 1..3u64),
            prop::collection::vec(precondition, 0..2),
            prop::collection::vec(write, 0..4),
        )
            .prop_map(|(request_id, term, preconditions, writes)| Command {
                request_id,
                term,
                preconditions,
                writes,
                stamp: None,
            })
    }

    /// A naive reference implementation: a plain map without structural sharing.
    #[derive(Default)]
    struct Model {
        revision: u64,
        objects: BTreeMap<Key, (u64, u64, NewObject)>,
        outcomes: BTreeMap<u128, StoredOutcome>,
    }

    impl Model {
        fn holds(&self, precondition: &Precondition) -> bool {
            match precondition {
                Precondition::Absent(key) => !self.objects.contains_key(key),
                Precondition::RevisionIs(key, revision) => {
                    self.objects.get(key).is_some_and(|object| object.0 == *revision)
                }
                Precondition::Live(key) => {
                    self.objects.get(key).is_some_and(|object| !object.2.header.terminating)
                }
                Precondition::NoneIndexed { resource, term } => !self
                    .objects
                    .iter()
                    .any(|(key, o)| key.resource == *resource && o.2.header.index.contains(term)),
            }
        }

        fn apply(&mut self, command: &Command, term: u64) -> StoredOutcome {
            if let Some(outcome) = self.outcomes.get(&command.request_id) {
                return *outcome;
            }
            let outcome = self.decide(command, term);
            if command.request_id != 0 {
                self.outcomes.insert(command.request_id, outcome);
            }
            outcome
        }

        fn decide(&mut self, command: &Command, term: u64) -> StoredOutcome {
            if command.term.is_some_and(|wanted| wanted != term) {
                return StoredOutcome::Fenced;
            }
            if let Some(place) = command.preconditions.iter().position(|p| !self.holds(p)) {
                return StoredOutcome::Rejected { precondition: place as u32 };
            }
            // The last write to a key wins, and an identical value keeps its revision.
            let mut last = BTreeMap::new();
            for write in &command.writes {
                last.insert(write.key().clone(), write);
            }
            let revision = self.revision + 1;
            for (key, write) in last {
                let old = self.objects.get(&key).cloned();
                let changed = match (write, old) {
                    (Write::Put(_, new), Some((_, _, old))) if *new == old => false,
                    (Write::Put(_, new), old) => {
                        let created = old.map_or(revision, |old| old.1);
                        self.objects.insert(key, (revision, created, new.clone()));
                        true
                    }
                    (Write::Delete(_), _) => self.objects.remove(&key).is_some(),
                };
                if changed {
                    self.revision = revision;
                }
            }
            StoredOutcome::Applied { revision: self.revision }
        }
    }

    fn check(state: &State, model: &Model) -> Result<(), TestCaseError> {
        prop_assert_eq!(state.root.revision, model.revision);
        let found: Vec<_> = state.root.iter().collect();
        prop_assert_eq!(found.len(), model.objects.len());
        for (object, (key, (revision, created, new))) in found.iter().zip(&model.objects) {
            prop_assert_eq!(&object.key, key);
            prop_assert_eq!((object.revision, object.created_revision), (*revision, *created));
            prop_assert!(object.equals(new));
        }
        for term in ["t=0", "t=1"] {
            let indexed = |key: &&Key| *model.objects[*key].2.header.index[0] == *term;
            let expected: Vec<_> =
                model.objects.keys().filter(|key| &*key.resource == "r0").filter(indexed).collect();
            let resource = state.root.resources.get("r0");
            let found: Vec<_> = resource.into_iter().flat_map(|r| r.indexed(term, None)).collect();
            for (place, after) in expected.iter().enumerate() {
                let rest = resource.into_iter().flat_map(|r| r.indexed(term, Some(after)));
                prop_assert!(
                    rest.map(|o| o.key.clone()).eq(expected[place + 1..].iter().copied().cloned())
                );
            }
            let current =
                |o: &Arc<Object>| state.root.get(&o.key).is_some_and(|c| Arc::ptr_eq(c, o));
            prop_assert!(found.iter().all(current), "the index points to current objects");
            prop_assert_eq!(found.iter().map(|o| &o.key).collect::<Vec<_>>(), expected);
        }
        Ok(())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]
        #[test]
        fn apply_matches_the_model(
            commands in prop::collection::vec((command(), 1..3u64), 1..40),
        ) {
            let mut state = State::default();
            let mut model = Model::default();
            let mut watched = State::default();
            for (index, (command, term)) in commands.into_iter().enumerate() {
                state.begin_entry(index as u64 + 1, term, u64::MAX);
                let before = state.root.revision;
                let expected = model.apply(&command, term);
                let applied = state.apply(command, u64::MAX);
                prop_assert_eq!(applied.outcome.as_ref().map(StoredOutcome::of), Some(expected));
                prop_assert_eq!(state.root.revision > before, !applied.events.is_empty());
                check(&state, &model)?;
                // A client that follows the events has the same objects.
                for event in &applied.events {
                    prop_assert_eq!(event.revision, before + 1);
                    let object = (event.kind == crate::EventKind::Put).then(|| event.object.clone());
                    let known = watched.root.get(&event.object.key).map(|o| o.revision);
                    prop_assert_eq!(known, event.previous.as_ref().map(|o| o.revision));
                    watched.root.set(&event.object.key, object);
                }
                watched.root.revision = state.root.revision;
                check(&watched, &model)?;
            }
        }
    }

    #[test]
    fn request_ids_expire_by_log_index_and_by_count() {
        let mut state = State::default();
        let command = |id| Command::unconditional(id, Vec::new());
        state.begin_entry(1, 1, 10);
        state.apply(command(5), 0);
        state.begin_entry(11, 1, 10);
        assert!(state.remembered.get(5).is_some());
        state.begin_entry(12, 1, 10);
        assert!(state.remembered.get(5).is_none());
        // Whether 5 was applied is not known any more, so it is not applied again.
        assert!(state.apply(command(5), 0).outcome.is_none());
        assert!(state.apply(command(6), 0).outcome.is_none());
        assert!(state.apply(command(6), 1).outcome.is_some());
        for id in 0..MAX_REMEMBERED as u128 + 10 {
            state.apply(command(id + 100), 12);
        }
        state.begin_entry(13, 1, 10);
        // Id 6 was the oldest, so it was evicted too.
        assert!(state.remembered.get(6).is_none());
        assert!(state.remembered.get(109).is_none());
        assert!(state.remembered.get(110).is_some());
        assert_eq!(state.remembered.iter(0).count(), MAX_REMEMBERED);
        let mut system = Vec::new();
        state.encode_system(&mut system);
        let mut read = State::default();
        assert_eq!(read.decode_system(&system), Some(()));
        assert_eq!(read.remembered.forgotten, 12);
        assert_eq!(State::default().decode_system(&system[1..]), None);
    }
}
