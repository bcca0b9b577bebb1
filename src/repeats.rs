//! Rate-limits identical log lines. The first few are written, the rest are counted, and the count
//! is logged once a minute while the line keeps recurring. Only identical lines are suppressed, so
//! only their timestamps are lost.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::fmt::{Debug, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// The number of identical lines that are written within [`WINDOW`].
const MAX_WRITTEN: u32 = 5;
const WINDOW: Duration = Duration::from_secs(60);
/// Lines beyond this number of distinct ones are written without rate limiting.
const MAX_TRACKED_LINES: usize = 4096;

/// The tracing layer. Clones share their state.
#[derive(Clone, Default)]
pub struct Repeats(Arc<Mutex<Lines>>);

impl Repeats {
    /// Starts a thread that logs the counts for the life of the process.
    pub fn start_reporting(&self) -> std::io::Result<()> {
        let lines = Arc::clone(&self.0);
        let report = move || loop {
            std::thread::sleep(WINDOW / 10);
            // Log after releasing the lock, because the report passes through this layer too.
            let due = lines.lock().due(Instant::now());
            due.iter().for_each(Repeated::report);
        };
        std::thread::Builder::new().name("log-repeats".into()).spawn(report).map(drop)
    }

    /// Logs all pending counts. Call this before the process exits.
    pub fn flush(&self) {
        let all = self.0.lock().take();
        all.iter().for_each(Repeated::report);
    }
}

impl<S: Subscriber> Layer<S> for Repeats {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        if metadata.target() == module_path!() {
            return true;
        }
        let mut text = Text(format!("{}:", metadata.target()));
        event.record(&mut text);
        self.0.lock().record(*metadata.level(), text.0, Instant::now())
    }
}

/// An event formatted as one line.
struct Text(String);

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        // Writing to a string does not fail.
        let _ = match field.name() {
            "message" => write!(self.0, " {value:?}"),
            name => write!(self.0, " {name}={value:?}"),
        };
    }
}

/// The log lines of the last minute.
#[derive(Default)]
struct Lines(HashMap<(Level, String), Occurrences>);

struct Occurrences {
    since: Instant,
    written: u32,
    suppressed: u32,
}

/// A line that was suppressed, and how often.
#[derive(Debug, PartialEq, Eq)]
struct Repeated {
    level: Level,
    line: String,
    times: u32,
}

impl Lines {
    /// Records an occurrence of a line and returns whether to write it.
    fn record(&mut self, level: Level, line: String, now: Instant) -> bool {
        let key = (level, line);
        if !self.0.contains_key(&key) && self.0.len() >= MAX_TRACKED_LINES {
            return true;
        }
        let new = Occurrences { since: now, written: 0, suppressed: 0 };
        let seen = self.0.entry(key).or_insert(new);
        let writes = seen.written < MAX_WRITTEN;
        if writes {
            seen.written += 1;
        } else {
            seen.suppressed += 1;
        }
        writes
    }

    /// Returns the suppressed lines of expired windows. A line that is still recurring is only
    /// counted from now on; a line that has stopped is forgotten.
    fn due(&mut self, now: Instant) -> Vec<Repeated> {
        let mut due = Vec::new();
        self.0.retain(|key, seen| {
            if now.duration_since(seen.since) < WINDOW {
                return true;
            }
            due.extend(Repeated::of(key, seen));
            let is_recurring = seen.suppressed > 0;
            *seen = Occurrences { since: now, written: MAX_WRITTEN, suppressed: 0 };
            is_recurring
        });
        due
    }

    fn take(&mut self) -> Vec<Repeated> {
        std::mem::take(&mut self.0)
            .iter()
            .filter_map(|(key, seen)| Repeated::of(key, seen))
            .collect()
    }
}

impl Repeated {
    fn of((level, line): &(Level, String), seen: &Occurrences) -> Option<Self> {
        let times = seen.suppressed;
        (times > 0).then(|| Repeated { level: *level, line: line.clone(), times })
    }

    fn report(&self) {
        let Repeated { level, line, times } = self;
        match *level {
            Level::ERROR => tracing::error!("repeated {times} times: {line}"),
            Level::WARN => tracing::warn!("repeated {times} times: {line}"),
            Level::INFO => tracing::info!("repeated {times} times: {line}"),
            Level::DEBUG => tracing::debug!("repeated {times} times: {line}"),
            Level::TRACE => tracing::trace!("repeated {times} times: {line}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io;
    use tracing_subscriber::layer::SubscriberExt;

    #[test]
    fn repeated_line_is_suppressed_and_reported_once_per_window() {
        let mut lines = Lines::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let log = |lines: &mut Lines, line: &str, second| {
            lines.record(Level::ERROR, line.into(), at(second))
        };
        let mut written = 0;
        for _ in 0..100 {
            if log(&mut lines, "a", 0) {
                written += 1;
            }
        }
        assert_eq!(written, MAX_WRITTEN as usize);
        assert!(log(&mut lines, "b", 0), "a different line is not suppressed");
        assert_eq!(lines.due(at(59)), []);
        let reported = |times| [Repeated { level: Level::ERROR, line: "a".into(), times }];
        assert_eq!(lines.due(at(60)), reported(95));
        // While the line recurs it is only counted. After a quiet window it is written again.
        assert!(!log(&mut lines, "a", 61));
        assert_eq!(lines.due(at(120)), reported(1));
        assert_eq!(lines.due(at(180)), []);
        assert!(log(&mut lines, "a", 181));
    }

    #[test]
    fn lines_beyond_the_tracking_limit_are_not_suppressed() {
        let mut lines = Lines::default();
        let now = Instant::now();
        let all =
            (0..MAX_TRACKED_LINES + 10).all(|n| lines.record(Level::INFO, n.to_string(), now));
        assert!(all && lines.0.len() == MAX_TRACKED_LINES);
        assert!((0..10).all(|_| lines.record(Level::INFO, "one more".into(), now)));
    }

    #[derive(Clone, Default)]
    struct Written(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Written {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn log_contains_the_first_lines_and_the_count() {
        let written = Written::default();
        let repeats = Repeats::default();
        let out = written.clone();
        let format = tracing_subscriber::fmt::layer().with_ansi(false);
        let format = format.with_writer(move || out.clone());
        let subscriber = tracing_subscriber::registry().with(format).with(repeats.clone());
        tracing::subscriber::with_default(subscriber, || {
            (0..20).for_each(|_| tracing::warn!(url = "https://h", "is unreachable"));
            tracing::warn!(url = "https://other", "is unreachable");
            repeats.flush();
        });
        let log = String::from_utf8(written.0.lock().clone()).unwrap();
        assert_eq!(log.lines().count(), MAX_WRITTEN as usize + 2, "{log}");
        let last = log.lines().last().unwrap();
        assert!(last.contains("WARN") && last.contains("repeated 15 times: rkube"), "{log}");
        assert!(last.ends_with("is unreachable url=\"https://h\""), "{log}");
    }
}
