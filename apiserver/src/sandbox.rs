//! The state that distinguishes the API server of a plan from a real one: the base of its store, the log of its
//! changes, and the side effects that it has skipped. See [`crate::plans`].

use crate::storage::Storage;
use parking_lot::Mutex;
use rkube_store::{Event, EventKind, ForkLimits, Key, Object, View};
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Notify;

/// The maximum number of distinct entries in [`Sandbox::skipped`].
const MAX_SKIPPED: usize = 100;
/// The maximum number of admission webhook calls of one plan, so that it cannot flood a real webhook.
const MAX_WEBHOOK_CALLS: usize = 5000;

tokio::task_local! {
    /// Set while a request of the plan's user is handled.
    static BY_USER: ();
}

/// Handles a request of the plan's user, whose writes become [`Change::by_user`].
pub async fn as_user<F: Future>(request: F) -> F::Output {
    BY_USER.scope((), request).await
}

/// Whether the current task is in [`as_user`].
pub fn is_user() -> bool {
    BY_USER.try_with(|()| ()).is_ok()
}

/// A change of one object in the copy.
#[derive(Clone, Debug)]
pub struct Change {
    pub revision: u64,
    /// Whether a request of the user wrote it, and not a component.
    pub by_user: bool,
    /// `None` if the object was created.
    pub before: Option<Arc<Object>>,
    /// `None` if the object was deleted.
    pub after: Option<Arc<Object>>,
    object: Arc<Object>,
}

impl Change {
    /// The object after the change, or its last state if it was deleted.
    pub fn object(&self) -> &Arc<Object> {
        &self.object
    }
}

/// Something that the real cluster would have done.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Skipped {
    /// A noun phrase, such as `admission webhook "policy.example.com"`.
    pub what: String,
    /// The reason, as a clause.
    pub why: String,
}

#[derive(Default)]
struct Log {
    changes: Vec<Change>,
    /// The revisions that the user's requests wrote.
    by_user: HashSet<u64>,
}

impl Log {
    fn add(&mut self, event: &Event, by_user: bool) {
        let object = Arc::clone(&event.object);
        if by_user {
            self.by_user.insert(event.revision);
        }
        let after = (event.kind == EventKind::Put).then(|| Arc::clone(&object));
        let before = event.previous.clone();
        self.changes.push(Change { revision: event.revision, by_user, before, after, object });
    }
}

/// The store of one plan, and its records.
pub struct Sandbox {
    storage: Storage,
    base: View,
    /// Whether the user may read every object of the real cluster.
    user_reads_all: bool,
    log: Arc<Mutex<Log>>,
    skipped: Mutex<BTreeSet<Skipped>>,
    admission_calls: AtomicUsize,
    pending_calls: AtomicUsize,
    idle: Notify,
}

impl Sandbox {
    /// Forks the current state of `real`.
    pub fn new(real: &Storage, limits: ForkLimits, user_reads_all: bool) -> Self {
        let log = Arc::new(Mutex::new(Log::default()));
        let written = Arc::clone(&log);
        let observer = move |events: &[Arc<Event>]| {
            let mut log = written.lock();
            events.iter().for_each(|event| log.add(event, is_user()));
        };
        let storage = real.fork(limits, Box::new(observer));
        Sandbox {
            base: storage.view(),
            storage,
            user_reads_all,
            log,
            skipped: Mutex::default(),
            admission_calls: AtomicUsize::new(0),
            pending_calls: AtomicUsize::new(0),
            idle: Notify::new(),
        }
    }

    pub fn storage(&self) -> &Storage {
        &self.storage
    }

    /// The real state that was copied.
    pub fn base(&self) -> &View {
        &self.base
    }

    /// The changes in the order in which they were applied, without the first `skip`.
    pub fn changes(&self, skip: usize) -> Vec<Change> {
        self.log.lock().changes.get(skip..).unwrap_or_default().to_vec()
    }

    /// Whether a request of the user created the object.
    pub fn is_created_by_user(&self, object: &Object) -> bool {
        self.log.lock().by_user.contains(&object.created_revision)
    }

    /// Whether this version of an object was copied from the real cluster.
    pub fn is_real(&self, object: &Object) -> bool {
        object.revision <= self.base.revision()
    }

    /// Records something that is not simulated.
    pub fn skip(&self, what: impl Into<String>, why: &str) {
        let mut skipped = self.skipped.lock();
        let entry = Skipped { what: what.into(), why: why.into() };
        if skipped.len() < MAX_SKIPPED {
            skipped.insert(entry);
        } else if !skipped.contains(&entry) {
            let why = format!("a plan lists at most {MAX_SKIPPED}");
            skipped.insert(Skipped { what: "further side effects".into(), why });
        }
    }

    pub fn skipped(&self) -> Vec<Skipped> {
        self.skipped.lock().iter().cloned().collect()
    }

    /// The state from which admission policies and their bindings, in these resources, take effect. A policy can quote
    /// any object in its messages, so the plan's own apply only for a user who may read everything.
    pub fn policies(&self, resources: &[String]) -> View {
        let view = self.storage.view();
        if self.user_reads_all {
            return view;
        }
        if resources.iter().any(|resource| !view.mark(resource).is_same(&self.base.mark(resource)))
        {
            let why = "they take effect only for a user who may read all objects";
            self.skip("changes to admission policies", why);
        }
        self.base.clone()
    }

    /// Whether the plan has created, changed or deleted a Service.
    pub fn has_changed_service(&self, namespace: &str, name: &str) -> bool {
        let key = Key::new("services", namespace, name);
        let revision = |view: &View| view.get(&key).map(|service| service.revision);
        revision(&self.base) != revision(&self.storage.view())
    }

    /// Counts a call of an admission webhook.
    ///
    /// # Errors
    /// The reason to skip the call.
    pub fn count_admission_call(&self) -> Result<(), String> {
        if self.admission_calls.fetch_add(1, Ordering::Relaxed) < MAX_WEBHOOK_CALLS {
            Ok(())
        } else {
            Err(format!("a plan calls webhooks at most {MAX_WEBHOOK_CALLS} times"))
        }
    }

    /// Keeps the copy from counting as idle while it waits for another server.
    pub fn pending_call(&self) -> PendingCall<'_> {
        self.pending_calls.fetch_add(1, Ordering::Relaxed);
        PendingCall(self)
    }

    /// Reports that the plan's runtime has no task to run.
    pub fn notify_parked(&self) {
        if self.pending_calls.load(Ordering::Relaxed) == 0 {
            self.idle.notify_waiters();
        }
    }

    /// Completes when the plan's runtime next has no task to run and no call is pending.
    pub async fn idle(&self) {
        self.idle.notified().await;
    }
}

/// See [`Sandbox::pending_call`].
pub struct PendingCall<'a>(&'a Sandbox);

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        self.0.pending_calls.fetch_sub(1, Ordering::Relaxed);
    }
}
