//! The election timeout: measures a suitable value and publishes the configured one to all members.

use crate::client;
use anyhow::{Context, Result};
use rkube_apiserver::settings::{CONTROL_PLANE, ELECTION_TIMEOUT_KEY, ELECTION_TIMEOUTS};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;

const SYNC_SAMPLES: usize = 200;
const CONNECT_SAMPLES: usize = 10;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Stores the timeout for all members, retrying until there is a leader.
pub async fn publish(client: kube::Client, timeout: Duration) {
    let value = timeout.as_millis().to_string();
    while let Err(error) = client::set(&client, CONTROL_PLANE, ELECTION_TIMEOUT_KEY, &value).await {
        tracing::info!(%error, "failed to store the election timeout, will retry");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Runs `rkube member measure`.
pub async fn measure(data_dir: &Path, peers: &BTreeMap<String, String>) -> Result<()> {
    let sync = slowest_sync(data_dir)
        .with_context(|| format!("failed to write in {}", data_dir.display()))?;
    println!("slowest of {SYNC_SAMPLES} syncs: {sync:.1?}");
    let mut farthest = Duration::ZERO;
    for (name, address) in peers {
        match slowest_round_trip(address).await {
            Ok(took) => {
                println!("slowest of {CONNECT_SAMPLES} round trips to {name}: {took:.1?}");
                farthest = farthest.max(took);
            }
            Err(error) => println!("skipping {name} at {address}: {error}"),
        }
    }
    println!("{}", advice(sync, farthest));
    Ok(())
}

fn slowest_sync(dir: &Path) -> std::io::Result<Duration> {
    let mut file = tempfile::tempfile_in(dir)?;
    (0..SYNC_SAMPLES).try_fold(Duration::ZERO, |slowest, _| {
        let began = Instant::now();
        file.write_all(&[1; 4096])?;
        file.sync_data()?;
        Ok(slowest.max(began.elapsed()))
    })
}

async fn slowest_round_trip(address: &str) -> Result<Duration> {
    let mut slowest = Duration::ZERO;
    for _ in 0..CONNECT_SAMPLES {
        let began = Instant::now();
        tokio::time::timeout(*ELECTION_TIMEOUTS.end(), TcpStream::connect(address)).await??;
        slowest = slowest.max(began.elapsed());
    }
    Ok(slowest)
}

/// Recommends a timeout. A vote takes a round trip and an fsync on each side, and elections rarely collide if five
/// votes fit into the timeout.
fn advice(sync: Duration, round_trip: Duration) -> String {
    let needed = (2 * sync + round_trip) * 5;
    let (least, most) = ELECTION_TIMEOUTS.into_inner();
    if needed <= least {
        format!("the default --election-timeout of {least:?} is enough")
    } else if needed <= most {
        format!("use --election-timeout {}ms", needed.as_millis().next_multiple_of(100))
    } else {
        format!(
            "use --election-timeout {most:?}, the maximum, and consider a faster disk or lower latency \
             between members"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_disks_and_networks_get_a_longer_timeout() {
        let of = |sync, trip| advice(Duration::from_millis(sync), Duration::from_millis(trip));
        assert_eq!(of(5, 1), "the default --election-timeout of 500ms is enough");
        assert_eq!(of(120, 31), "use --election-timeout 1400ms");
        assert!(of(900, 1).starts_with("use --election-timeout 4s, the maximum"));
    }
}
