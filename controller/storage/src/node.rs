//! A connection over which a node executes tasks.

use crate::cluster::Cluster;
use crate::inventory::Inventory;
use crate::member::ConnectError;
use anyhow::{Context, Result};
use futures::StreamExt;
use rkube_streaming::link::{Frame, Receiver, Sender};
use rkube_wire::volumes::tasks::Task;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;

const MAX_QUERIES: usize = 8;
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The connection closes when this is dropped, or when a task fails. The node then ends its work, and discards the
/// replacements that were not activated.
pub struct Node<'a> {
    cluster: &'a Cluster,
    pub name: String,
    to: Sender,
    from: Receiver,
    /// Those of all tasks so far.
    pub warnings: Vec<String>,
}

/// Executes one task on a connection of its own. `None` if the node is simulated.
pub async fn query<T: DeserializeOwned>(
    cluster: &Cluster,
    node: &str,
    task: Task,
) -> Result<Option<T>> {
    let mut node = match Node::connect(cluster, node).await {
        Ok(node) => node,
        Err(ConnectError::Simulated(_)) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    node.run(task).await.map(Some)
}

/// Runs a query for each node that is ready, and returns the results with the nodes' names.
pub async fn on_ready_nodes<'a, T, F: Future<Output = Result<T>>>(
    inventory: &'a Inventory,
    query: impl Fn(&'a str) -> F,
) -> Vec<(&'a str, Result<T>)> {
    let mut queries = Vec::new();
    for node in inventory.nodes.keys().filter(|node| inventory.is_ready(node)) {
        let response = query(node);
        queries.push(async move {
            let result = tokio::time::timeout(QUERY_TIMEOUT, response).await;
            (node.as_str(), result.context("timed out").flatten())
        });
    }
    futures::stream::iter(queries).buffered(MAX_QUERIES).collect().await
}

impl<'a> Node<'a> {
    pub async fn connect(cluster: &'a Cluster, name: &str) -> Result<Self, ConnectError> {
        let (to, from) = cluster.member.connect(name).await?;
        Ok(Node { cluster, name: name.into(), to, from, warnings: Vec::new() })
    }

    /// Executes a task. Its progress and its data go to the user.
    pub async fn run<T: DeserializeOwned>(&mut self, task: Task) -> Result<T> {
        self.start(task).await?;
        Ok(serde_json::from_value(self.result(None).await?)?)
    }

    /// Executes a task on the data that the user sends.
    pub async fn feed(&mut self, task: Task, from_user: &mut Receiver) -> Result<()> {
        let to_node = self.to.clone();
        let upload = async {
            while let frame @ Frame::Data(_) = from_user.next().await? {
                to_node.send(frame).await?;
            }
            Ok(())
        };
        self.consume(task, upload).await
    }

    /// Updates this node's replacement of a volume from another node.
    pub async fn copy_from(
        &mut self,
        source: &mut Node<'_>,
        volume: &str,
        last: bool,
    ) -> Result<()> {
        let to_target = self.to.clone();
        let relay = async {
            source.start(Task::Send { volume: volume.into(), last }).await?;
            source.result(Some(&to_target)).await?;
            Ok(())
        };
        self.consume(Task::Receive { volume: volume.into() }, relay).await
    }

    /// Executes a task, while `send_data` sends its input.
    async fn consume(
        &mut self,
        task: Task,
        send_data: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        self.start(task).await?;
        let to_node = self.to.clone();
        let send_input = async {
            let end_of_data = Frame::message(&());
            let sent = async {
                send_data.await?;
                to_node.send(end_of_data).await
            };
            let result = sent.await;
            // If the node has failed, its own error explains why the data could not be sent.
            if to_node.closed.is_cancelled() { Ok(()) } else { result }
        };
        futures::try_join!(self.result(None), send_input)?;
        Ok(())
    }

    async fn start(&mut self, task: Task) -> Result<()> {
        self.to.send(Frame::message(&task)).await.with_context(|| format!("node {}", self.name))
    }

    /// Waits for the result of the present task. Its data goes to `data_sink`, or else to the user.
    async fn result(&mut self, data_sink: Option<&Sender>) -> Result<Value> {
        loop {
            let frame = self.from.next().await.with_context(|| format!("node {}", self.name))?;
            if let Frame::Warning(text) = &frame {
                self.warnings.push(text.clone());
            }
            match (frame, data_sink) {
                (Frame::Message(result), _) => return Ok(result),
                (frame @ Frame::Data(_), Some(sink)) => sink.send(frame).await?,
                (frame, _) => self.cluster.report(frame).await?,
            }
        }
    }
}
