//! Test fixture that runs `rkubectl console`.

use crate::browser::Browser;
use crate::process::kill_and_reap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

/// A running console, which is killed on drop.
pub struct Console {
    process: Child,
    stdout: BufReader<ChildStdout>,
    /// The last link that the console printed.
    pub link: String,
}

impl Console {
    /// Starts a console on a free port, and waits for its link.
    pub fn start(rkubectl: impl AsRef<Path>, kubeconfig: impl AsRef<Path>, flags: &[&str]) -> Self {
        let mut process = Command::new(rkubectl.as_ref())
            .args(["console", "--no-browser"])
            .args(flags)
            .env("KUBECONFIG", kubeconfig.as_ref())
            .env("HOME", kubeconfig.as_ref().parent().expect("a directory"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("rkubectl console");
        let stdout = BufReader::new(process.stdout.take().expect("a pipe"));
        let mut console = Console { process, stdout, link: String::new() };
        console.read_link();
        console
    }

    fn read_link(&mut self) {
        let mut line = String::new();
        self.stdout.read_line(&mut line).expect("a line");
        assert!(line.starts_with("http://127.0.0.1:"), "not a link: {line:?}");
        self.link = line.trim_end().to_owned();
    }

    /// Presses Enter for a new link.
    pub fn renew_link(&mut self) {
        writeln!(self.process.stdin.as_ref().expect("a pipe")).expect("a running console");
        self.read_link();
    }

    /// The host and port.
    pub fn address(&self) -> &str {
        self.link.split('/').nth(2).expect("a URL")
    }

    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address())
    }

    /// Opens the link in a new browser, and waits for the first view.
    #[track_caller]
    pub fn log_in(&self) -> Browser {
        let browser = Browser::start();
        browser.goto(&self.link);
        browser.find("navigation", "Main").shows("Overview");
        browser
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        kill_and_reap(&mut self.process);
        let stderr = self.process.stderr.take().map(std::io::read_to_string);
        let stderr = stderr.and_then(Result::ok).unwrap_or_default();
        if std::thread::panicking() {
            eprintln!("--- rkubectl console\n{stderr}");
        } else {
            // The console survives the panic of a task.
            assert!(!stderr.contains("panicked"), "{stderr}");
        }
    }
}
