//! What nodes and their containers use, as the nodes' agents say. Nobody is asked before somebody
//! wants to know; many who want to know at once share one question.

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

/// How long an answer is good, be it that there was none.
const GOOD_FOR: Duration = Duration::from_secs(3);
/// Between the first two questions to an agent: a rate needs two readings.
const PAUSE: Duration = Duration::from_secs(1);
/// An agent that takes longer is left out.
const DEADLINE: Duration = Duration::from_secs(5);
/// What was not asked for so long is forgotten.
const KEEP: Duration = Duration::from_secs(60);
/// Some hundred bytes for each of a node's containers.
const MOST_BYTES: usize = 16 << 20;

/// What is known of each node that somebody asked about lately.
pub struct Usages {
    kubelets: Kubelets,
    nodes: Mutex<HashMap<String, Arc<Place>>>,
}

/// Held by the one who asks; the others wait for the answer.
type Place = tokio::sync::Mutex<Known>;

#[derive(Default)]
struct Known {
    history: History,
    answer: Option<(Instant, Option<Arc<NodeUsage>>)>,
}

impl Usages {
    /// Nothing yet.
    pub fn new(kubelets: Kubelets) -> Self {
        Usages { kubelets, nodes: Mutex::default() }
    }

    /// What a node uses, by its agent's word of a moment ago; None if it doesn't answer.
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

    /// Forgets nodes that nobody asked about lately.
    pub fn forget_old(&self) {
        let is_recent = |known: &Known| known.answer.as_ref().is_some_and(|a| a.0.elapsed() < KEEP);
        // Who can't be looked at is being asked.
        self.nodes
            .lock()
            .retain(|_, place| place.try_lock().map_or(true, |known| is_recent(&known)));
    }
}
