//! The source of a merged log: runs a follower for each container, and sends their lines to the browser in batches.
//! The browser keeps the lines, orders them and searches them.

use super::follow::{Event, Follower, Shared, Target};
use crate::source::Feed;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde::Deserialize;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

pub const MAX_STREAMS: usize = 30;
/// The number of lines that the browser keeps.
pub const MAX_LINES: usize = 5000;
const MAX_SHARE: usize = 1000;
const MAX_BATCH_LINES: usize = 500;
const BATCH_INTERVAL: Duration = Duration::from_millis(25);
/// The number of label colors in logs.css.
const COLORS: usize = 8;

#[derive(Clone, Default)]
pub struct Status {
    /// Differs for each start of the source, so that the browser knows when to discard its lines.
    pub generation: u64,
    /// Receives the containers to follow, the most important first.
    pub targets: watch::Sender<Vec<Target>>,
    /// The number of targets that are or were followed.
    pub followed: usize,
    /// Why logs cannot be read, by label.
    pub problems: BTreeMap<String, String>,
}

#[derive(Default)]
struct Generations(Cell<u64>);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Message {
    /// Requests the next batch.
    Ready,
}

/// See [`Shared::share`].
pub fn share(containers: usize) -> usize {
    MAX_SHARE.min(MAX_LINES / containers.clamp(1, MAX_STREAMS))
}

pub async fn run(feed: &Feed<Status>, namespace: &str) {
    let generations = feed.console().state::<Generations>();
    generations.0.update(|generation| generation + 1);
    let (targets, mut wanted) = watch::channel(Vec::new());
    feed.set(Status { generation: generations.0.get(), targets, ..Status::default() });
    let (events, receiver) = mpsc::channel(MAX_BATCH_LINES);
    let http = feed.http().clone();
    let namespace = namespace.to_owned();
    let shared = Rc::new(Shared { http, namespace, events, share: Cell::new(MAX_SHARE) });
    let follow = async {
        let mut slots = Slots::default();
        let mut followers = FuturesUnordered::new();
        let mut colors = (0..COLORS).cycle();
        loop {
            tokio::select! {
                Ok(()) = wanted.changed() => {}
                Some(()) = followers.next() => {}
                else => return,
            }
            let targets = wanted.borrow_and_update();
            shared.share.set(share(targets.len()));
            let added = slots.update(&targets, MAX_STREAMS - followers.len());
            for (updates, color) in added.into_iter().zip(&mut colors) {
                followers.push(Follower::new(Rc::clone(&shared), color).run(updates));
            }
            feed.update(|status| status.followed = slots.0.len());
        }
    };
    tokio::join!(follow, forward(feed, receiver));
}

async fn forward(feed: &Feed<Status>, mut receiver: mpsc::Receiver<Event>) {
    loop {
        let Message::Ready = feed.receive().await;
        let mut lines = Vec::new();
        let mut events = Vec::new();
        while lines.is_empty() && receiver.recv_many(&mut events, MAX_BATCH_LINES).await > 0 {
            for event in events.drain(..) {
                match event {
                    Event::Line(line) => lines.push(line),
                    Event::Problem { source, message } => feed.update(|status| {
                        status.problems.remove(&source);
                        status.problems.extend(message.map(|message| (source, message)));
                    }),
                }
            }
        }
        feed.emit(lines).await;
        tokio::time::sleep(BATCH_INTERVAL).await;
    }
}

/// The channels to the followers, including those that have finished, by pod name and container. The pod's UID is not
/// part of the key, because a request for a log cannot name it.
#[derive(Default)]
struct Slots(BTreeMap<(String, String), watch::Sender<Target>>);

impl Slots {
    /// Updates the followers, and returns the channels of at most `capacity` new ones.
    fn update(&mut self, targets: &[Target], capacity: usize) -> Vec<watch::Receiver<Target>> {
        let key = |target: &Target| (target.pod.clone(), target.container.clone());
        let mut previous = std::mem::take(&mut self.0);
        let mut new = Vec::new();
        for target in targets {
            match previous.remove_entry(&key(target)) {
                Some((key, slot))
                    if !slot.is_closed() || slot.borrow().pod_uid == target.pod_uid =>
                {
                    if *slot.borrow() != *target {
                        slot.send_replace(target.clone());
                    }
                    self.0.insert(key, slot);
                }
                _ => new.push(target),
            }
        }
        let mut added = Vec::new();
        for target in new {
            // Finished containers release their streams at once, so without a limit all of a large Job would be read.
            if added.len() < capacity && (!target.is_finished || self.0.len() < MAX_STREAMS) {
                let (slot, updates) = watch::channel(target.clone());
                self.0.insert(key(target), slot);
                added.push(updates);
            }
        }
        added
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn targets(count: usize, is_finished: bool) -> Vec<Target> {
        let target = |n: usize| Target { pod: n.to_string(), is_finished, ..Target::default() };
        (0..count).map(target).collect()
    }

    #[test]
    fn waiting_container_takes_the_stream_of_a_deleted_pod() {
        let mut slots = Slots::default();
        let targets = targets(3, false);
        let first = slots.update(&targets, 2);
        assert_eq!(first.len(), 2);
        assert!(slots.update(&targets[1..], 0).is_empty());
        assert!(first[0].has_changed().is_err() && !first[1].has_changed().unwrap());
        assert_eq!(slots.update(&targets[1..], 1)[0].borrow().pod, "2");
    }

    #[test]
    fn finished_containers_are_read_once_and_in_limited_number() {
        let mut slots = Slots::default();
        let mut targets = targets(100, true);
        assert_eq!(slots.update(&targets, MAX_STREAMS).len(), MAX_STREAMS);
        assert!(slots.update(&targets, MAX_STREAMS).is_empty());
        targets[0].pod_uid = "recreated".into();
        targets[99].is_finished = false;
        assert_eq!(slots.update(&targets, MAX_STREAMS).len(), 2);
    }
}
