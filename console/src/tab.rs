//! The WebSocket of one browser tab: it receives URLs and messages, and sends the page whenever it changes.

use crate::console::Console;
use crate::layout;
use crate::page::Page;
use crate::route::Route;
use crate::source::Sources;
use futures::{SinkExt, StreamExt};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::{Value, json};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::{Message, Result};

/// The shortest time between two renders.
const RENDER_INTERVAL: Duration = Duration::from_millis(30);
/// After a slow render, the next one waits this many times its duration.
const IDLE_FACTOR: u32 = 4;
/// How long the previous page stays while the next one loads. Placeholders that show only briefly would flicker.
const PLACEHOLDER_DELAY: Duration = Duration::from_millis(100);
/// How many messages for islands may wait for the browser.
const MAX_QUEUED_MESSAGES: usize = 16;

pub type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// A message from the browser.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Request {
    /// Shows a URL. The pages for it carry `visit`, so that the browser can discard those of an earlier URL.
    Open {
        url: String,
        visit: u64,
    },
    Send {
        to: String,
        message: Value,
    },
}

struct Tab {
    page: Page,
    /// `None` until the browser has sent its URL.
    visit: Option<u64>,
    /// The last page sent.
    sent: String,
    is_outdated: bool,
    next_render: Instant,
    /// Until this time, a page that is still loading is not sent.
    held_until: Instant,
}

/// Serves an authenticated tab until it is closed.
pub async fn serve(console: Rc<Console>, socket: &mut Socket) -> Result<()> {
    let (to_browser, mut emitted) = mpsc::channel(MAX_QUEUED_MESSAGES);
    let sources = Sources::new(Rc::clone(&console), to_browser);
    let now = Instant::now();
    let mut tab = Tab {
        page: Page { console, route: Route::default(), sources },
        visit: None,
        sent: String::new(),
        is_outdated: false,
        next_render: now,
        held_until: now,
    };
    loop {
        let reply = tokio::select! {
            message = socket.next() => match message.transpose()? {
                Some(Message::Text(text)) => tab.handle(&text).err().map(|text| json!({"notice": text}).to_string()),
                Some(_) => None,
                None => return Ok(()),
            },
            () = tab.page.sources.changed(), if !tab.is_outdated => {
                tab.is_outdated = true;
                None
            }
            () = sleep_until(tab.next_render), if tab.is_outdated => tab.render(),
            message = emitted.recv() => message,
        };
        if let Some(reply) = reply {
            socket.send(Message::text(reply)).await?;
        }
    }
}

impl Tab {
    /// The error is a message for the user.
    fn handle(&mut self, text: &str) -> Result<(), String> {
        match serde_json::from_str(text).map_err(|error| format!("Invalid input: {error}"))? {
            Request::Open { url, visit } => {
                // No view has this path.
                let route = Route::parse(&url).or_else(|| Route::parse("/invalid"));
                self.page.route = route.unwrap_or_default();
                self.visit = Some(visit);
                self.is_outdated = true;
                self.next_render = Instant::now();
                self.held_until = self.next_render + PLACEHOLDER_DELAY;
                Ok(())
            }
            Request::Send { to, message } => {
                self.page.sources.deliver(&to, message).map_err(|error| error.unprefixed())
            }
        }
    }

    /// Renders the page, and returns the message with it if it should be sent.
    fn render(&mut self) -> Option<String> {
        let started = Instant::now();
        let view = layout::render(&self.page);
        self.page.sources.stop_unused();
        if started < self.held_until && self.page.sources.is_loading() {
            self.next_render = Instant::now() + RENDER_INTERVAL / 3;
            return None;
        }
        let html = view.body.into_string();
        let message = json!({"visit": self.visit, "title": view.title, "html": html}).to_string();
        self.is_outdated = false;
        self.held_until = started;
        self.next_render = Instant::now() + RENDER_INTERVAL.max(started.elapsed() * IDLE_FACTOR);
        (message != self.sent).then(|| {
            self.sent.clone_from(&message);
            message
        })
    }
}
