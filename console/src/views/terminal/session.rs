//! The source of a terminal: starts a shell on request, and connects it to the emulator and to the browser.

use super::keys::{self, Key};
use super::screen::{Screen, Size};
use super::shell::{KEEP_ALIVE_INTERVAL, Shell};
use crate::route::is_path_segment;
use crate::source::Feed;
use rkube_api::kinds::POD;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, interval, sleep_until};

/// The limit for input that the process has not read yet, and so for a paste.
const MAX_INPUT_BYTES: usize = 1 << 20;
const READ_BYTES: usize = 256 << 10;
/// Other tabs are served after each slice of this size.
const SLICE_BYTES: usize = 2 << 10;
/// The shortest time between two frames, and between two reads. A process that writes faster is blocked.
const FRAME_INTERVAL: Duration = Duration::from_millis(12);

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Target {
    pub pod: String,
    pub container: String,
}

#[derive(Debug)]
pub enum State {
    Idle,
    Connecting(Target),
    /// `warning` is why the shell may outlive the connection.
    Connected {
        target: Target,
        warning: Option<String>,
    },
    Exited(u8),
    FailedToStart(Target, String),
    Lost(String),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Message {
    Connect(Target),
    Disconnect,
    /// The browser can draw another frame, and has space for this size.
    Ready(Size),
    Key(Key),
    Text(String),
    Paste(String),
}

pub async fn run(feed: &Feed<State>, namespace: &str) {
    let mut session = Session { feed, size: Size::DEFAULT };
    feed.set(State::Idle);
    loop {
        if let Message::Connect(target) = session.receive().await {
            feed.set(State::Connecting(target.clone()));
            feed.set(session.connect(namespace, target).await);
        }
    }
}

struct Session<'a> {
    feed: &'a Feed<State>,
    size: Size,
}

impl Session<'_> {
    async fn receive(&mut self) -> Message {
        let message = self.feed.receive().await;
        if let Message::Ready(size) = message {
            self.size = size.clamped();
        }
        message
    }

    /// Runs a shell, and returns the state after it.
    async fn connect(&mut self, namespace: &str, target: Target) -> State {
        if !is_path_segment(&target.pod) {
            return State::FailedToStart(target, "the pod's name is invalid".into());
        }
        let path = POD.path(namespace, &target.pod);
        let start = Shell::start(self.feed.http().clone(), path, target.container.clone());
        // A start that was cancelled halfway would leave a shell without its guard.
        let mut start = tokio::task::spawn_local(start);
        let started = loop {
            tokio::select! {
                started = &mut start => break started.unwrap_or_else(|error| Err(error.to_string())),
                message = self.receive() => if let Message::Disconnect = message { return State::Idle },
            }
        };
        let shell = match started {
            Ok(shell) => shell,
            Err(error) => return State::FailedToStart(target, error),
        };
        self.feed.set(State::Connected { target, warning: shell.guard.as_ref().err().cloned() });
        self.relay(shell).await
    }

    async fn relay(&mut self, mut shell: Shell) -> State {
        let process = &mut shell.process;
        let (Some(mut stdin), Some(mut stdout), Some(sizes)) =
            (process.stdin.take(), process.stdout.take(), process.sizes.take())
        else {
            unreachable!("a process with a terminal has these streams");
        };
        let mut screen = Screen::new(self.size);
        let mut process_size = None;
        let mut input = VecDeque::new();
        let mut buffer = vec![0; READ_BYTES];
        let mut is_outdated = true;
        let mut is_browser_ready = true;
        let mut next_read = Instant::now();
        let mut next_frame = Instant::now();
        let mut keep_alive = interval(KEEP_ALIVE_INTERVAL);
        loop {
            let read = async {
                sleep_until(next_read).await;
                stdout.read(&mut buffer).await
            };
            tokio::select! {
                read = read => {
                    let Ok(length @ 1..) = read else { break };
                    next_read = Instant::now() + FRAME_INTERVAL;
                    for slice in screen.skip_invisible(&buffer[..length]).chunks(SLICE_BYTES) {
                        // A process that does not read its input misses the responses.
                        enqueue(&mut input, &screen.feed(slice));
                        tokio::task::yield_now().await;
                    }
                    is_outdated = true;
                }
                written = stdin.write(input.as_slices().0), if !input.is_empty() => {
                    // After an error, the output ends too.
                    input.drain(..written.unwrap_or(input.len()));
                }
                Ok(permit) = sizes.reserve(), if process_size != Some(self.size) => {
                    permit.send((self.size.columns, self.size.rows));
                    screen.resize(self.size);
                    process_size = Some(self.size); is_outdated = true;
                }
                () = sleep_until(next_frame), if is_outdated && is_browser_ready => {
                    self.feed.emit(screen.frame()).await;
                    is_outdated = false; is_browser_ready = false;
                    next_frame = Instant::now() + FRAME_INTERVAL;
                }
                _ = keep_alive.tick() => shell.keep_alive().await,
                message = self.receive() => match message {
                    Message::Disconnect => return State::Idle,
                    Message::Ready(_) => is_browser_ready = true,
                    message => if !enqueue(&mut input, &encode(message, &screen)) {
                        let notice = "Not sent: the terminal accepts at most 1 MiB of input at a time.";
                        self.feed.notify(notice).await;
                    }
                },
            }
        }
        self.feed.emit(screen.frame()).await;
        shell.wait().await.map_or_else(State::Lost, State::Exited)
    }
}

/// The input for the process that a message stands for.
fn encode(message: Message, screen: &Screen) -> String {
    let terminal = screen.terminal();
    match message {
        Message::Key(key) => key.encode(terminal.cursor_key_app_mode()).unwrap_or_default(),
        Message::Text(text) => keys::plain_text(&text),
        Message::Paste(text) => keys::paste(&text, terminal.bracketed_paste_mode()),
        Message::Connect(_) | Message::Disconnect | Message::Ready(_) => String::new(),
    }
}

/// Adds all of the text or none of it, and returns which.
fn enqueue(input: &mut VecDeque<u8>, text: &str) -> bool {
    let fits = input.len() + text.len() <= MAX_INPUT_BYTES;
    if fits {
        input.extend(text.as_bytes());
    }
    fits
}
