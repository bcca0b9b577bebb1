//! The route out of a rootless cluster: slirp4netns translates its packets to the user's sockets on the host.

use crate::names::Names;
use crate::outside::Outside;
use crate::process::{ParentDeathSignal, Process};
use anyhow::{Context, Result, bail, ensure};
use rkube_net::command::ip_routes;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

/// The address at which slirp4netns forwards DNS queries to the host's name server.
pub const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 3);
const START_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Starts slirp4netns, and returns once it has added the default route. Services on the host's loopback addresses stay
/// unreachable, as they are for the pods of a cluster that root runs.
pub async fn start(names: &Names, outside: &Outside) -> Result<Process> {
    let line = format!(
        "slirp4netns --configure --mtu=65520 --disable-host-loopback --enable-seccomp \
         --netns-type=path /proc/{}/ns/net tap0",
        std::process::id()
    );
    let command = Vec::from_iter(line.split(' ').map(String::from));
    let log = names.log("slirp4netns");
    let mut process = outside.run(move || {
        Process::start("slirp4netns", ParentDeathSignal::Kill, &command, &[], &log, false)
    })?;
    let began = Instant::now();
    while ip_routes(&["default"]).await.context("failed to list routes")?.is_empty() {
        if let Some(status) = process.ended() {
            bail!("slirp4netns exited during startup ({status}):\n{}", process.log_tail());
        }
        ensure!(began.elapsed() < START_TIMEOUT, "timed out waiting for slirp4netns");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(process)
}
