//! Fetches the resource usage of nodes and their containers from kubelets. A kubelet is scraped only on demand, and
//! concurrent requests share one scrape.

mod history;
mod scrape;

pub use history::{Amount, NodeUsage};

use crate::outbound::kubelets::Kubelets;
use anyhow::{Result, anyhow, bail};
use bytes::Bytes;
use history::History;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt, Empty, Limited};
use jiff::Timestamp;
use parking_lot::Mutex;
use scrape::Scrape;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a result is cached, including a failure.
const CACHE_TTL: Duration = Duration::from_secs(3);
/// The delay between the first two scrapes of a kubelet, because a rate needs two readings.
const SECOND_SCRAPE_DELAY: Duration = Duration::from_secs(1);
/// A kubelet that takes longer is skipped.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);
/// The state of a node that was not requested for this long is evicted.
const IDLE_TTL: Duration = Duration::from_secs(60);
/// The maximum size of a response, which has a few hundred bytes per container.
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// The cached usage of each recently requested node.
pub struct Usages {
    kubelets: Kubelets,
    nodes: Mutex<HashMap<String, Arc<Slot>>>,
}

/// Locked by the request that scrapes; concurrent requests wait for its result.
type Slot = tokio::sync::Mutex<NodeState>;

#[derive(Default)]
struct NodeState {
    history: History,
    cached: Option<(Instant, Option<Arc<NodeUsage>>)>,
}

impl Usages {
    pub fn new(kubelets: Kubelets) -> Self {
        Usages { kubelets, nodes: Mutex::default() }
    }

    /// The recent usage of a node, or `None` if its kubelet does not respond.
    pub async fn of(&self, node: &str) -> Option<Arc<NodeUsage>> {
        let slot = Arc::clone(self.nodes.lock().entry(node.to_owned()).or_default());
        let mut state = slot.lock().await;
        if let Some((at, usage)) = &state.cached
            && at.elapsed() < CACHE_TTL
        {
            return usage.clone();
        }
        let result =
            tokio::time::timeout(SCRAPE_TIMEOUT, self.measure(node, &mut state.history)).await;
        let usage =
            match result.unwrap_or_else(|_| Err(anyhow!("timed out waiting for a response"))) {
                Ok(usage) => Some(Arc::new(usage)),
                Err(why) => {
                    tracing::debug!(
                        node,
                        error = format!("{why:#}"),
                        "failed to fetch the node's resource usage"
                    );
                    None
                }
            };
        state.cached = Some((Instant::now(), usage.clone()));
        usage
    }

    async fn measure(&self, node: &str, history: &mut History) -> Result<NodeUsage> {
        history.add(self.read(node).await?);
        if !history.has_span() {
            tokio::time::sleep(SECOND_SCRAPE_DELAY).await;
            history.add(self.read(node).await?);
        }
        Ok(history.usage())
    }

    async fn read(&self, node: &str) -> Result<Scrape> {
        let body = self.request(node, "/metrics/resource").await?;
        Ok(Scrape::parse(&String::from_utf8_lossy(&body), Timestamp::now().as_millisecond()))
    }

    /// Reads another path of a kubelet, without caching.
    pub async fn get(&self, node: &str, path: &str) -> Result<Bytes> {
        tokio::time::timeout(SCRAPE_TIMEOUT, self.request(node, path)).await?
    }

    async fn request(&self, node: &str, path: &str) -> Result<Bytes> {
        let kubelet = self.kubelets.find(node).map_err(|error| anyhow!(error.message))?;
        let mut sender = self.kubelets.connect(&kubelet).await?;
        let request = Request::get(path)
            .header(header::HOST, kubelet.address.to_string())
            .body(Empty::new())?;
        let response = sender.send_request(request).await?;
        if response.status() != StatusCode::OK {
            bail!("the agent responded with {}", response.status());
        }
        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await;
        Ok(body.map_err(anyhow::Error::from_boxed)?.to_bytes())
    }

    /// Evicts the nodes that were not requested recently.
    pub fn evict_idle(&self) {
        let is_recent =
            |known: &NodeState| known.cached.as_ref().is_some_and(|a| a.0.elapsed() < IDLE_TTL);
        // A locked slot is being scraped, so keep it.
        self.nodes
            .lock()
            .retain(|_, place| place.try_lock().map_or(true, |known| is_recent(&known)));
    }
}
