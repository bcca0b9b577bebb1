//! The standard streams of a command, which tests can replace with in-memory buffers.
//!
//! Any text may come from another user of the cluster, so control characters are escaped here. Only the methods whose
//! names end in `_raw` print verbatim.

use rkube_api::terminal::{escape, escape_lines};
use rkube_api::text;
use rkube_process::input;
use std::collections::HashSet;
use std::io::{self, IsTerminal, Read, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The standard streams of one invocation.
#[derive(Clone)]
pub struct Io {
    out: Sink,
    err: Sink,
    stdin: Arc<Mutex<Box<dyn Read + Send>>>,
    /// Whether stdout is a terminal that supports color.
    pub color: bool,
    pub stdin_is_terminal: bool,
    warnings: Arc<AtomicU32>,
    /// The warnings printed so far, so that each is printed only once.
    shown_warnings: Arc<Mutex<HashSet<String>>>,
    err_is_terminal: bool,
    /// How many progress lines are currently shown on the terminal.
    waiting: Arc<AtomicUsize>,
}

type Sink = Arc<Mutex<Box<dyn Write + Send>>>;

/// Output that was captured for a test.
#[derive(Clone, Default)]
pub struct Captured(Arc<Mutex<Vec<u8>>>);

impl Captured {
    /// The output captured so far.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&lock(&self.0)).into_owned()
    }
}

impl Write for Captured {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        lock(&self.0).extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Io {
    /// Uses the standard streams of this process.
    pub fn process() -> Self {
        let color = io::stdout().is_terminal()
            && std::env::var_os("NO_COLOR").is_none_or(|v| v.is_empty())
            && std::env::var_os("TERM").is_none_or(|t| t != "dumb");
        Io {
            out: sink(io::stdout()),
            err: sink(io::stderr()),
            stdin: Arc::new(Mutex::new(Box::new(io::stdin()))),
            color,
            stdin_is_terminal: io::stdin().is_terminal(),
            warnings: Arc::default(),
            shown_warnings: Arc::default(),
            err_is_terminal: io::stderr().is_terminal(),
            waiting: Arc::default(),
        }
    }

    /// Creates in-memory streams with `input` as stdin. Also returns the captured stdout and stderr.
    pub fn memory(input: &str) -> (Self, Captured, Captured) {
        let out = Captured::default();
        let err = Captured::default();
        let io = Io {
            out: sink(out.clone()),
            err: sink(err.clone()),
            stdin: Arc::new(Mutex::new(Box::new(io::Cursor::new(input.to_owned())))),
            color: false,
            stdin_is_terminal: false,
            warnings: Arc::default(),
            shown_warnings: Arc::default(),
            err_is_terminal: false,
            waiting: Arc::default(),
        };
        (io, out, err)
    }

    /// The same streams, except that stdout is discarded.
    pub fn without_stdout(&self) -> Self {
        Io { out: sink(io::sink()), ..self.clone() }
    }

    /// Prints text to stdout.
    pub fn print(&self, text: impl AsRef<str>) {
        self.print_raw(escape_lines(text.as_ref()));
    }

    /// Prints a container's output, or data in a format that the user chose. A broken pipe ends the process silently.
    pub fn print_raw(&self, text: impl AsRef<[u8]>) {
        self.done_waiting();
        write_or_exit(&self.out, text.as_ref());
    }

    /// Prints a line to stdout.
    pub fn line(&self, text: impl AsRef<str>) {
        self.print(format!("{}\n", text.as_ref()));
    }

    /// Prints a line to stderr.
    pub fn note(&self, text: impl AsRef<str>) {
        self.print_err(format!("{}\n", text.as_ref()));
    }

    /// Shows a progress line on stderr, replacing the previous one. Does nothing if stderr is not a terminal.
    pub fn waiting(&self, text: &str) {
        if !self.err_is_terminal {
            return;
        }
        let width =
            crate::platform::terminal_size().map_or(80, |(columns, _)| usize::from(columns));
        let line = escape(text.lines().next().unwrap_or(""));
        let line: String = line.chars().take(width.saturating_sub(1)).collect();
        self.replace_progress(1, &line);
    }

    /// Whether stderr is a terminal that can show [`Self::waiting_lines`].
    pub fn can_redraw(&self) -> bool {
        self.err_is_terminal && std::env::var_os("TERM").is_none_or(|name| name != "dumb")
    }

    /// Like [`Self::waiting`], with as many lines as fit on the terminal.
    pub fn waiting_lines<'a>(&self, lines: impl Iterator<Item = &'a str>) {
        let (columns, rows) = crate::platform::terminal_size().unwrap_or((80, 24));
        let cut = |line: &str| {
            escape(line).chars().take(usize::from(columns).saturating_sub(1)).collect()
        };
        let lines: Vec<String> = lines.take(usize::from(rows).saturating_sub(1)).map(cut).collect();
        if lines.is_empty() || !self.can_redraw() {
            return self.done_waiting();
        }
        // Wrapping is turned off meanwhile, because wide characters could still exceed the width.
        self.replace_progress(lines.len(), &format!("\x1b[?7l{}\x1b[?7h", lines.join("\n")));
    }

    /// Clears the progress lines.
    pub fn done_waiting(&self) {
        if self.waiting.load(Ordering::Relaxed) > 0 {
            self.replace_progress(0, "");
        }
    }

    fn replace_progress(&self, lines: usize, text: &str) {
        let mut err = lock(&self.err);
        let above =
            "\x1b[A\x1b[2K".repeat(self.waiting.swap(lines, Ordering::Relaxed).saturating_sub(1));
        // A failed write to stderr cannot be reported.
        let _ = err.write_all(format!("\r\x1b[2K{above}{text}").as_bytes());
    }

    /// Prints a server warning, unless it was printed before, and counts it.
    pub fn warn(&self, text: &str) {
        self.warnings.fetch_add(1, Ordering::Relaxed);
        if !lock(&self.shown_warnings).insert(text.to_owned()) {
            return;
        }
        self.note(format!("Warning: {text}"));
    }

    /// How many warnings the server sent.
    pub fn warnings(&self) -> u32 {
        self.warnings.load(Ordering::Relaxed)
    }

    /// Prints text to stderr.
    pub fn print_err(&self, text: impl AsRef<str>) {
        self.print_err_raw(escape_lines(text.as_ref()));
    }

    /// Prints the stderr of a container or of another program.
    pub fn print_err_raw(&self, text: impl AsRef<[u8]>) {
        self.done_waiting();
        // A failed write to stderr cannot be reported.
        let _ = lock(&self.err).write_all(text.as_ref());
    }

    /// Reads one line from stdin.
    pub fn read_line(&self) -> io::Result<String> {
        let mut bytes = Vec::new();
        let mut stdin = lock(&self.stdin);
        let mut one = [0];
        while stdin.read(&mut one)? == 1 && one[0] != b'\n' {
            bytes.push(one[0]);
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Prompts for confirmation, in kubectl's words.
    pub fn confirm(&self) -> io::Result<bool> {
        self.print("Do you want to continue? (y/n): ");
        Ok(matches!(self.read_line()?.trim(), "y" | "Y" | "yes"))
    }

    /// Reads this many bytes from stdin, or fewer at its end.
    pub fn read_chunk(&self, limit: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        (&mut *lock(&self.stdin)).take(limit as u64).read_to_end(&mut bytes).map(|_| bytes)
    }

    /// Like [`Self::print_raw`], for data that must not be truncated unnoticed.
    pub fn write_raw(&self, bytes: &[u8]) -> io::Result<()> {
        let mut out = lock(&self.out);
        out.write_all(bytes).and_then(|()| out.flush())
    }

    pub fn copy_stdin(&self, to: &mut dyn Write) -> io::Result<()> {
        io::copy(&mut *lock(&self.stdin), to).map(drop)
    }

    /// Like [`Self::write_raw`], for all of a reader.
    pub fn copy_to_stdout(&self, from: &mut dyn Read) -> io::Result<()> {
        let mut out = lock(&self.out);
        io::copy(from, &mut *out).and_then(|_| out.flush())
    }

    /// Reads all of stdin.
    pub fn read_stdin(&self) -> io::Result<Vec<u8>> {
        let read = input::read_all(&mut *lock(&self.stdin));
        read.map_err(|error| io::Error::new(error.kind(), format!("failed to read stdin: {error}")))
    }
}

/// Reads a text file in any supported encoding.
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    text::decode(&input::read(path)?).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))
}

fn sink(w: impl Write + Send + 'static) -> Sink {
    Arc::new(Mutex::new(Box::new(w)))
}

fn lock<T: ?Sized>(m: &Mutex<T>) -> MutexGuard<'_, T> {
    m.lock().unwrap_or_else(PoisonError::into_inner)
}

fn write_or_exit(out: &Sink, bytes: &[u8]) {
    let mut out = lock(out);
    let written = out.write_all(bytes).and_then(|()| out.flush());
    if let Err(e) = written
        && e.kind() == io::ErrorKind::BrokenPipe
        && !crate::critical::Section::is_in_progress()
    {
        // Exit as if killed by SIGPIPE, so that `rkubectl get pods | head -1` prints no error.
        std::process::exit(141);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_shown_only_on_a_terminal() {
        let (mut io, out, err) = Io::memory("");
        io.waiting("for something");
        assert_eq!(err.text(), "");
        io.err_is_terminal = true;
        io.waiting("for something");
        io.line("done");
        assert_eq!(
            (out.text().as_str(), err.text().as_str()),
            ("done\n", "\r\u{1b}[2Kfor something\r\u{1b}[2K")
        );
    }

    #[test]
    fn only_raw_output_has_control_characters() {
        let (io, out, err) = Io::memory("");
        io.line("a\tb\u{1b}[2J");
        io.print_raw("\u{1b}[0m");
        io.warn("\rc");
        assert_eq!(out.text(), "a\tb\\u{1b}[2J\n\u{1b}[0m");
        assert_eq!(err.text(), "Warning: \\rc\n");
    }
}
