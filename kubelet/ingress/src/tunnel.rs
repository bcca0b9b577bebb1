//! Joins the client's and the backend's connections after a protocol upgrade.

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::copy_bidirectional;

/// Copies data in both directions until both are closed. TCP keepalive detects a dead peer.
pub async fn join(client: OnUpgrade, application: OnUpgrade) {
    let (client, application) = match tokio::try_join!(client, application) {
        Ok(both) => both,
        Err(error) => return tracing::debug!(%error, "failed to upgrade a connection"),
    };
    let mut client = TokioIo::new(client);
    let mut application = TokioIo::new(application);
    if let Err(error) = copy_bidirectional(&mut client, &mut application).await {
        tracing::debug!(%error, "upgraded connection failed");
    }
}
