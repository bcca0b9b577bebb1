//! Two connections that have changed over to something else than HTTP, joined.

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::copy_bidirectional;

/// Passes on what either side says until both are done. A side that is gone is told by the kernel.
pub async fn join(client: OnUpgrade, application: OnUpgrade) {
    let (client, application) = match tokio::try_join!(client, application) {
        Ok(both) => both,
        Err(error) => return tracing::debug!(%error, "failed to upgrade a connection"),
    };
    let (mut client, mut application) = (TokioIo::new(client), TokioIo::new(application));
    if let Err(error) = copy_bidirectional(&mut client, &mut application).await {
        tracing::debug!(%error, "upgraded connection failed");
    }
}
