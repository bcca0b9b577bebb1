//! Recovers the end of a container's output.
//!
//! When a container exits, containerd 1.6.20, the version of Debian 12, closes the FIFOs of stdout and stderr without
//! reading them to the end. What the container wrote last is then missing from its log and from attached clients. The
//! agent therefore keeps the FIFOs open, and reads them once containerd reports the exit. With a containerd that does not
//! have this bug, they are empty by then.

use super::log_files;
use crate::context::Context;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The sizes to try for the FIFO of a container that has exited. The first is the most that needs no privilege.
const FIFO_BYTES: [i32; 2] = [1 << 20, 256 << 10];
/// How long a log must stay unchanged before the tail is appended. containerd does not report when it has written the
/// lines that it did read, so a longer stall leaves the log complete, but out of order.
const SETTLE_DELAY: Duration = Duration::from_millis(100);

/// The bytes of stdout and stderr.
pub type Output = [Vec<u8>; 2];

/// The output of one container.
pub struct Tail {
    pod_uid: String,
    fifos: [Option<File>; 2],
    /// `None` if the container keeps no log.
    log: Option<PathBuf>,
    unread: OnceLock<Output>,
}

/// The tails of the containers whose exit has not been handled, by container ID.
#[derive(Default)]
pub struct Tails(Mutex<HashMap<String, Arc<Tail>>>);

/// Opens the FIFOs of a created or running container.
pub async fn hold(context: &Context, pod_uid: String, id: &str, log: Option<PathBuf>) {
    let found = context.runtime.stream_fifos(id).await;
    let found =
        found.inspect_err(|error| tracing::warn!(%error, "failed to find a container's output"));
    let flags = OFlag::O_NONBLOCK.bits();
    let open =
        |path: Option<PathBuf>| OpenOptions::new().read(true).custom_flags(flags).open(path?).ok();
    let [_, outputs @ ..] = found.unwrap_or_default();
    let fifos = outputs.map(open);
    if fifos.iter().any(Option::is_some) {
        let tail = Tail { pod_uid, fifos, log, unread: OnceLock::new() };
        context.tails.0.lock().entry(id.to_owned()).or_insert(Arc::new(tail));
    }
}

impl Tails {
    pub fn get(&self, id: &str) -> Option<Arc<Tail>> {
        self.0.lock().get(id).cloned()
    }

    /// Enlarges the FIFOs of a container whose process has exited. Its shim has two seconds to write what it still holds.
    pub fn on_exit(&self, id: &str) {
        for fifo in self.get(id).iter().flat_map(|tail| tail.fifos.iter().flatten()) {
            if !FIFO_BYTES.iter().any(|size| fcntl(fifo, FcntlArg::F_SETPIPE_SZ(*size)).is_ok()) {
                tracing::warn!(
                    container = id,
                    "failed to enlarge a FIFO; the end of the output may be lost"
                );
            }
        }
    }

    /// Completes the log of a container that the runtime reports as exited.
    pub async fn finish(&self, id: &str) {
        if let Some(tail) = self.get(id) {
            tail.unread().await;
            self.0.lock().remove(id);
        }
    }

    pub fn forget_pod(&self, uid: &str) {
        self.0.lock().retain(|_, tail| tail.pod_uid != uid);
    }
}

impl Tail {
    /// What the runtime has not read of a container that it reports as exited. The first call appends it to the log.
    pub async fn unread(self: Arc<Self>) -> Output {
        let read = move || self.unread.get_or_init(|| self.recover()).clone();
        tokio::task::spawn_blocking(read).await.unwrap_or_default()
    }

    fn recover(&self) -> Output {
        let mut output = Output::default();
        for (fifo, bytes) in self.fifos.iter().zip(&mut output) {
            // If a writer is left, the read fails after it has returned all there is.
            let _ = fifo.as_ref().map(|mut fifo| fifo.read_to_end(bytes));
        }
        if output.iter().any(|bytes| !bytes.is_empty())
            && let Some(log) = &self.log
            && let Err(error) = append(log, &output)
        {
            tracing::warn!(%error, log = %log.display(), "failed to complete a container's log");
        }
        output
    }
}

fn append(log: &Path, output: &Output) -> io::Result<()> {
    let file = log_files::open_to_append(log)?;
    let mut length = None;
    while length.replace(file.metadata()?.len()) != length {
        std::thread::sleep(SETTLE_DELAY);
    }
    let mut streams = ["stdout", "stderr"].into_iter().zip(output);
    streams.try_for_each(|(stream, bytes)| log_files::append(log, stream, bytes))
}
