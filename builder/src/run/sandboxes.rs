//! The sandboxes of a build. Consecutive steps reuse one; concurrent steps each get their own, with its own ports.

use crate::node::{Node, Sandbox};
use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use rkube_dockerfile::Network;
use std::sync::Arc;
use tokio::task::JoinHandle;

/// A sandbox that may still be starting.
type Starting = JoinHandle<Result<Sandbox>>;

/// The idle sandboxes, each with whether it is in the node's network.
#[derive(Default)]
pub struct Sandboxes(Mutex<Vec<(bool, Starting)>>);

impl Sandboxes {
    /// Starts a sandbox in the background, unless one is idle.
    pub fn prepare(&self, node: &Arc<dyn Node>, network: Network) {
        let sandbox = self.take_or_start(node, network);
        self.0.lock().push((is_on_host(network), sandbox));
    }

    /// Takes a sandbox, which the caller must give back.
    pub async fn take(&self, node: &Arc<dyn Node>, network: Network) -> Result<Sandbox> {
        let sandbox = self.take_or_start(node, network).await?;
        sandbox.context("failed to create a sandbox")
    }

    pub fn give_back(&self, sandbox: Sandbox, network: Network) {
        self.0.lock().push((is_on_host(network), tokio::spawn(std::future::ready(Ok(sandbox)))));
    }

    pub async fn remove(self, node: &dyn Node) {
        for (_, sandbox) in self.0.into_inner() {
            if let Ok(Ok(sandbox)) = sandbox.await {
                node.remove_sandbox(sandbox).await;
            }
        }
    }

    fn take_or_start(&self, node: &Arc<dyn Node>, network: Network) -> Starting {
        let mut idle = self.0.lock();
        let node = node.clone();
        let wanted = is_on_host(network);
        match idle.iter().position(|(on_host, _)| *on_host == wanted) {
            Some(position) => idle.swap_remove(position).1,
            None => tokio::spawn(async move { node.start_sandbox(wanted).await }),
        }
    }
}

/// A container without a network leaves the namespace of its sandbox, which therefore needs no pod IP.
fn is_on_host(network: Network) -> bool {
    network != Network::Default
}
