//! `--api-address`: an address for the API that is no machine's, so that a client survives the member that it uses.
//!
//! One member at a time has it. All that belongs to it ends with the process, however that happens, and while the
//! member hears of no leader.

use crate::cli::ServerArgs;
use futures::future::BoxFuture;
use rkube_apiserver::ApiServer;
use rkube_net::NetError;
use rkube_net::addresses::{Addresses, News, Redirect};
use rkube_process::host;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Has the address whenever this member may, until `stop`.
pub fn keep(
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
            "--api-address {address} is not of the family of this server's address {own}"
        );
        return None;
    }
    let at = |ip: IpAddr| SocketAddr::new(ip, args.secure_port);
    let (from, to, lost) = (at(address), at(own), server.out_of_touch());
    // The server is ready all the same.
    let tasks = server.diagnostics().node_tasks();
    Some(Box::pin(async move {
        let run = || {
            let (lost, stop) = (lost.clone(), stop.clone());
            async move { serve(from, to, lost, &stop).await.map_err(|error| error.to_string()) }
        };
        tasks.run("api-address", run).await;
    }))
}

/// Until this member stops.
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
        serve_in_touch(from, to, &mut lost, stop).await?;
    }
}

/// Until this member is out of touch or stops.
async fn serve_in_touch(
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
        for news in addresses.act(event).await? {
            match news {
                News::Took(_) => tracing::info!("the API's address {news}"),
                News::Strange(..) => tracing::warn!("the API's address {news}"),
            }
        }
    }
    // Another member takes it at once.
    addresses.set([].into()).await
}
