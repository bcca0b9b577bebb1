//! Runs only the scheduler, against the API server of the current kubeconfig (`$KUBECONFIG`), rkube's or any other:
//! `schedule [NAME]`, where NAME is the `schedulerName` of the pods that it schedules. Ctrl-C stops it.

use rkube_scheduler::{Profile, SchedulerConfig};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = kube::Client::try_default().await?;
    let mut config = SchedulerConfig::default();
    if let Some(name) = std::env::args().nth(1) {
        config.profiles = vec![Arc::new(Profile::named(&name))];
    }
    let shutdown = CancellationToken::new();
    let stop = shutdown.clone();
    tokio::spawn(async move {
        if tokio::signal::ctrl_c().await.is_ok() {
            stop.cancel();
        }
    });
    rkube_scheduler::run(client, config, shutdown).await;
    Ok(())
}
