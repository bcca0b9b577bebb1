//! A process in a container, with the directory of the FIFOs through which containerd's shim connects its streams.
//!
//! The directory has all the state that a restarted agent needs. The FIFO for stdin exists until the input has ended, that
//! for stderr only without a terminal, and the file `partial` while the process has received only a part of its input.
//!
//! # Guarantees
//!
//! - The input ends only when the client ends it, or disconnects before its first byte.
//! - If the client disconnects in the middle of the input, the process is killed, so that it cannot take a part for the whole.
//! - With a terminal, it gets SIGHUP instead.
//!
//! # Assumptions
//!
//! - The shim opens the FIFOs for the output before the process has started, and the one for stdin soon after.
//! - The shim holds a writer of stdin until the agent requests to close that, so the agent's death does not end the input.
//! - Only the process itself is killed. Its children read the end of the input once it has exited.

use crate::host::files::{remove_dir_if_exists, remove_if_exists};
use crate::poll_delays::PollDelays;
use anyhow::Result;
use bytes::{Bytes, BytesMut};
use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use rkube_cri::store::Process;
use rkube_streaming::CHUNK_BYTES;
use rkube_streaming::session::Input;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::{fs, io};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::sync::mpsc;

const STDIN: &str = "stdin";
const STDOUT: &str = "stdout";
const STDERR: &str = "stderr";
const PARTIAL: &str = "partial";

pub struct ConnectedProcess {
    pub process: Process,
    pub dir: PathBuf,
}

/// stdout and stderr. A terminal merges them into the first.
pub type OutputFifos = [Option<OutputFifo>; 2];

pub struct OutputFifo {
    fifo: pipe::Receiver,
    buffer: BytesMut,
}

impl OutputFifo {
    /// `None` at the end.
    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        self.buffer.reserve(CHUNK_BYTES);
        let count = (&mut self.fifo).take(CHUNK_BYTES as u64).read_buf(&mut self.buffer).await?;
        Ok((count > 0).then(|| self.buffer.split().freeze()))
    }
}

impl ConnectedProcess {
    /// Returns the paths for stdin, stdout and stderr.
    pub fn create_fifos(
        &self,
        has_stdin: bool,
        has_terminal: bool,
    ) -> io::Result<[Option<PathBuf>; 3]> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let names = [has_stdin.then_some(STDIN), Some(STDOUT), (!has_terminal).then_some(STDERR)];
        let paths = names.map(|name| Some(self.dir.join(name?)));
        for path in paths.iter().flatten() {
            nix::unistd::mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR)?;
        }
        Ok(paths)
    }

    fn has(&self, name: &str) -> io::Result<bool> {
        self.dir.join(name).try_exists()
    }

    pub fn open_output(&self) -> io::Result<OutputFifos> {
        let open = |name| {
            let fifo = pipe::OpenOptions::new().open_receiver(self.dir.join(name))?;
            io::Result::Ok(OutputFifo { fifo, buffer: BytesMut::new() })
        };
        let stderr = if self.has(STDERR)? { Some(open(STDERR)?) } else { None };
        Ok([Some(open(STDOUT)?), stderr])
    }

    /// Passes on what a client sends to the started process. Without a client, it only settles the input.
    pub async fn forward(&self, inputs: Option<mpsc::Receiver<Input>>) -> ! {
        if let Some(inputs) = inputs
            && let Err(error) = self.write_input(inputs).await
        {
            tracing::warn!("failed to pass on the input of a process: {error:#}");
        }
        if let Err(error) = self.abandon_input().await {
            tracing::warn!(%error, "failed to end the input of a process");
        }
        std::future::pending().await
    }

    /// Returns when the client has disconnected.
    async fn write_input(&self, mut inputs: mpsc::Receiver<Input>) -> Result<()> {
        let mut stdin = self.open_input().await?;
        let mut is_partial = false;
        while let Some(input) = inputs.recv().await {
            match (input, &mut stdin) {
                (Input::Data(bytes), Some(fifo)) => {
                    if !std::mem::replace(&mut is_partial, true) {
                        fs::File::create(self.dir.join(PARTIAL))?;
                    }
                    match fifo.write_all(&bytes).await {
                        // The process has closed its stdin.
                        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
                        written => written?,
                    }
                }
                (Input::End, Some(_)) => {
                    stdin = None;
                    remove_if_exists(&self.dir.join(PARTIAL))?;
                    self.end_input().await?;
                }
                // The process may have exited.
                (Input::Size((columns, rows)), _) => {
                    _ = self.process.resize(columns.into(), rows.into()).await;
                }
                (Input::Data(_) | Input::End, None) => {}
            }
        }
        Ok(())
    }

    /// Waits until the shim reads stdin, because an earlier end of the input would not reach it. `None` without stdin.
    async fn open_input(&self) -> io::Result<Option<pipe::Sender>> {
        let mut delays = PollDelays::default();
        loop {
            match pipe::OpenOptions::new().open_sender(self.dir.join(STDIN)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                Err(error) if error.raw_os_error() == Some(Errno::ENXIO as i32) => {
                    delays.next().await
                }
                opened => return opened.map(Some),
            }
        }
    }

    async fn end_input(&self) -> io::Result<()> {
        match self.process.close_stdin().await {
            // containerd forgets the processes of a container that has exited.
            Err(error) if !error.is_not_found() => Err(io::Error::other(error)),
            _ => remove_if_exists(&self.dir.join(STDIN)),
        }
    }

    /// The signals fail if the process has exited.
    async fn abandon_input(&self) -> io::Result<()> {
        if !self.has(STDIN)? {
            return Ok(());
        }
        let has_terminal = !self.has(STDERR)?;
        if has_terminal {
            let _ = self.process.signal(Signal::SIGHUP as u32).await;
        } else if self.has(PARTIAL)? {
            let _ = self.process.signal(Signal::SIGKILL as u32).await;
            self.process.wait().await.map_err(io::Error::other)?;
        } else {
            drop(self.open_input().await?);
        }
        self.end_input().await
    }

    pub fn remove_fifos(&self) {
        if let Err(error) = remove_dir_if_exists(&self.dir) {
            tracing::warn!(%error, path = %self.dir.display(), "failed to remove the FIFOs of a process");
        }
    }
}
