//! Access to the network and the mounts that `rkube up` was started with.
//!
//! Namespaces belong to threads. A rootless cluster moves the main thread into new ones, and keeps one thread in the
//! original ones. A socket or a process that this thread creates stays there.

use std::io;
use std::sync::mpsc;

type Job = Box<dyn FnOnce() + Send>;

/// Runs functions in the original namespaces. The default value runs them on the calling thread.
#[derive(Clone, Default)]
pub struct Outside(Option<mpsc::Sender<Job>>);

impl Outside {
    /// Starts a thread that stays in the caller's current namespaces until the last clone is dropped.
    pub fn keep() -> io::Result<Self> {
        let (sender, jobs) = mpsc::channel::<Job>();
        let thread = std::thread::Builder::new().name("outside".into());
        thread.spawn(move || jobs.into_iter().for_each(|job| job()))?;
        Ok(Outside(Some(sender)))
    }

    /// Whether the main thread has left the original namespaces.
    pub fn is_separate(&self) -> bool {
        self.0.is_some()
    }

    /// Runs `work` in the context of the current tokio runtime. It must return quickly, because the caller blocks.
    pub fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let Some(jobs) = &self.0 else { return work() };
        let runtime = tokio::runtime::Handle::current();
        let (sender, result) = mpsc::channel();
        let _ = jobs.send(Box::new(move || {
            let _context = runtime.enter();
            let _ = sender.send(work());
        }));
        result.recv().expect("the thread in the original namespaces has panicked")
    }
}
