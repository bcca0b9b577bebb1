//! Fetches the resource usage of nodes and their containers from kubelets. A kubelet is scraped only on demand, and
//! concurrent requests share one scrape.

mod figures;
mod history;

pub use history::{Amount, NodeUsage};

use crate::outbound::kubelets::Kubelets;
use figures::Figures;
use history::History;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt, Empty, Limited};
use jiff::Timestamp;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a result is cached, including a failure.
const GOOD_FOR: Duration = Duration::from_secs(3);
/// The delay between the first two scrapes of a kubelet, because a rate needs two readings.
const PAUSE: Duration = Duration::from_secs(1);
/// A kubelet that takes longer is skipped.
const DEADLINE: Duration = Duration::from_secs(5);
/// The state of a node that was not requested for this long is evicted.
const KEEP: Duration = Duration::from_secs(60);
/// The maximum size of a response, which has a few hundred bytes per container.
const MOST_BYTES: usize = 16 << 20;

/// The cached usage of each recently requested node.
pub struct Usages {
    kubelets: Kubelets,
    nodes: Mutex<HashMap<String, Arc<Place>>>,
}

/// Locked by the request that scrapes; concurrent requests wait for its result.
type Place = tokio::sync::Mutex<Known>;

#[derive(Default)]
struct Known {
    history: History,
    answer: Option<(Instant, Option<Arc<NodeUsage>>)>,
}

impl Usages {
    pub fn new(kubelets: Kubelets) -> Self {
        Usages { kubelets, nodes: Mutex::default() }
    }

    /// The recent usage of a node, or `None` if its kubelet does not respond.
    pub async fn of(&self, node: &str) -> Option<Arc<NodeUsage>> {
        let place = Arc::clone(self.nodes.lock().entry(node.to_owned()).or_default());
        let mut known = place.lock().await;
        if let Some((at, usage)) = &known.answer
            && at.elapsed() < GOOD_FOR
        {
            return usage.clone();
        }
        let asked = tokio::time::timeout(DEADLINE, self.ask(node, &mut known.history)).await;
        let usage = match asked.unwrap_or_else(|_| Err("timed out waiting for a response".into())) {
            Ok(usage) => Some(Arc::new(usage)),
            Err(why) => {
                tracing::debug!(node, why, "failed to fetch the node's resource usage");
                None
            }
        };
        known.answer = Some((Instant::now(), usage.clone()));
        usage
    }

    async fn ask(&self, node: &str, history: &mut History) -> Result<NodeUsage, String> {
        history.add(self.read(node).await?);
        if !history.has_span() {
            tokio::time::sleep(PAUSE).await;
            history.add(self.read(node).await?);
        }
        Ok(history.usage())
    }

    async fn read(&self, node: &str) -> Result<Figures, String> {
        let kubelet = self.kubelets.find(node).map_err(|error| error.message)?;
        let mut sender = self.kubelets.connect(&kubelet).await?;
        let request = Request::get("/metrics/resource")
            .header(header::HOST, kubelet.address.to_string())
            .body(Empty::new())
            .map_err(|error| error.to_string())?;
        let answer = sender.send_request(request).await.map_err(|error| error.to_string())?;
        if answer.status() != StatusCode::OK {
            return Err(format!("the agent responded with {}", answer.status()));
        }
        let body = Limited::new(answer.into_body(), MOST_BYTES).collect().await;
        let body = body.map_err(|error| error.to_string())?.to_bytes();
        Ok(Figures::parse(&String::from_utf8_lossy(&body), Timestamp::now().as_millisecond()))
    }

    /// Evicts the nodes that were not requested recently.
    pub fn forget_old(&self) {
        let is_recent = |known: &Known| known.answer.as_ref().is_some_and(|a| a.0.elapsed() < KEEP);
        // A locked slot is being scraped, so keep it.
        self.nodes
            .lock()
            .retain(|_, place| place.try_lock().map_or(true, |known| is_recent(&known)));
    }
}
