//! Runs restic, tar and btrfs, so that they end with their connection or the agent, and follow no link in a volume.

use anyhow::{Context as _, Result, anyhow, ensure};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use rkube_streaming::link::Sender;
use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader};
use std::path::PathBuf;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

const MAX_ERROR_LINES: usize = 6;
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
    pub fn check(&self) -> Result<()> {
        ensure!(self.code == Some(0), "{}", self.message);
        Ok(())
    }
}

impl Program {
    /// `restrictions` are options of `setpriv`.
    pub fn new(name: &'static str, restrictions: &[&str]) -> Result<Self> {
        let package = if name == "btrfs" { "btrfs-progs" } else { name };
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

    /// Runs the program, while `exchange` writes its input or reads its output.
    pub fn run(
        &mut self,
        link: &Sender,
        exchange: impl FnOnce(ChildStdin, ChildStdout) -> io::Result<()> + Send,
    ) -> Result<Exit> {
        self.run_observed(link, exchange, &mut |_| ())
    }

    /// Also passes each line of its standard error to `observe`.
    pub fn run_observed(
        &mut self,
        link: &Sender,
        exchange: impl FnOnce(ChildStdin, ChildStdout) -> io::Result<()> + Send,
        observe: Observer,
    ) -> Result<Exit> {
        // The namespaces and the parent-death signal belong to a thread.
        thread::scope(|scope| {
            joined(scope.spawn(|| {
                isolate(self.host.as_deref(), self.view.as_ref())
                    .with_context(|| format!("failed to isolate {}", self.name))?;
                self.supervise(link, exchange, observe)
            }))?
        })
    }

    fn supervise(
        &mut self,
        link: &Sender,
        exchange: impl FnOnce(ChildStdin, ChildStdout) -> io::Result<()> + Send,
        observe: Observer,
    ) -> Result<Exit> {
        let (start, mut child) =
            (Instant::now(), self.command.spawn().context("failed to run setpriv")?);
        let pipes = child.stdin.take().zip(child.stdout.take()).zip(child.stderr.take());
        let ((input, output), errors) = pipes.context("the child has no pipes")?;
        thread::scope(|scope| {
            let exchanged = scope.spawn(|| exchange(input, output));
            let errors = scope.spawn(|| last_lines(BufReader::new(errors), observe));
            while child.try_wait()?.is_none() {
                if link.closed.is_cancelled() || start.elapsed() > self.timeout {
                    child.kill()?;
                }
                thread::sleep(POLL_INTERVAL);
            }
            let status = child.wait()?;
            // If the program has failed, its own message explains the broken pipe.
            if let Err(error) = joined(exchanged)?
                && (status.success() || error.kind() != io::ErrorKind::BrokenPipe)
            {
                return Err(error.into());
            }
            let end = if start.elapsed() > self.timeout {
                "timed out".into()
            } else {
                status.to_string()
            };
            Ok(Exit {
                code: status.code(),
                message: format!("{} ({end}) {}", self.name, joined(errors)?),
            })
        })
    }
}

fn joined<T>(thread: thread::ScopedJoinHandle<'_, T>) -> Result<T> {
    thread.join().map_err(|_| anyhow!("a thread panicked"))
}

fn last_lines(from: impl BufRead, observe: Observer) -> String {
    let mut lines = VecDeque::new();
    for line in from.split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line).into_owned();
        observe(&line);
        // restic reports some errors as JSON, and appends Go's stack trace to others.
        let json: serde_json::Value = serde_json::from_str(&line).unwrap_or_default();
        let line = json["message"].as_str().map_or(line, |message| message.replace('\n', " "));
        if line.contains(' ') {
            lines.push_back(line);
            lines.drain(..lines.len().saturating_sub(MAX_ERROR_LINES));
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
    let mounts = std::fs::read_to_string("/proc/thread-self/mountinfo")?;
    let mut options = mounts.lines().filter_map(|line| line.split(' ').nth(5));
    ensure!(
        options.any(|options| options.contains("nosymfollow")),
        "Linux 5.10 or later is required"
    );
    Ok(())
}
