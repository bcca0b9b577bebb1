//! `rkube hollow`: runs simulated nodes in one process.

use crate::cli::HollowArgs;
use crate::shutdown;
use anyhow::{Context, Result};
use kube::config::{Config, Kubeconfig};
use rkube_admin::client;
use rkube_client::{Protocol, Route};
use rkube_hollow::HollowConfig;

/// Runs until SIGTERM or SIGINT.
pub async fn run(args: HollowArgs) -> Result<()> {
    let stop = shutdown::token()?;
    let client = match &args.kubeconfig {
        Some(path) => client::with_failover(path).await?,
        None => default_client()
            .await
            .context("failed to load the kubeconfig or in-cluster configuration")?,
    };
    let config = HollowConfig::new(0..args.nodes, args.prefix);
    rkube_hollow::run(config, client, stop).await.context("failed to simulate nodes")
}

/// A client from the user's kubeconfig, or else from the pod's service account.
async fn default_client() -> Result<kube::Client> {
    let config = match Kubeconfig::read() {
        Ok(kubeconfig) => rkube_client::load(kubeconfig).await?,
        Err(error) => Config::incluster().map_err(|_| error)?,
    };
    Ok(rkube_client::connect(config, Route::Internal, Protocol::Http1)?)
}
