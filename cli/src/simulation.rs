//! The client of the plan API: a short-lived copy of the cluster, on which commands run unchanged.

use crate::client::JSON;
use crate::context::Context;
use crate::error::{Error, INTERRUPTED, Result};
use crate::platform::interrupted;
use http::Method;
use rkube_wire::plan::{self, Created, NotSimulated, Report, Settled, Topic};
use serde::de::DeserializeOwned;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long a command may wait for a copy that is at rest before it counts as stuck.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
const SETTLE_INTERVAL: Duration = Duration::from_millis(20);

/// Whether [`Simulation::run`] failed because the server has no plan API, or denies access to it.
pub fn is_unavailable(error: &Error) -> bool {
    error.is_forbidden() || matches!(error, Error::NoPlans)
}

/// A copy of the cluster. The server discards it after a few seconds without a request.
pub struct Simulation<'a> {
    /// The real cluster.
    pub cluster: &'a Context,
    /// The copy. What commands print to its stdout is discarded.
    pub copy: Context,
    id: String,
    skipped: Mutex<Vec<NotSimulated>>,
}

impl<'a> Simulation<'a> {
    /// Creates a copy, runs `work` on it, and discards it.
    pub async fn run<T>(
        cluster: &'a Context,
        work: impl AsyncFnOnce(&Simulation<'a>) -> Result<T>,
    ) -> Result<T> {
        let Created { id, .. } = post(cluster, plan::PLANS).await.map_err(|error| {
            match error.status().map(|status| status.code) {
                Some(404 | 405) => Error::NoPlans,
                _ => error,
            }
        })?;
        let mut copy = cluster.with_path_prefix(&plan::prefix(&id)).await?;
        copy.io = cluster.io.without_stdout();
        let simulation = Simulation { cluster, copy, id, skipped: Mutex::default() };
        let result = tokio::select! {
            result = work(&simulation) => result,
            () = interrupted() => Err(Error::Exit(INTERRUPTED)),
        };
        // If this fails, the copy expires.
        let http = cluster.http().await?;
        let path = plan::prefix(&simulation.id);
        drop(http.bytes(Method::DELETE, &path, JSON, JSON, Vec::new()).await);
        result
    }

    /// Lets the simulated nodes start and terminate pods until nothing more happens. Returns the copy's revision.
    pub async fn settle(&self) -> Result<u64> {
        let Settled { revision, limit } = post(self.cluster, &plan::settle(&self.id)).await?;
        limit.map_or(Ok(revision), |_| Err(Error::msg("the command was not simulated to its end")))
    }

    /// Runs a command that waits for pods or deletions, which only progress while the copy settles.
    pub async fn while_settling(&self, command: impl Future<Output = Result<()>>) -> Result<()> {
        let settling = async {
            let mut known = 0;
            let mut since = Instant::now();
            while since.elapsed() < STALL_TIMEOUT {
                match self.settle().await? {
                    revision if revision != known => {
                        known = revision;
                        since = Instant::now();
                    }
                    _ => tokio::time::sleep(SETTLE_INTERVAL).await,
                }
            }
            Err(Error::msg(
                "the command would wait for a deletion that does not complete; look for finalizers and for nodes \
                 that are not ready",
            ))
        };
        tokio::select! {
            biased;
            result = command => result,
            result = settling => result,
        }
    }

    /// Records a step that the command leaves out because it has side effects.
    pub fn skip(&self, topic: Topic, message: String) {
        let mut skipped = self.skipped.lock().unwrap_or_else(PoisonError::into_inner);
        skipped.push(NotSimulated { topic, object: None, message });
    }

    pub async fn report(&self) -> Result<Report> {
        let http = self.cluster.http().await?;
        let mut report: Report = http.get_typed(&plan::report(&self.id)).await?;
        let mut skipped = self.skipped.lock().unwrap_or_else(PoisonError::into_inner);
        skipped.sort();
        report.not_simulated.append(&mut skipped);
        Ok(report)
    }
}

async fn post<T: DeserializeOwned>(ctx: &Context, path: &str) -> Result<T> {
    let body = ctx.http().await?.bytes(Method::POST, path, JSON, JSON, Vec::new()).await?;
    serde_json::from_slice(&body).map_err(|e| Error::msg(format!("failed to decode {path}: {e}")))
}

/// Runs `command` on a copy of the cluster. Returns the report, and the result of the command.
pub async fn on_copy(
    ctx: &Context,
    command: impl AsyncFnOnce(&Simulation<'_>) -> Result<()>,
) -> Result<(Report, Result<()>)> {
    Simulation::run(ctx, async |simulation| match command(simulation).await {
        Err(error @ Error::Unreachable(_)) => Err(error),
        result => {
            let report = simulation.report().await?;
            // After a limit was reached, the command's errors only repeat that.
            let result = if report.limit.is_some() { Ok(()) } else { result };
            Ok((report, result))
        }
    })
    .await
}
