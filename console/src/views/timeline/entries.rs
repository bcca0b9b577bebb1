//! Selects and orders what the timeline lists: changes, events, and the limits of what is known. No I/O.

use super::pods::Track;
use super::range::Window;
use crate::diff;
use crate::events::{Event, newest_first};
use jiff::{SignedDuration, Timestamp};
use rkube_wire::history::{Change, Gap, History, Operation, Origin};
use std::cmp::Reverse;

/// Applies to warnings and to other events separately.
const MAX_EVENTS: usize = 300;
/// The number of consecutive normal events that share one entry.
const MAX_RUN: usize = 12;

pub enum Entry<'a> {
    Change {
        change: &'a Change,
        can_undo: bool,
    },
    /// A warning, or consecutive normal events.
    Events(Vec<&'a Event>),
    Gap(&'a Gap),
    /// The start of the history.
    Start(Timestamp, &'a History),
    /// Entries of this description before the time were not read.
    Limit(Timestamp, &'static str),
}

/// The user's choice of entries.
pub struct Filter {
    /// In lowercase. An entry must contain each of them.
    pub words: Vec<String>,
    pub author: String,
    pub has_changes: bool,
    pub has_warnings: bool,
    pub has_normal_events: bool,
    /// The writes in which a node only renews its conditions.
    pub has_heartbeats: bool,
}

impl Filter {
    fn has_words(&self, text: impl FnOnce() -> String) -> bool {
        self.words.is_empty() || {
            let text = text().to_lowercase();
            self.words.iter().all(|word| text.contains(word))
        }
    }

    pub fn accepts_change(&self, change: &Change) -> bool {
        let Change { author, object, operation, .. } = change;
        let is_heartbeat = change.origin == Origin::Controller
            && change.effects.is_empty()
            && !change.diff.is_empty()
            && change.diff.fields.iter().all(|field| field.path.ends_with(".lastHeartbeatTime"));
        self.has_changes
            && (self.has_heartbeats || !is_heartbeat)
            && (self.author.is_empty() || self.author == author.to_string())
            && self.has_words(|| {
                let fields = Vec::from_iter(change.diff.fields.iter().flat_map(diff::texts));
                let verb = operation.past_tense();
                let fields = fields.join(" ");
                format!("{author} {} {verb} {object} {} {fields}", author.client, object.namespace)
            })
    }

    pub fn accepts_event(&self, event: &Event) -> bool {
        let Event { object, reason, message, .. } = event;
        (if event.is_warning { self.has_warnings } else { self.has_normal_events })
            && self.author.is_empty()
            && self.has_words(|| format!("{object} {} {reason} {message}", object.namespace))
    }
}

impl Entry<'_> {
    fn position(&self) -> Timestamp {
        match self {
            Entry::Change { change, .. } => change.time,
            // An event has whole seconds, and follows the change that caused it.
            Entry::Events(events) => {
                let time = events[0].time;
                let rest = 999_999_999 - i64::from(time.subsec_nanosecond());
                time.checked_add(SignedDuration::from_nanos(rest)).unwrap_or(time)
            }
            Entry::Gap(gap) => gap.from,
            Entry::Start(time, _) | Entry::Limit(time, _) => *time,
        }
    }
}

/// The entries of a window, newest first. `events` have passed the filter.
pub fn collect<'a>(
    history: Option<&'a History>,
    events: &[&'a Event],
    tracks: &[Track],
    filter: &Filter,
    window: Window,
) -> Vec<Entry<'a>> {
    let mut entries = Vec::new();
    for (is_warning, description) in [(true, "warnings"), (false, "normal events")] {
        let chosen = newest_first(events.iter().copied().filter(|e| e.is_warning == is_warning));
        entries.extend(chosen.iter().take(MAX_EVENTS).map(|event| Entry::Events(vec![event])));
        entries.extend(chosen.get(MAX_EVENTS).map(|event| Entry::Limit(event.time, description)));
    }
    if let Some(history) = history
        && filter.has_changes
    {
        for (index, change) in history.changes.iter().enumerate() {
            if window.contains(change.time) && filter.accepts_change(change) {
                let can_undo = can_undo(change, &history.changes[..index])
                    && !is_deletion_of_replica(change, tracks);
                entries.push(Entry::Change { change, can_undo });
            }
        }
        entries.extend(history.gaps.iter().filter(|gap| gap.to >= window.start).map(Entry::Gap));
        let limit = history.next.map(|_| history.changes.last().map_or(window.end, |c| c.time));
        let limit = limit.filter(|time| *time >= window.start);
        entries.extend(limit.map(|time| Entry::Limit(time, "changes")));
        let start = history.retained_since.filter(|start| *start >= window.start);
        entries.extend(start.map(|start| Entry::Start(start, history)));
    }
    entries.sort_by_key(|entry| Reverse(entry.position()));
    entries.dedup_by(|next, previous| match (next, previous) {
        (Entry::Events(next), Entry::Events(run))
            if !next[0].is_warning && !run[0].is_warning && run.len() < MAX_RUN =>
        {
            run.append(next);
            true
        }
        _ => false,
    });
    entries
}

fn is_deletion(change: &Change) -> bool {
    matches!(change.operation, Operation::Terminate | Operation::Delete)
}

/// `undo` does not create a pod that had a controller.
fn is_deletion_of_replica(change: &Change, tracks: &[Track]) -> bool {
    is_deletion(change)
        && change.object.resource == "pods"
        && tracks.iter().any(|t| t.pod.uid == change.object.uid && t.pod.owner.is_some())
}

/// Whether `undo --revert` can succeed, as far as the change and the `later` ones, newest first, show.
fn can_undo(change: &Change, later: &[Change]) -> bool {
    let object = &change.object;
    let is_secret = object.group.is_empty() && object.resource == "secrets";
    let later = later.iter().filter(|later| {
        let other = &later.object;
        (&other.group, &other.resource, &other.namespace, &other.name)
            == (&object.group, &object.resource, &object.namespace, &object.name)
    });
    match change.operation {
        _ if change.origin != Origin::User => false,
        Operation::Create => false,
        Operation::Terminate | Operation::Delete => !is_secret && later.take(1).all(is_deletion),
        Operation::Update => {
            let mut fields = change.diff.fields.iter();
            let is_overwritten = fields.clone().any(|field| {
                let mut values = later.clone().flat_map(|later| &later.diff.fields);
                let last = values.find(|last| last.path == field.path);
                last.is_some_and(|last| last.new != field.new)
            });
            !is_overwritten
                && !later.clone().any(is_deletion)
                && (!is_secret || fields.any(|field| field.path.starts_with("metadata.labels")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Operation::{Create, Delete, Update};
    use rkube_wire::diff::Diff;
    use serde_json::{Value, json};

    fn at(millisecond: i64) -> Timestamp {
        Timestamp::from_millisecond(millisecond).unwrap()
    }

    fn change(resource: &str, operation: Operation, old: Value, new: Value) -> Change {
        let mut change = Change { operation, diff: Diff::between(&old, &new), ..Change::default() };
        change.object.resource = resource.into();
        change
    }

    #[test]
    fn undo_is_offered_unless_it_must_fail() {
        let set = |key: &str, old: u8, new: u8| {
            change("configmaps", Update, json!({key: old}), json!({key: new}))
        };
        let other = |resource, operation| change(resource, operation, json!({}), json!({}));
        assert!(can_undo(&set("a", 1, 2), &[set("b", 1, 2), other("services", Delete)]));
        assert!(!can_undo(&set("a", 1, 2), &[set("a", 2, 3)]));
        assert!(can_undo(&set("a", 1, 2), &[set("a", 3, 2), set("a", 2, 3)]));
        assert!(!can_undo(&set("a", 1, 2), &[other("configmaps", Delete)]));
        assert!(!can_undo(&Change { origin: Origin::Controller, ..set("a", 1, 2) }, &[]));
        assert!(can_undo(&other("services", Delete), &[]));
        assert!(!can_undo(&other("services", Delete), &[other("services", Create)]));
        assert!(!can_undo(&other("services", Create), &[]));
        assert!(!can_undo(&other("secrets", Delete), &[]));
        assert!(!can_undo(&change("secrets", Update, json!({"data": 1}), json!({})), &[]));
    }

    #[test]
    fn events_gaps_and_the_start_are_ordered_among_the_changes() {
        let event = |second: i64, kind: &str| {
            Event::new(json!({"lastTimestamp": at(second * 1000), "type": kind})).unwrap()
        };
        let events = [event(5, "Normal"), event(9, "Normal"), event(8, "Warning"), event(6, "")];
        let history = History {
            changes: Vec::from([5400, 2000].map(|ms| Change { time: at(ms), ..Change::default() })),
            gaps: vec![Gap { from: at(3000), to: at(4000), reason: String::new() }],
            retained_since: Some(at(1000)),
            ..History::default()
        };
        let filter = Filter {
            words: Vec::new(),
            author: String::new(),
            has_changes: true,
            has_warnings: true,
            has_normal_events: true,
            has_heartbeats: true,
        };
        let window = Window { start: at(0), end: at(10_000), is_live: true };
        let entries = collect(Some(&history), &Vec::from_iter(&events), &[], &filter, window);
        let names = entries.iter().map(|entry| match entry {
            Entry::Change { .. } => "change".into(),
            Entry::Events(events) => events.len().to_string(),
            Entry::Gap(_) => "gap".into(),
            Entry::Start(..) => "start".into(),
            Entry::Limit(..) => "limit".into(),
        });
        assert_eq!(Vec::from_iter(names).join(" "), "1 1 2 change gap change start");
    }
}
