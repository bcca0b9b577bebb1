//! A connection over which a node executes tasks.

use crate::cluster::Cluster;
use anyhow::{Context, Result, bail};
use rkube_report::volumes::tasks::Task;
use rkube_report::volumes::{PROTOCOL, tasks};
use rkube_streaming::link::{self, Frame, Receiver, Sender};
use serde::de::DeserializeOwned;
use serde_json::Value;

pub struct Node<'a> {
    cluster: &'a Cluster,
    pub name: String,
    to: Sender,
    from: Receiver,
    pub warnings: Vec<String>,
}

impl<'a> Node<'a> {
    pub async fn connect(cluster: &'a Cluster, name: &str) -> Result<Self> {
        let (to, from) = match cluster.kubelets.upgrade(name, tasks::PATH, PROTOCOL).await {
            Err(error) if error.to_string().starts_with("404") => {
                bail!("node {name} is simulated or needs a newer rkube")
            }
            connection => link::open(connection?),
        };
        Ok(Node { cluster, name: name.into(), to, from, warnings: Vec::new() })
    }

    /// Executes a task. Its progress and its data go to the user.
    pub async fn run<T: DeserializeOwned>(&mut self, task: Task) -> Result<T> {
        Ok(serde_json::from_value(self.execute(Some(task), None).await?)?)
    }

    /// Executes a task on the data that the user sends.
    pub async fn feed(&mut self, task: Task, user: &mut Receiver) -> Result<()> {
        let to = self.to.clone();
        let upload = async {
            while let frame @ Frame::Data(_) = user.next().await? {
                to.send(frame).await?;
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
        let (to, send) = (self.to.clone(), Task::Send { volume: volume.into(), last });
        let relay = async { source.execute(Some(send), Some(&to)).await.map(drop) };
        self.consume(Task::Receive { volume: volume.into() }, relay).await
    }

    async fn consume(
        &mut self,
        task: Task,
        produce: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let to = self.to.clone();
        to.send(Frame::message(&task)).await?;
        let produce = async {
            produce.await?;
            to.send(Frame::message(&())).await
        };
        // If the node has failed, its own error explains why the data could not be sent.
        let produce = async {
            produce
                .await
                .or_else(|error| if to.closed.is_cancelled() { Ok(()) } else { Err(error) })
        };
        futures::try_join!(self.execute(None, None), produce).map(drop)
    }

    async fn execute(&mut self, task: Option<Task>, data: Option<&Sender>) -> Result<Value> {
        let name = || format!("node {}", self.name);
        if let Some(task) = task {
            self.to.send(Frame::message(&task)).await.with_context(name)?;
        }
        loop {
            match (self.from.next().await.with_context(name)?, data) {
                (Frame::Message(result), _) => return Ok(result),
                (frame @ Frame::Data(_), Some(to)) => to.send(frame).await?,
                (frame, _) => {
                    if let Frame::Warning(text) = &frame {
                        self.warnings.push(text.clone());
                    }
                    self.cluster.report(frame).await?;
                }
            }
        }
    }
}
