//! Work on blocking threads, and its cancellation.

use anyhow::Result;

/// The error of work that stopped because another step failed or the client disconnected.
pub const CANCELLED: &str = "the build was cancelled";

/// Runs file operations on a blocking thread.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    tokio::task::spawn_blocking(work).await?
}
