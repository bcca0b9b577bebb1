//! `--api-address`: a virtual IP for the API, so that clients survive the loss of a member.
//!
//! One member at a time holds the address. The address and its redirect are released when the
//! process exits for any reason, and while the member has no contact with a leader.

use crate::cli::ServerArgs;
use futures::future::BoxFuture;
use rkube_apiserver::ApiServer;
use rkube_net::NetError;
use rkube_net::addresses::{Addresses, ClaimEvent, Redirect};
use rkube_process::host;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Holds the virtual IP whenever this member is eligible, until `stop`.
pub fn maintain(
    args: &ServerArgs,
    server: &Arc<ApiServer>,
    stop: CancellationToken,
) -> Option<BoxFuture<'static, ()>> {
    let address = args.api_address?;
    let config = server.config();
    let own = match config.bind_address {
        ip if !ip.is_unspecified() => ip,
        _ if address.is_ipv4() => host::address(),
        _ => config.advertise_address,
    };
    if own.is_ipv4() != address.is_ipv4() {
        tracing::error!(
            "cannot serve --api-address {address}: its IP family differs from that of this \
             server's address {own}"
        );
        return None;
    }
    let at = |ip: IpAddr| SocketAddr::new(ip, args.secure_port);
    let from = at(address);
    let to = at(own);
    let lost = server.leader_lost();
    // A failure of this task does not affect the server's readiness.
    let tasks = server.diagnostics().node_tasks();
    Some(Box::pin(async move {
        let run = || {
            let lost = lost.clone();
            let stop = stop.clone();
            async move { serve(from, to, lost, &stop).await.map_err(|error| error.to_string()) }
        };
        tasks.run("api-address", run).await;
    }))
}

/// Runs until this member stops.
async fn serve(
    from: SocketAddr,
    to: SocketAddr,
    mut lost: watch::Receiver<bool>,
    stop: &CancellationToken,
) -> Result<(), NetError> {
    loop {
        tokio::select! {
            _ = lost.wait_for(|lost| !lost) => {}
            () = stop.cancelled() => return Ok(()),
        }
        serve_while_connected(from, to, &mut lost, stop).await?;
    }
}

/// Runs until this member loses contact with the leader or stops.
async fn serve_while_connected(
    from: SocketAddr,
    to: SocketAddr,
    lost: &mut watch::Receiver<bool>,
    stop: &CancellationToken,
) -> Result<(), NetError> {
    let _redirect = Redirect::start(from, to).await?;
    let mut addresses = Addresses::of_process();
    addresses.set([from.ip()].into()).await?;
    loop {
        let event = tokio::select! {
            event = addresses.wait() => event,
            _ = lost.wait_for(|lost| *lost) => break,
            () = stop.cancelled() => break,
        };
        for event in addresses.act(event).await? {
            match event {
                ClaimEvent::Claimed(_) => tracing::info!("acquired the API's virtual IP: {event}"),
                ClaimEvent::Conflict(..) => {
                    tracing::warn!("cannot acquire the API's virtual IP: {event}")
                }
            }
        }
    }
    // Release the address so that another member can take over immediately.
    addresses.set([].into()).await
}
