//! The platform implementation for Linux and macOS.

use futures::Stream;
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use rkube_api::extensions::file_sync::Identity;
use std::fs::{DirBuilder, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::signal::unix::{SignalKind, signal};

/// The editor to use if none is configured.
pub const DEFAULT_EDITOR: &str = "vi";

/// Keeps stdin in raw mode until it is dropped.
pub struct RawTerminal {
    before: Termios,
}

impl RawTerminal {
    /// Enters raw mode. Returns `None` if stdin is not a terminal.
    pub fn enter() -> Option<Self> {
        let stdin = io::stdin();
        let before = tcgetattr(&stdin).ok()?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        tcsetattr(&stdin, SetArg::TCSANOW, &raw).ok()?;
        Some(RawTerminal { before })
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        // This fails if the terminal is gone, which needs no report.
        let _ = tcsetattr(io::stdin(), SetArg::TCSANOW, &self.before);
    }
}

/// Yields whenever the terminal's size may have changed.
pub fn resizes() -> io::Result<impl Stream<Item = ()> + Unpin> {
    let mut signals = signal(SignalKind::window_change())?;
    Ok(futures::stream::poll_fn(move |context| signals.poll_recv(context)))
}

/// Resolves at SIGINT, SIGQUIT or SIGTERM. From the first call on, none of them ends the process.
pub async fn interrupted() {
    tokio::select! {
        () = received(SignalKind::interrupt()) => {}
        () = received(SignalKind::quit()) => {}
        () = received(SignalKind::terminate()) => {}
    }
}

/// Resolves at SIGHUP, which no longer ends the process.
pub fn hung_up() -> impl Future<Output = ()> {
    received(SignalKind::hangup())
}

/// Installs the handler at once.
fn received(kind: SignalKind) -> impl Future<Output = ()> {
    let signals = signal(kind);
    async move {
        match signals {
            Ok(mut signals) => _ = signals.recv().await,
            // Without a handler, the signal ends the process.
            Err(_) => std::future::pending().await,
        }
    }
}

/// A file's permission bits.
pub fn mode(metadata: &Metadata) -> u32 {
    metadata.permissions().mode() & 0o7777
}

/// A file's inode, and when its contents or attributes last changed.
pub fn inode_and_change_time(metadata: &Metadata) -> (u64, Option<SystemTime>) {
    let seconds = u64::try_from(metadata.ctime()).ok();
    let changed = seconds.map(|seconds| Duration::new(seconds, metadata.ctime_nsec() as u32));
    (metadata.ino(), changed.and_then(|changed| UNIX_EPOCH.checked_add(changed)))
}

/// A file's user and group, if they mean the same to a Linux container.
pub fn linux_owner(metadata: &Metadata) -> Option<(u32, u32)> {
    cfg!(target_os = "linux").then(|| (metadata.uid(), metadata.gid()))
}

/// What identifies a directory to a node on the same kernel; `None` unless this is Linux.
pub fn identity(directory: &Path) -> Option<Identity> {
    let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let metadata = directory.metadata().ok()?;
    Some(Identity { boot_id: boot_id.trim().into(), device: metadata.dev(), inode: metadata.ino() })
}

pub fn set_mode(file: &File, mode: u32) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(mode))
}

pub fn finish_directory(path: &Path, mode: u32, modified: SystemTime) -> io::Result<()> {
    let directory = File::open(path)?;
    directory.set_modified(modified).and_then(|()| set_mode(&directory, mode))
}

pub fn create_fifo(path: &Path, mode: u32) -> io::Result<()> {
    nix::unistd::mkfifo(path, nix::sys::stat::Mode::empty())?;
    std::fs::set_permissions(path, Permissions::from_mode(mode))
}

pub fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.is_file() && mode(&metadata) & 0o111 != 0)
}

/// Creates a directory that only this user can read.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)
}

/// Replaces this process with `command`. Returns only on failure.
pub fn exec(command: &mut Command) -> io::Error {
    command.exec()
}

/// Builds a shell command that runs `line`, which may have options, with `file` as the last argument.
pub fn shell_command(line: &str, file: &Path) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("{line} \"$1\""), "sh"]).arg(file);
    command
}
