//! Sources: the tasks that supply a page with data. A source runs for as long as each render asks for its value.

use crate::console::{Console, internal_error};
use futures::FutureExt;
use rkube_cli::client::Http;
use rkube_cli::error::{Error, Result};
use rkube_process::backoff::Exponential;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::any::{Any, TypeId};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Mutex, Notify, mpsc};
use tokio::task::AbortHandle;

/// The delay before a source that lost its connection runs again.
const RECONNECT: Exponential =
    Exponential { base: Duration::from_millis(200), max: Duration::from_secs(2) };
/// The delay after any other error. The API server records each denied request.
const RETRY: Exponential =
    Exponential { base: Duration::from_secs(2), max: Duration::from_secs(30) };
/// How many messages from the browser may wait for one source.
const MAX_QUEUED_MESSAGES: usize = 1024;

/// The latest value of a source.
pub type Loaded<T> = Result<Rc<T>, Missing>;

/// Why a source has no value.
#[derive(Clone, Debug)]
pub enum Missing {
    Loading,
    Failed(Rc<Error>),
}

impl Missing {
    pub fn error(&self) -> Option<&Error> {
        match self {
            Missing::Loading => None,
            Missing::Failed(error) => Some(error),
        }
    }
}

impl From<Error> for Missing {
    fn from(error: Error) -> Self {
        Missing::Failed(Rc::new(error))
    }
}

/// The running sources of one tab.
pub struct Sources {
    link: Rc<Link>,
    /// By key and by the type of the source's closure.
    running: RefCell<HashMap<(String, TypeId), Running>>,
}

/// What the sources of one tab share.
struct Link {
    console: Rc<Console>,
    changed: Notify,
    to_browser: mpsc::Sender<String>,
}

struct Running {
    feed: Rc<dyn Any>,
    status: Rc<RefCell<Status>>,
    messages: mpsc::Sender<Value>,
    task: AbortHandle,
    is_used: bool,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

enum Status {
    Loading,
    Current,
    Failed(Rc<Error>),
}

/// A source's end of the page: it publishes values of type `T`, and exchanges messages with the browser.
pub struct Feed<T> {
    key: String,
    link: Rc<Link>,
    value: RefCell<Option<Rc<T>>>,
    status: Rc<RefCell<Status>>,
    failures: Cell<u32>,
    messages: Mutex<mpsc::Receiver<Value>>,
}

impl Sources {
    pub fn new(console: Rc<Console>, to_browser: mpsc::Sender<String>) -> Self {
        let link = Rc::new(Link { console, changed: Notify::new(), to_browser });
        Sources { link, running: RefCell::default() }
    }

    /// See [`crate::page::Page::source`].
    pub fn read<T: 'static, R>(&self, key: &str, run: R) -> Loaded<T>
    where
        R: AsyncFn(&Feed<T>) -> Result<()> + 'static,
    {
        let mut running = self.running.borrow_mut();
        let entry = running.entry((key.to_owned(), TypeId::of::<(T, R)>()));
        let source = entry.or_insert_with(|| self.start(key, run));
        source.is_used = true;
        source.feed.downcast_ref::<Feed<T>>().expect("the key includes the type").get()
    }

    fn start<T: 'static>(
        &self,
        key: &str,
        run: impl AsyncFn(&Feed<T>) -> Result<()> + 'static,
    ) -> Running {
        let (messages, receiver) = mpsc::channel(MAX_QUEUED_MESSAGES);
        let status = Rc::new(RefCell::new(Status::Loading));
        let feed = Rc::new(Feed {
            key: key.to_owned(),
            link: Rc::clone(&self.link),
            value: RefCell::new(None),
            status: Rc::clone(&status),
            failures: Cell::new(0),
            messages: Mutex::new(receiver),
        });
        let task = tokio::task::spawn_local(Rc::clone(&feed).run_with_retries(run)).abort_handle();
        Running { feed, status, messages, task, is_used: true }
    }

    /// Stops the sources that were not read since the last call.
    pub fn stop_unused(&self) {
        self.running.borrow_mut().retain(|_, source| std::mem::take(&mut source.is_used));
    }

    /// Waits until a source has changed since the last call.
    pub async fn changed(&self) {
        self.link.changed.notified().await;
    }

    pub fn is_loading(&self) -> bool {
        let running = self.running.borrow();
        running.values().any(|source| matches!(*source.status.borrow(), Status::Loading))
    }

    /// Whether a source cannot reach the API server.
    pub fn is_disconnected(&self) -> bool {
        self.running.borrow().values().any(
            |source| matches!(&*source.status.borrow(), Status::Failed(error) if is_unreachable(error)),
        )
    }

    /// Queues a message from the browser. A message for a source that has stopped is obsolete.
    pub fn deliver(&self, key: &str, message: Value) -> Result<()> {
        let running = self.running.borrow();
        let Some((_, source)) = running.iter().find(|((name, _), _)| name == key) else {
            return Ok(());
        };
        let full = |_| Error::msg("some input was dropped, because earlier input is still waiting");
        source.messages.try_send(message).map_err(full)
    }
}

impl<T> Feed<T> {
    pub fn console(&self) -> &Rc<Console> {
        &self.link.console
    }

    pub fn http(&self) -> &Http {
        &self.link.console.http
    }

    /// The latest value. While the API server is unreachable, that is the last one received.
    pub fn get(&self) -> Loaded<T> {
        match (&*self.status.borrow(), &*self.value.borrow()) {
            (Status::Failed(error), value) if value.is_none() || !is_unreachable(error) => {
                Err(Missing::Failed(Rc::clone(error)))
            }
            (_, value) => value.clone().ok_or(Missing::Loading),
        }
    }

    /// Publishes a value.
    pub fn set(&self, value: T) {
        self.value.replace(Some(Rc::new(value)));
        self.publish(Status::Current);
    }

    /// Changes the value in place and publishes it.
    pub fn update(&self, change: impl FnOnce(&mut T))
    where
        T: Clone + Default,
    {
        change(Rc::make_mut(self.value.borrow_mut().get_or_insert_default()));
        self.publish(Status::Current);
    }

    fn publish(&self, status: Status) {
        if matches!(status, Status::Current) {
            self.failures.set(0);
        }
        self.status.replace(status);
        self.link.changed.notify_one();
    }

    /// Waits for the next message that the browser sends to this source's key. Cancel safe.
    pub async fn receive<M: DeserializeOwned>(&self) -> M {
        loop {
            let Some(message) = self.messages.lock().await.recv().await else {
                return std::future::pending().await;
            };
            match serde_json::from_value(message) {
                Ok(message) => return message,
                Err(error) => self.notify(&format!("Invalid input: {error}")).await,
            }
        }
    }

    /// Sends data to the island that has this source's key. Waits while the browser is behind.
    pub async fn emit(&self, data: impl Serialize) {
        self.send(json!({"island": self.key, "data": data})).await;
    }

    /// Shows a message for a few seconds.
    pub async fn notify(&self, text: &str) {
        self.send(json!({"notice": text})).await;
    }

    async fn send(&self, message: Value) {
        // When the tab is closed, this task is about to be stopped.
        let _ = self.link.to_browser.send(message.to_string()).await;
    }

    async fn run_with_retries(self: Rc<Self>, run: impl AsyncFn(&Feed<T>) -> Result<()>) {
        loop {
            let error = match AssertUnwindSafe(run(&self)).catch_unwind().await {
                Ok(Ok(())) => return,
                Ok(Err(error)) => error,
                Err(_) => internal_error(),
            };
            let backoff = if is_unreachable(&error) { RECONNECT } else { RETRY };
            self.failures.set(self.failures.get() + 1);
            self.publish(Status::Failed(Rc::new(error)));
            tokio::time::sleep(backoff.delay(self.failures.get())).await;
        }
    }
}

fn is_unreachable(error: &Error) -> bool {
    matches!(error, Error::Unreachable(_))
}
