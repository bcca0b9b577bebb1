//! Joins the client's and the backend's connections after a protocol upgrade.

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::copy_bidirectional;

/// Both sides of an upgrade. It is an extension of the response with the status 101.
#[derive(Clone)]
pub struct Tunnel {
    pub client: OnUpgrade,
    pub application: OnUpgrade,
}

/// Copies data in both directions until both are closed. TCP keepalive detects a dead peer.
pub async fn join(tunnel: Tunnel) {
    let (client, application) = match tokio::try_join!(tunnel.client, tunnel.application) {
        Ok(both) => both,
        Err(error) => return tracing::debug!(%error, "failed to upgrade a connection"),
    };
    let mut client = TokioIo::new(client);
    let mut application = TokioIo::new(application);
    if let Err(error) = copy_bidirectional(&mut client, &mut application).await {
        tracing::debug!(%error, "upgraded connection failed");
    }
}
