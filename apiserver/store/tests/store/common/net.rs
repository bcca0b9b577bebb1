//! An in-process network of channels between members. The including module must have `Member`, `Store` and `Transport`
//! in scope, because unit tests and integration tests import them by different paths.

use super::{Member, Store, Transport};
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

type Inboxes = HashMap<u64, UnboundedSender<(u64, Bytes)>>;

/// The inboxes of the reachable members.
#[derive(Clone, Default)]
pub struct Net(pub Arc<Mutex<Inboxes>>);

struct Link {
    net: Net,
    from: u64,
}

impl Transport for Link {
    fn send(&mut self, to: u64, frame: Bytes) {
        let reachable = self.net.0.lock().unwrap();
        if reachable.contains_key(&self.from)
            && let Some(inbox) = reachable.get(&to)
        {
            let _ = inbox.send((self.from, frame));
        }
    }

    fn set_members(&mut self, _members: &[Member]) {}
}

impl Net {
    pub fn connect(&self, store: &Store) {
        let id = store.identity().member_id;
        let (inbox, mut frames) = unbounded_channel();
        // Replacing the inbox ends the old task, which drops its store handle.
        self.0.lock().unwrap().insert(id, inbox);
        let receiver = store.clone();
        tokio::spawn(async move {
            while let Some((from, frame)) = frames.recv().await {
                receiver.receive(from, frame).await;
            }
        });
        store.connect(Box::new(Link { net: self.clone(), from: id }));
    }
}
