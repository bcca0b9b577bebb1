//! Runs restic, tar, cp and btrfs, so that they end with their connection or the agent, and follow no link in a volume.

use crate::host::mount_table::MountTable;
use anyhow::{Context as _, Result, anyhow, ensure};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use rkube_api::text::abbreviate;
use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read};
use std::path::PathBuf;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

const MAX_ERROR_LINES: usize = 6;
/// tar prints the names in an archive, which have no limit.
const MAX_LINE_BYTES: u64 = 64 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A mount that only the program has. The kernel follows no link and opens no device on it.
pub struct View {
    pub source: PathBuf,
    pub target: PathBuf,
    pub writable: bool,
}

pub struct Program {
    name: &'static str,
    pub command: Command,
    pub view: Option<View>,
    pub timeout: Duration,
    /// The host name that the program sees instead of the machine's.
    pub host: Option<String>,
}

pub type Observer<'a> = &'a mut (dyn FnMut(&str) + Send);

pub struct Exit {
    pub code: Option<i32>,
    /// The program's name, and the end of its standard error.
    pub message: String,
}

impl Exit {
    pub fn is_success(&self) -> bool {
        self.code == Some(0)
    }

    pub fn check(&self) -> Result<()> {
        ensure!(self.is_success(), "{}", self.message);
        Ok(())
    }
}

impl Program {
    /// `restrictions` are options of `setpriv`.
    pub fn new(name: &'static str, restrictions: &[&str]) -> Result<Self> {
        let package = match name {
            "btrfs" => "btrfs-progs",
            "cp" => "coreutils",
            _ => name,
        };
        ensure!(
            rkube_process::programs::exists(name),
            "{name} is missing; install the package {package} on every node"
        );
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).args(restrictions).args(["nice", name]);
        let inherited = std::env::vars_os().filter(|(name, _)| {
            let name = name.to_string_lossy().to_ascii_uppercase();
            name == "PATH" || name.ends_with("_PROXY") || name.starts_with("SSL_CERT_")
        });
        command.env_clear().envs(inherited);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(Program { name, command, view: None, timeout: Duration::MAX, host: None })
    }

    /// Runs the program, while `exchange` writes its input or reads its output. A cancellation kills it.
    pub fn run(
        &mut self,
        cancelled: &CancellationToken,
        exchange: impl FnOnce(ChildStdin, ChildStdout) -> io::Result<()> + Send,
    ) -> Result<Exit> {
        self.run_observed(cancelled, exchange, &mut |_| ())
    }

    /// Also passes each line of its standard error to `observe`.
    pub fn run_observed(
        &mut self,
        cancelled: &CancellationToken,
        exchange: impl FnOnce(ChildStdin, ChildStdout) -> io::Result<()> + Send,
        observe: Observer,
    ) -> Result<Exit> {
        // The namespaces and the parent-death signal belong to a thread.
        thread::scope(|scope| {
            joined(scope.spawn(|| {
                isolate(self.host.as_deref(), self.view.as_ref())
                    .with_context(|| format!("failed to isolate {}", self.name))?;
                self.supervise(cancelled, exchange, observe)
            }))?
        })
    }

    fn supervise(
        &mut self,
        cancelled: &CancellationToken,
        exchange: impl FnOnce(ChildStdin, ChildStdout) -> io::Result<()> + Send,
        observe: Observer,
    ) -> Result<Exit> {
        let start = Instant::now();
        let mut child = self.command.spawn().context("failed to run setpriv")?;
        let input = child.stdin.take().context("the child has no input")?;
        let output = child.stdout.take().context("the child has no output")?;
        let errors = child.stderr.take().context("the child has no standard error")?;
        thread::scope(|scope| {
            let exchanged = scope.spawn(|| exchange(input, output));
            let errors = scope.spawn(|| last_lines(BufReader::new(errors), observe));
            let mut has_timed_out = false;
            while child.try_wait()?.is_none() {
                has_timed_out = start.elapsed() > self.timeout;
                if has_timed_out || cancelled.is_cancelled() {
                    child.kill()?;
                }
                thread::sleep(POLL_INTERVAL);
            }
            let status = child.wait()?;
            if let Err(error) = joined(exchanged)? {
                let is_explained_by_exit =
                    !status.success() && error.kind() == io::ErrorKind::BrokenPipe;
                if !is_explained_by_exit {
                    return Err(error.into());
                }
            }
            let end = if has_timed_out { "timed out".into() } else { status.to_string() };
            let message = format!("{} ({end}) {}", self.name, joined(errors)?);
            Ok(Exit { code: status.code(), message })
        })
    }
}

fn joined<T>(thread: thread::ScopedJoinHandle<'_, T>) -> Result<T> {
    thread.join().map_err(|_| anyhow!("a thread panicked"))
}

/// restic reports some errors in this form.
#[derive(serde::Deserialize)]
struct JsonError {
    message: String,
}

/// The lines of a program's output, each without what exceeds [`MAX_LINE_BYTES`].
pub fn short_lines(mut from: impl BufRead) -> impl Iterator<Item = String> {
    std::iter::from_fn(move || {
        let mut line = Vec::new();
        from.by_ref()
            .take(MAX_LINE_BYTES)
            .read_until(b'\n', &mut line)
            .ok()
            .filter(|count| *count > 0)?;
        if line.pop_if(|last| *last == b'\n').is_none() {
            from.skip_until(b'\n').ok()?;
        }
        Some(String::from_utf8_lossy(&line).into_owned())
    })
}

fn last_lines(from: impl BufRead, observe: Observer) -> String {
    let mut lines = VecDeque::new();
    for line in short_lines(from) {
        observe(&line);
        let line = match serde_json::from_str(&line) {
            Ok(JsonError { message }) => message.replace('\n', " "),
            Err(_) => line,
        };
        // restic reports each of its attempts.
        lines.retain(|earlier: &String| !earlier.contains(", retrying after "));
        // restic appends Go's stack trace to some errors. Its lines have no spaces.
        if line.contains(' ') {
            lines.push_back(abbreviate(line));
        }
        if lines.len() > MAX_ERROR_LINES {
            lines.pop_front();
        }
    }
    Vec::from(lines).join(" ")
}

fn isolate(host: Option<&str>, view: Option<&View>) -> Result<()> {
    if let Some(host) = host {
        unshare(CloneFlags::CLONE_NEWUTS)?;
        nix::unistd::sethostname(host)?;
    }
    let Some(View { source, target, writable }) = view else { return Ok(()) };
    let none = None::<&str>;
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
    mount(Some(source), target, none, MsFlags::MS_BIND, none)?;
    let mut flags = MsFlags::from_bits_retain(nix::libc::MS_NOSYMFOLLOW);
    flags |= MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    flags.set(MsFlags::MS_RDONLY, !writable);
    mount(none, target, none, flags | MsFlags::MS_BIND | MsFlags::MS_REMOUNT, none)?;
    // An older kernel ignores the flag.
    ensure!(
        MountTable::read()?.mounts().iter().any(|mount| mount.has_option("nosymfollow")),
        "Linux 5.10 or later is required"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_line_is_shortened_and_the_next_one_is_kept() {
        let output = b"tar: "
            .chain(io::repeat(b'n').take(10 << 20))
            .chain(&b"\ntar: Exiting with failure"[..]);
        let error = last_lines(BufReader::new(output), &mut |_| ());
        assert!(error.len() < 3000 && error.ends_with("nnn tar: Exiting with failure"), "{error}");
    }

    #[test]
    fn error_omits_the_attempts_before_it() {
        let output =
            "Load(a) returned error, retrying after 1s: gone\n".repeat(9) + "Fatal: a is gone\n";
        assert_eq!(last_lines(output.as_bytes(), &mut |_| ()), "Fatal: a is gone");
    }
}
