//! Runs work that computes for long, or whose future is not `Send`, on a separate thread.

use std::io;
use tokio::sync::oneshot;

/// The stack of a main thread on Linux, for which rkubectl's commands are written.
const STACK_BYTES: usize = 8 << 20;

/// Returns `None` if the work panics. If `is_cancellable`, dropping the future cancels the work.
pub async fn run<T: Send + 'static>(
    is_cancellable: bool,
    work: impl AsyncFnOnce() -> T + Send + 'static,
) -> io::Result<Option<T>> {
    let (mut sender, receiver) = oneshot::channel();
    let runtime = tokio::runtime::Handle::current();
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        runtime.block_on(async {
            let result = tokio::select! {
                result = work() => result,
                () = sender.closed(), if is_cancellable => return,
            };
            // The caller may have stopped waiting.
            let _ = sender.send(result);
        });
    })?;
    Ok(receiver.await.ok())
}
