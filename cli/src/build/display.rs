//! Shows the progress of a build on stderr, and describes its failure.
//!
//! On a terminal, each finished step leaves one line, and the running steps are redrawn below those lines.

use super::{BuildOptions, Progress};
use crate::error::Error;
use crate::io::Io;
use rkube_dockerfile::Dockerfile;
use rkube_dockerfile::protocol::Built;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How many lines of a failed step's output are shown.
const FAILURE_LINES: usize = 20;
/// How many lines of a running step's output a terminal shows.
const LIVE_LINES: usize = 5;
/// How many lines of an instruction an error quotes.
const EXCERPT_LINES: usize = 12;
/// Work of the client is shown only if it takes at least this long.
const SHOW_DELAY: Duration = Duration::from_millis(300);
/// The step number of the client's own work. The node counts from 1.
const LOCAL_STEP: u32 = 0;

/// The live lines of each build of this process, by prefix. The builds share one terminal.
static LIVE: Mutex<BTreeMap<String, Vec<String>>> = Mutex::new(BTreeMap::new());

pub struct Display {
    io: Io,
    /// Never [`Progress::Auto`].
    mode: Progress,
    /// Empty, or a name with a separator.
    prefix: String,
    started: Instant,
    running: BTreeMap<u32, Step>,
}

struct Step {
    name: String,
    started: Instant,
    /// The last lines.
    output: VecDeque<String>,
}

impl Display {
    pub fn new(io: &Io, options: &BuildOptions) -> Self {
        let mode = match options.progress {
            Progress::Auto | Progress::Tty if io.can_redraw() => Progress::Tty,
            Progress::Auto | Progress::Tty => Progress::Plain,
            other => other,
        };
        let prefix = match options.prefix.as_str() {
            "" => String::new(),
            name => format!("{} | ", without_styles(name)),
        };
        Display { io: io.clone(), mode, prefix, started: Instant::now(), running: BTreeMap::new() }
    }

    /// Prints a permanent line.
    pub fn note(&self, line: &str) {
        if self.mode != Progress::Quiet {
            self.io.note(format!("{}{}", self.prefix, without_styles(line)));
        }
    }

    pub fn warn(&self, message: &str) {
        self.io.warn(&format!("{}{}", self.prefix, without_styles(message)));
    }

    pub fn start(&mut self, number: u32, name: &str) {
        if self.mode == Progress::Plain {
            self.note(&format!("#{number} {name}"));
        }
        self.running.insert(
            number,
            Step { name: without_styles(name), started: Instant::now(), output: VecDeque::new() },
        );
    }

    pub fn output(&mut self, number: u32, line: &str) {
        // A progress bar redraws its line after a carriage return.
        let line = without_styles(line.trim_end().rsplit('\r').next().unwrap_or_default());
        if self.mode == Progress::Plain {
            self.note(&format!("#{number} {line}"));
        }
        if let Some(Step { output, .. }) = self.running.get_mut(&number) {
            if output.len() == FAILURE_LINES {
                output.pop_front();
            }
            output.push_back(line);
        }
    }

    pub fn finish(&mut self, number: u32, cached: bool) {
        let Some(Step { name, started, .. }) = self.running.remove(&number) else { return };
        match (self.mode, cached) {
            (Progress::Plain, true) => self.note(&format!("#{number} CACHED")),
            (Progress::Plain, false) => self.note(&format!("#{number} DONE {}", seconds(started))),
            // Among several builds, only what was executed is of interest.
            (_, true) if !self.prefix.is_empty() => {}
            (_, true) => self.note(&format!(" cached  {name}")),
            (_, false) => self.note(&format!("{:>7}  {name}", seconds(started))),
        }
        self.redraw();
    }

    pub fn start_upload(&mut self, files: usize, bytes: u64) {
        let plural = if files == 1 { "" } else { "s" };
        self.start(LOCAL_STEP, &format!("upload {files} file{plural} ({})", size(bytes)));
    }

    pub fn finish_upload(&mut self) {
        self.finish(LOCAL_STEP, false);
    }

    /// Awaits work of the client, and shows it as a step if it is slow.
    pub async fn during<T>(
        &mut self,
        name: &str,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let started = Instant::now();
        tokio::pin!(work);
        if let Ok(result) = tokio::time::timeout(SHOW_DELAY, &mut work).await {
            return result;
        }
        self.start(LOCAL_STEP, name);
        self.running.entry(LOCAL_STEP).and_modify(|step| step.started = started);
        loop {
            self.redraw();
            if let Ok(result) = tokio::time::timeout(super::REDRAW_INTERVAL, &mut work).await {
                return result.inspect(|_| self.finish(LOCAL_STEP, false));
            }
        }
    }

    pub fn summary(&self, tags: &[String], built: &Built, node: &str) {
        if self.prefix.is_empty() {
            let name = if tags.is_empty() { "the image".into() } else { tags.join(", ") };
            self.note(&format!(
                "Built {name} ({}) on {node} in {}",
                size(built.size),
                seconds(self.started)
            ));
        }
    }

    /// Redraws the running steps of all builds.
    pub fn redraw(&self) {
        if self.mode != Progress::Tty {
            return;
        }
        let mut lines = Vec::new();
        for Step { name, started, output } in self.running.values() {
            lines.push(format!("{}{:>7}  {name}", self.prefix, seconds(*started)));
            let latest = output.iter().skip(output.len().saturating_sub(LIVE_LINES));
            lines.extend(latest.map(|line| format!("{}         > {line}", self.prefix)));
        }
        let mut live = LIVE.lock().unwrap_or_else(PoisonError::into_inner);
        live.insert(self.prefix.clone(), lines);
        self.io.waiting_lines(live.values().flatten().map(String::as_str));
    }

    /// The error for a failed build, with the instruction and the last output of the step.
    pub fn failure(&mut self, step: Option<u32>, message: &str, dockerfile: &Dockerfile) -> Error {
        let place = message.strip_prefix(dockerfile.name()).and_then(|rest| rest.split(':').nth(1));
        let lines = Vec::from_iter(message.lines().map(without_styles));
        let mut text = lines.join("\n")
            + &excerpt(dockerfile.text(), place.and_then(|line| line.parse().ok()));
        let step = step.and_then(|number| self.running.remove(&number));
        if let Some(Step { output, .. }) = step.filter(|step| !step.output.is_empty()) {
            text.push_str("\n\nLast output:");
            text.extend(output.iter().map(|line| format!("\n  {line}")));
        }
        Error::Message(text)
    }
}

impl Drop for Display {
    fn drop(&mut self) {
        self.running.clear();
        self.redraw();
    }
}

/// Quotes the instruction that starts at a line, after a blank line.
pub fn excerpt(text: &str, line: Option<usize>) -> String {
    let Some(first) = line else { return String::new() };
    let mut quoted = String::from("\n");
    for (line, number) in text.lines().zip(1..).skip(first.saturating_sub(1)).take(EXCERPT_LINES) {
        let shown = rkube_api::text::abbreviate(without_styles(line));
        quoted.push_str(&format!("\n{number:>5} | {shown}"));
        if !line.trim_end().ends_with('\\') && !line.trim_start().starts_with('#') {
            break;
        }
    }
    quoted
}

/// Removes the color codes and cursor movements of a build's output, and indents with spaces.
fn without_styles(text: &str) -> String {
    let mut output = String::with_capacity(text.len());
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '\x1b' if characters.next_if_eq(&'[').is_some() => {
                characters.find(|c| ('@'..='~').contains(c));
            }
            '\t' => output.push_str("    "),
            '\x07' | '\x08' | '\r' => {}
            _ => output.push(character),
        }
    }
    rkube_api::terminal::printable(&output)
}

fn seconds(since: Instant) -> String {
    format!("{:.1}s", since.elapsed().as_secs_f64())
}

/// A size in decimal units, as Docker prints it.
pub fn size(bytes: u64) -> String {
    let units = [(1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB")];
    match units.into_iter().find(|(factor, _)| bytes as f64 >= *factor) {
        Some((factor, unit)) => format!("{:.1}{unit}", bytes as f64 / factor),
        None => format!("{bytes}B"),
    }
}
