//! Reads the log of one container, across its restarts and across broken streams.

use crate::ansi::{self, Run};
use crate::app::Exit;
use jiff::{SignedDuration, Timestamp};
use rkube_cli::client::Http;
use rkube_cli::error::Error;
use rkube_cli::logs::{self, LongLines, Novelty, Position};
use rkube_wire::diagnostics::DELETED_POD_PARAMETER;
use serde::Serialize;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

const RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(8);
/// The time for reading the rest of a deleted pod's log. The pod's node may be unreachable.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The rest of a longer line is dropped.
const MAX_LINE_BYTES: usize = 8 << 10;
/// For the rate limit, this many bytes count as one more line.
const BYTES_PER_LINE: usize = 1024;

/// A container that has started, as its pod's status describes it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Target {
    pub pod: String,
    pub pod_uid: String,
    pub container: String,
    /// The name of the source in the merged log.
    pub label: String,
    pub restarts: i64,
    pub is_running: bool,
    /// Whether the container will not run again.
    pub is_finished: bool,
    pub last_exit: Option<Exit>,
}

/// A line of the merged log.
#[derive(Debug, Serialize)]
pub struct Line {
    /// In RFC 3339 format with nine decimals, so that the order of the texts is that of the times.
    pub time: String,
    pub source: String,
    pub color: usize,
    pub runs: Vec<Run>,
    /// A remark of the console, which follows the container's text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

#[derive(Debug)]
pub enum Event {
    Line(Line),
    /// A log cannot be read, or can be read again.
    Problem {
        source: String,
        message: Option<String>,
    },
}

/// What the followers of one merged log have in common.
pub struct Shared {
    pub http: Http,
    pub namespace: String,
    pub events: mpsc::Sender<Event>,
    /// For each container, the number of lines with which its log starts, and the limit of lines per second.
    pub share: Cell<usize>,
}

/// Why a response was not read to its end.
enum Interruption {
    Failed(Error),
    /// The container writes faster than its share, or than the browser receives.
    Flood,
}

pub struct Follower {
    shared: Rc<Shared>,
    target: Target,
    color: usize,
    position: Option<Position>,
    /// Whether a response with lines was not read to its end, so that the next one must contain the position.
    is_interrupted: bool,
    /// The restart count up to which previous instances have been read. `None` after a broken stream, because the
    /// pod's status may then lack a restart.
    restarts: Option<i64>,
    reported_exit: Option<Exit>,
    has_problem: bool,
}

impl Follower {
    pub fn new(shared: Rc<Shared>, color: usize) -> Self {
        Follower {
            shared,
            target: Target::default(),
            color,
            position: None,
            is_interrupted: false,
            restarts: Some(0),
            reported_exit: None,
            has_problem: false,
        }
    }

    /// Runs until the container has finished, or until `updates` closes because the pod was deleted.
    pub async fn run(mut self, mut updates: watch::Receiver<Target>) {
        let mut delay = RETRY_DELAY;
        let is_complete = loop {
            self.target = updates.borrow_and_update().clone();
            let mut deletion = updates.clone();
            let drain_deadline = async {
                while deletion.changed().await.is_ok() {}
                sleep(DRAIN_TIMEOUT).await;
            };
            let result = tokio::select! {
                result = self.read_instances() => result,
                () = drain_deadline => break false,
            };
            let pause = match &result {
                Ok(()) if self.target.is_finished => break true,
                Ok(()) if !self.target.is_running => Duration::MAX,
                Ok(()) | Err(Interruption::Flood) => {
                    delay = RETRY_DELAY;
                    delay
                }
                Err(Interruption::Failed(error)) => {
                    if self.position.is_some() {
                        self.restarts = None;
                    }
                    // The watch is about to report the deletion of a pod that was not found.
                    if !error.is_not_found() || delay > RETRY_DELAY {
                        self.report_problem(Some(error.unprefixed())).await;
                    }
                    let next = MAX_RETRY_DELAY.min(2 * delay);
                    std::mem::replace(&mut delay, next)
                }
            };
            if let Ok(Err(_)) = timeout(pause, updates.changed()).await {
                break result.is_ok();
            }
        };
        if !is_complete {
            self.read_deleted().await;
        }
        self.report_problem(None).await;
    }

    /// Reads the container's previous instance if that is new, and then the current one.
    async fn read_instances(&mut self) -> Result<(), Interruption> {
        let is_running = self.target.is_running;
        if Some(self.target.restarts) > self.restarts {
            match self.read("previous", true).await {
                Err(Interruption::Failed(error)) if is_unavailable(&error) => {}
                other => other?,
            }
        }
        // The count also decreases, when a StatefulSet's pod is replaced.
        self.restarts = Some(self.target.restarts);
        if is_running {
            self.report_exit().await;
        }
        self.read("follow", is_running).await?;
        self.report_exit().await;
        Ok(())
    }

    /// Reads what the node has kept of a deleted pod. Only rkube's nodes keep anything.
    async fn read_deleted(&mut self) {
        let result = timeout(DRAIN_TIMEOUT, self.read(DELETED_POD_PARAMETER, true)).await;
        if !matches!(result, Ok(Ok(()))) {
            let time = self.position.map_or_else(Timestamp::now, |position| position.newest);
            self.send(time, "", Some("The pod was deleted. Its last lines may be missing.".into()))
                .await;
        }
    }

    /// Sends one request, and forwards the lines after the position.
    async fn read(&mut self, option: &str, value: bool) -> Result<(), Interruption> {
        let needs_tail = self.position.is_none() || self.is_interrupted;
        let request = logs::Request {
            namespace: &self.shared.namespace,
            pod: &self.target.pod,
            container: &self.target.container,
            instance: (option, value),
            position: self.position,
            since: None,
            tail: needs_tail.then(|| self.shared.share.get() as u64),
            long_lines: LongLines::Shorten(MAX_LINE_BYTES),
            has_records: false,
        };
        let mut response = request.send(&self.shared.http).await.map_err(Interruption::Failed)?;
        self.report_problem(None).await;
        let expects_position = self.is_interrupted;
        let mut allowance = Allowance::default();
        let mut is_empty = true;
        loop {
            let start = Instant::now();
            let Some(lines) = response.next().await.map_err(Interruption::Failed)? else { break };
            is_empty &= lines.is_empty();
            allowance.refill(start.elapsed(), self.shared.share.get());
            for line in lines {
                let bytes = line.text.len() + line.dropped_bytes;
                if self.forward(line, expects_position).await?
                    && !allowance.spend(bytes, self.shared.share.get())
                {
                    return Err(Interruption::Flood);
                }
            }
        }
        self.is_interrupted &= is_empty;
        Ok(())
    }

    /// Returns whether the line is new.
    async fn forward(
        &mut self,
        line: logs::Line,
        expects_position: bool,
    ) -> Result<bool, Interruption> {
        let text = String::from_utf8_lossy(&line.text);
        let Some(time) = line.time else { return Err(Interruption::Failed(Error::msg(text))) };
        self.is_interrupted = true;
        match line.novelty {
            Novelty::Repeated => return Ok(false),
            Novelty::NewAfterGap if expects_position => {
                let note = "Lines were skipped here, because too many arrived at once.";
                self.send(time, "", Some(note.into())).await;
            }
            Novelty::New | Novelty::NewAfterGap => {}
        }
        let note = (line.dropped_bytes > 0).then(|| format!("… {} more bytes", line.dropped_bytes));
        self.send(time, &text, note).await;
        self.position = Some(Position::advance(self.position, time));
        Ok(true)
    }

    async fn report_exit(&mut self) {
        if self.reported_exit == self.target.last_exit {
            return;
        }
        self.reported_exit.clone_from(&self.target.last_exit);
        let Some(Exit { code, reason, time: Some(time) }) = &self.reported_exit else { return };
        // A status has whole seconds, and the note belongs after the last line of that second.
        let second_end = time.checked_add(SignedDuration::from_secs(1)).unwrap_or(*time);
        let time = self.position.map_or(*time, |position| position.newest.clamp(*time, second_end));
        let reason = match reason.as_str() {
            "" | "Completed" | "Error" => String::new(),
            reason => format!(" ({reason})"),
        };
        self.send(time, "", Some(format!("The container exited with code {code}{reason}."))).await;
    }

    async fn report_problem(&mut self, message: Option<String>) {
        if std::mem::replace(&mut self.has_problem, message.is_some()) || message.is_some() {
            self.emit(Event::Problem { source: self.target.label.clone(), message }).await;
        }
    }

    async fn send(&self, time: Timestamp, text: &str, note: Option<String>) {
        let time = format!("{time:.9}");
        let source = self.target.label.clone();
        let line = Line { time, source, color: self.color, runs: ansi::parse_line(text), note };
        self.emit(Event::Line(line)).await;
    }

    async fn emit(&self, event: Event) {
        // The receiver is dropped together with the followers.
        let _ = self.shared.events.send(event).await;
    }
}

/// Whether the node no longer has a log. Upstream's kubelet reports that in the body of a successful response.
fn is_unavailable(error: &Error) -> bool {
    matches!(error, Error::Message(_))
        || error.status().is_some_and(|s| matches!(s.code, 400 | 404))
}

/// A token bucket that holds the lines of three seconds. Only the time spent waiting for the container refills it, so
/// it also runs empty if the browser is too slow.
#[derive(Default)]
struct Allowance {
    spent: f64,
}

impl Allowance {
    fn refill(&mut self, waited: Duration, lines_per_second: usize) {
        self.spent = (self.spent - waited.as_secs_f64() * lines_per_second as f64).max(0.0);
    }

    /// Accounts for a line, and returns whether further lines are allowed.
    fn spend(&mut self, bytes: usize, lines_per_second: usize) -> bool {
        self.spent += (1 + bytes / BYTES_PER_LINE) as f64;
        self.spent < 3.0 * lines_per_second as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;
    use http::{Request, Response};
    use http_body_util::StreamBody;
    use hyper::body::{Bytes, Frame};
    use std::io;

    /// Ends a response with an error.
    const BREAK: &str = "<break>";
    const NOT_FOUND: &str = "<404>";

    /// A response with one line for each word, whose first character is its second.
    fn log(words: &str) -> String {
        words
            .split(' ')
            .map(|word| format!("1970-01-01T00:00:0{}.5Z {word}\n", &word[..1]))
            .collect()
    }

    fn exit(code: i64, second: i64) -> Option<Exit> {
        Some(Exit { code, reason: "Error".into(), time: Timestamp::from_second(second).ok() })
    }

    /// Runs a follower to its end. Each step is the expected end of a query, the response, and the container's status
    /// from then on; `None` deletes the pod. Returns the texts and notes.
    async fn follow(
        target: Target,
        steps: Vec<(&'static str, String, Option<Target>)>,
    ) -> Vec<String> {
        let (status, updates) = watch::channel(target);
        let mut steps = steps.into_iter();
        let mut status = Some(status);
        let respond = move |request: Request<kube::client::Body>| {
            let (query, body, next) = steps.next().expect("no further request");
            assert_eq!(
                request.uri().query().unwrap().split_once("timestamps=true&").unwrap().1,
                query
            );
            match next {
                Some(next) if next == *status.as_ref().unwrap().borrow() => {}
                Some(next) => drop(status.as_ref().unwrap().send_replace(next)),
                None => status = None,
            }
            let piece = Ok(Frame::data(Bytes::from(body.replace(BREAK, ""))));
            let error = body.ends_with(BREAK).then(|| Err(io::Error::other("reset")));
            let pieces = StreamBody::new(futures::stream::iter([piece].into_iter().chain(error)));
            std::future::ready(
                Response::builder().status(if body == NOT_FOUND { 404 } else { 200 }).body(pieces),
            )
        };
        let client = kube::Client::new(tower::service_fn(respond), "default");
        let http = testing::page_with_client("/", client).console.http.clone();
        let (events, mut receiver) = mpsc::channel(100);
        let shared = Shared { http, namespace: "default".into(), events, share: Cell::new(2) };
        Follower::new(Rc::new(shared), 0).run(updates).await;
        let mut texts = Vec::new();
        while let Some(event) = receiver.recv().await {
            if let Event::Line(line) = event {
                texts.extend(line.runs.into_iter().map(|run| run.text).chain(line.note));
            }
        }
        texts
    }

    fn running() -> Target {
        Target { is_running: true, ..Target::default() }
    }

    #[tokio::test]
    async fn log_continues_after_a_broken_stream_and_a_restart_that_is_reported_late() {
        let restarted = Target { restarts: 1, last_exit: exit(1, 3), ..running() };
        let steps = vec![
            ("follow=true&tailLines=2", log("1a 2b") + "1970-01-01T00:0" + BREAK, Some(running())),
            (
                "previous=true&sinceTime=1970-01-01T00%3A00%3A02Z&tailLines=2",
                log("2b 2c 3d"),
                Some(running()),
            ),
            ("follow=true&sinceTime=1970-01-01T00%3A00%3A03Z", log("4e"), Some(restarted.clone())),
            ("previous=true&sinceTime=1970-01-01T00%3A00%3A04Z", String::new(), Some(restarted)),
            ("follow=true&sinceTime=1970-01-01T00%3A00%3A04Z", log("4e"), None),
        ];
        let expected = ["1a", "2b", "2c", "3d", "4e", "The container exited with code 1."];
        assert_eq!(follow(running(), steps).await, expected);
    }

    #[tokio::test]
    async fn crashed_instance_appears_once_if_it_is_both_previous_and_current() {
        let crashed = Target { restarts: 4, last_exit: exit(2, 1), ..Target::default() };
        let steps = vec![
            ("previous=true&tailLines=2", log("1a"), Some(crashed.clone())),
            ("follow=false&sinceTime=1970-01-01T00%3A00%3A01Z", log("1a"), None),
        ];
        assert_eq!(follow(crashed, steps).await, ["1a", "The container exited with code 2."]);
    }

    #[tokio::test]
    async fn flood_is_skipped_with_a_note() {
        let steps = vec![
            ("follow=true&tailLines=2", log("1a 1b 1c 1d 1e 1f 1g 1h 1i"), Some(running())),
            ("follow=true&sinceTime=1970-01-01T00%3A00%3A01Z&tailLines=2", log("9z"), None),
        ];
        let texts = follow(running(), steps).await;
        assert_eq!(
            texts[5..],
            ["1f", "Lines were skipped here, because too many arrived at once.", "9z"]
        );
    }

    #[tokio::test]
    async fn rest_of_a_deleted_pod_is_read_or_reported_as_missing() {
        let missing = "The pod was deleted. Its last lines may be missing.";
        for (response, expected) in [(log("1a 2b"), "2b"), (NOT_FOUND.into(), missing)] {
            let steps = vec![
                ("follow=true&tailLines=2", log("1a") + BREAK, None),
                ("deleted=true&sinceTime=1970-01-01T00%3A00%3A01Z&tailLines=2", response, None),
            ];
            assert_eq!(follow(running(), steps).await, ["1a", expected]);
        }
    }
}
