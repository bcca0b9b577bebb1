//! The platform implementation for Windows, with the same interface as `unix.rs`.

use crossterm_winapi::{ConsoleMode, Handle};
use futures::Stream;
use std::fs::{File, Metadata};
use std::io;
use std::os::windows::fs::MetadataExt;
use std::os::windows::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

pub const DEFAULT_EDITOR: &str = "notepad";

// Flags of SetConsoleMode.
const PROCESSED_INPUT: u32 = 0x1;
const LINE_INPUT: u32 = 0x2;
const ECHO_INPUT: u32 = 0x4;
const VIRTUAL_TERMINAL_INPUT: u32 = 0x200;
const VIRTUAL_TERMINAL_PROCESSING: u32 = 0x4;

pub async fn interrupted() {
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending().await
    }
}

/// Never resolves: Windows ends a process whose console is closed in any case.
pub fn hung_up() -> impl Future<Output = ()> {
    std::future::pending()
}

pub struct RawTerminal {
    _input: ChangedMode,
    _output: Option<ChangedMode>,
}

impl RawTerminal {
    pub fn enter() -> Option<Self> {
        let cooked = PROCESSED_INPUT | LINE_INPUT | ECHO_INPUT;
        Some(RawTerminal {
            _input: ChangedMode::new(Handle::input_handle(), VIRTUAL_TERMINAL_INPUT, cooked)?,
            _output: ChangedMode::new(Handle::output_handle(), VIRTUAL_TERMINAL_PROCESSING, 0),
        })
    }
}

/// Restores a console's mode when it is dropped.
struct ChangedMode {
    console: ConsoleMode,
    before: u32,
}

impl ChangedMode {
    fn new(handle: io::Result<Handle>, set: u32, clear: u32) -> Option<Self> {
        let console = ConsoleMode::from(handle.ok()?);
        let before = console.mode().ok()?;
        console.set_mode(before & !clear | set).ok()?;
        Some(ChangedMode { console, before })
    }
}

impl Drop for ChangedMode {
    fn drop(&mut self) {
        // This fails if the console is gone, which needs no report.
        let _ = self.console.set_mode(self.before);
    }
}

/// Windows has no resize signal, so the terminal size is polled.
pub fn resizes() -> io::Result<impl Stream<Item = ()> + Unpin> {
    let mut interval = tokio::time::interval(Duration::from_millis(250));
    Ok(futures::stream::poll_fn(move |context| interval.poll_tick(context).map(|_| Some(()))))
}

pub fn mode(metadata: &Metadata) -> u32 {
    if metadata.is_dir() { 0o755 } else { 0o644 }
}

/// The standard library exposes neither on Windows, so the creation and modification times stand in for them.
pub fn inode_and_change_time(metadata: &Metadata) -> (u64, Option<SystemTime>) {
    (metadata.creation_time(), metadata.modified().ok())
}

/// Windows has no numeric owners.
pub fn linux_owner(_: &Metadata) -> Option<(u32, u32)> {
    None
}

/// No node runs on a Windows kernel.
pub fn identity(_: &Path) -> Option<rkube_api::extensions::file_sync::Identity> {
    None
}

/// Does nothing: files inherit the access rights of their directory.
pub fn set_mode(_: &File, _: u32) -> io::Result<()> {
    Ok(())
}

/// Does nothing: Windows has no modes, and the standard library cannot open a directory there.
pub fn finish_directory(_: &Path, _: u32, _: SystemTime) -> io::Result<()> {
    Ok(())
}

pub fn create_fifo(_: &Path, _: u32) -> io::Result<()> {
    Err(io::Error::other("Windows has no FIFOs"))
}

pub fn is_executable(path: &Path) -> bool {
    path.is_file() && path.extension().is_some_and(|suffix| suffix.eq_ignore_ascii_case("exe"))
}

/// Sets no permissions: callers use the temporary directory, which is in the user's profile.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    std::fs::create_dir(path)
}

/// Windows cannot replace a process, so this waits for the child and exits with its code.
pub fn exec(command: &mut Command) -> io::Error {
    match command.status() {
        Ok(status) => std::process::exit(status.code().unwrap_or(1)),
        Err(error) => error,
    }
}

/// The path is passed in an environment variable, because cmd.exe would expand a `%` in it.
pub fn shell_command(line: &str, file: &Path) -> Command {
    let mut command = Command::new("cmd");
    command.env("RKUBECTL_FILE", file).raw_arg(format!(r#"/S /C "{line} "%RKUBECTL_FILE%"""#));
    command
}
