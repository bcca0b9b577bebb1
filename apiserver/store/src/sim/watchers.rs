//! Simulated watchers. Each watches a scope on one member, occasionally moves to another member, and must receive
//! exactly the history since its start.

use super::check::{Change, number};
use super::member::Process;
use super::plan::MS;
use super::{SimEvent, World};
use crate::error::WatchError;
use crate::event::{Event, EventKind};
use crate::object::{Key, Scope};
use crate::watch::Watch;
use std::sync::Arc;

pub(super) struct Watcher {
    scope: Scope,
    /// All events in scope up to this revision have been delivered.
    at: u64,
    /// The revision of the last bookmark.
    bookmark: u64,
    /// The member and boot number that the watcher is connected to.
    on: Option<(u64, u64)>,
    watch: Option<Watch>,
    /// Mean time between two polls.
    every: u64,
    began: bool,
}

impl World {
    pub(super) fn add_watcher(&mut self) {
        let scope = match self.watchers.len() {
            0 => Scope::all("pods"),
            1 => Scope::namespace("pods", "x"),
            _ => Scope::object(&Key::new("pods", "x", "k0")),
        };
        let every = self.random.between(5, 200) * MS;
        let watcher =
            Watcher { scope, at: 0, bookmark: 0, on: None, watch: None, every, began: false };
        self.watchers.push(watcher);
        self.at(0, SimEvent::Watch(self.watchers.len() - 1));
    }

    pub(super) fn poll_watcher(&mut self, place: usize) {
        let wait = self.random.around(self.watchers[place].every);
        self.at(wait, SimEvent::Watch(place));
        let working = self.working();
        let on = self.watchers[place].on;
        let there = on.filter(|(id, boot)| {
            let boots = self.machines.get(id).and_then(|m| m.process.as_ref()).map(|p| p.boot);
            boots == Some(*boot)
        });
        let hops = self.random.permille(20);
        let id = match there {
            Some((id, _)) if !hops => id,
            _ => {
                if let Some(id) = self.random.pick(&working) {
                    self.watch_at(place, id);
                }
                return;
            }
        };
        if working.contains(&id) {
            self.deliver(place, id);
            self.check_oldest_watch(place, id);
        }
    }

    /// Resumes the watcher at a member, from the watcher's revision.
    fn watch_at(&mut self, place: usize, id: u64) {
        let Some(p) = self.machines.get(&id).and_then(|m| m.process.as_ref()) else { return };
        let watcher = &mut self.watchers[place];
        watcher.watch = None;
        watcher.on = None;
        let boot = p.boot;
        match p.history.watch(watcher.scope.clone(), watcher.at, p.revision) {
            Ok(watch) => {
                watcher.watch = Some(watch);
                watcher.on = Some((id, boot));
                let resumed = std::mem::replace(&mut watcher.began, true);
                self.count(if resumed { "resumed watch" } else { "watch" });
            }
            // This member is behind. The watcher retries later, possibly at another member.
            Err(WatchError::Future { .. }) => self.count("watch of the future"),
            Err(WatchError::Compacted { .. }) => {
                // Relist, unless that would move the watcher back in time.
                if p.revision >= watcher.at {
                    watcher.at = p.revision;
                    watcher.bookmark = p.revision;
                }
                self.count("watch compacted");
            }
        }
    }

    fn deliver(&mut self, place: usize, id: u64) {
        let watcher = &mut self.watchers[place];
        let Some(watch) = &mut watcher.watch else { return };
        // A bookmark that is requested while events are pending must neither cover them nor hold them back.
        let early = watch.progress();
        let Ok(events) = watch.try_batch() else {
            watcher.watch = None;
            watcher.on = None;
            return self.count("lagged watch");
        };
        let bookmark = watch.progress();
        let after = watcher.at;
        let until = events.last().map_or(watcher.at, |e| e.revision);
        let got = got(&events);
        let expected = self.check.events(&watcher.scope, after, until);
        let same = got == expected;
        let early_ahead = !self.check.events(&watcher.scope, after, early).is_empty();
        let ahead = !self.check.events(&watcher.scope, until, bookmark).is_empty();
        let back = bookmark < watcher.bookmark || bookmark < until;
        watcher.at = until.max(bookmark);
        watcher.bookmark = bookmark;
        let boundary = self.check.head();
        if early_ahead {
            self.fail(id, &format!("a bookmark reports {early} before {got:?}"));
        }
        if !same {
            self.fail(id, &format!("a watch from {after} got {got:?}, not {expected:?}"));
        }
        // More events may be pending after the batch, in which case the bookmark does not advance.
        if (ahead && bookmark > until) || back || bookmark > boundary {
            self.fail(id, &format!("a bookmark reports {bookmark} after {until}, head {boundary}"));
        }
        if !got.is_empty() {
            self.note(id, "watched", until, got.len() as u64);
        }
    }

    /// Checks that a watch from the start of the member's history, or from just before it, either gets all later events
    /// or is rejected.
    fn check_oldest_watch(&self, place: usize, id: u64) {
        let Some(p) = self.machines.get(&id).and_then(|m| m.process.as_ref()) else { return };
        let scope = &self.watchers[place].scope;
        let oldest = p.history.complete_since();
        for from in [oldest.saturating_sub(1), oldest] {
            if let Ok(watch) = p.history.watch(scope.clone(), from, p.revision) {
                self.check_watch(id, from, watch);
            }
        }
    }

    /// Opens a watch of each scope at the member's revision.
    pub(super) fn watches_at(&self, p: &Process, revision: u64) -> Vec<Watch> {
        let scopes = self.watchers.iter().map(|watcher| watcher.scope.clone());
        scopes.filter_map(|scope| p.history.watch(scope, revision, revision).ok()).collect()
    }

    /// Checks that a watch either gets the correct events or reports that it has missed some.
    pub(super) fn check_watch(&self, id: u64, from: u64, mut watch: Watch) {
        let Ok(events) = watch.try_batch() else { return };
        let got = got(&events);
        let until = watch.progress();
        let expected = self.check.events(watch.scope(), from, until);
        if got != expected {
            self.fail(id, &format!("a watch opened at {from} got {got:?}, not {expected:?}"));
        }
    }
}

/// Converts events into the form of the checker's history.
fn got(events: &[Arc<Event>]) -> Vec<(u64, Change)> {
    let got = events.iter().map(|event| {
        let value = (event.kind == EventKind::Put).then(|| number(&event.object));
        (event.revision, Change { key: event.object.key.clone(), value })
    });
    got.collect()
}
