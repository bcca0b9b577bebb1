//! Startup progress: prints one line per step, with the elapsed time.

use indicatif::{ProgressBar, ProgressStyle};
use std::io::IsTerminal;
use std::time::{Duration, Instant};

pub struct Progress {
    began: Instant,
    bar: Option<ProgressBar>,
    is_quiet: bool,
}

impl Progress {
    pub fn new(is_quiet: bool) -> Self {
        Progress { began: Instant::now(), bar: None, is_quiet }
    }

    /// Starts a step. On a terminal, shows a spinner until [`Progress::done`].
    pub fn step(&mut self, what: &str) {
        if !self.is_quiet && std::io::stdout().is_terminal() {
            let bar = ProgressBar::new_spinner().with_message(what.to_string());
            if let Ok(style) = ProgressStyle::with_template("  {spinner} {msg}") {
                bar.set_style(style);
            }
            bar.enable_steady_tick(Duration::from_millis(100));
            self.bar = Some(bar);
        }
    }

    /// Finishes the step and prints `what`.
    pub fn done(&mut self, what: &str) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
        if !self.is_quiet {
            println!("  [{:5.2} s] {what}", self.began.elapsed().as_secs_f64());
        }
    }
}

/// Prints a line while the cluster stops. `println!` would panic if the terminal or the pipe is closed, and so kill the
/// containers.
pub fn print(line: &str) {
    use std::io::Write;
    let _ = writeln!(std::io::stdout(), "{line}");
}
