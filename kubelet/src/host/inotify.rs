//! Watches a directory for changes with inotify.

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::path::Path;
use tokio::io::unix::AsyncFd;

const CHANGES: AddWatchFlags = AddWatchFlags::IN_MODIFY
    .union(AddWatchFlags::IN_CREATE)
    .union(AddWatchFlags::IN_DELETE)
    .union(AddWatchFlags::IN_MOVE);

/// Wraps the inotify descriptor so that tokio can poll it.
struct Watch(Inotify);

impl AsRawFd for Watch {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

impl AsFd for Watch {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Watches one directory from the time of its creation.
pub struct DirWatcher(AsyncFd<Watch>);

impl DirWatcher {
    /// Watches for files in `dir` being written, created, moved or removed.
    ///
    /// # Errors
    /// The directory does not exist, or the inotify limit is reached.
    pub fn new(dir: &Path) -> io::Result<Self> {
        Self::of_events(dir, CHANGES)
    }

    /// Like [`Self::new`], but watches for a writer closing a file in `dir`.
    pub fn of_closes(dir: &Path) -> io::Result<Self> {
        Self::of_events(dir, AddWatchFlags::IN_CLOSE_WRITE)
    }

    fn of_events(dir: &Path, events: AddWatchFlags) -> io::Result<Self> {
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        inotify.add_watch(dir, events)?;
        // The replacement of `AsyncFd::new` is unsafe. `Watch` owns its descriptor and always returns the same one.
        #[expect(deprecated)]
        AsyncFd::new(Watch(inotify)).map(Self)
    }

    /// Waits until something has changed since the last call.
    pub async fn wait(&self) {
        let Ok(mut ready) = self.0.readable().await else { return };
        while self.0.get_ref().0.read_events().is_ok_and(|events| !events.is_empty()) {}
        ready.clear_ready();
    }
}
