//! Waits for a service to reach a state, and explains a failure.

use super::conditions::{Goal, Obstacle, obstacle};
use super::session::{Session, kind_of};
use super::state::{OwnedWorkload, pod_of};
use super::tracker::Tracker;
use http::Method;
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{condition, uid};
use rkube_api::terminal::printable;
use rkube_cli::client::{JSON, query};
use rkube_cli::error::{Error, Result};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How long an obstacle lasts before it is reported.
pub const REPORT_DELAY: Duration = Duration::from_secs(3);
/// The number of log lines in an error.
const LOG_LINES: u32 = 20;
const MAX_LOG_BYTES: u32 = 64 << 10;

/// Waits until all replicas of a service reach a goal, in the version that `workload` has. The tracker must have seen that.
pub async fn wait(
    session: &Session<'_>,
    tracker: &Tracker,
    workload: &OwnedWorkload,
    service: &str,
    goal: Goal,
) -> Result<()> {
    wait_for_replica(session, tracker, workload, service, None, goal).await
}

/// Like [`wait`], for only the replica with a number if one is given.
pub async fn wait_for_replica(
    session: &Session<'_>,
    tracker: &Tracker,
    workload: &OwnedWorkload,
    service: &str,
    replica: Option<u32>,
    goal: Goal,
) -> Result<()> {
    let mut current: Option<Obstacle> = None;
    loop {
        let next_change = tracker.workload(workload.name()).until(|snapshot| {
            let live = snapshot.by_uid(uid(workload.value()));
            let Some(live) = live.filter(|live| live.is_current(pod_of(workload.value()))) else {
                return Some(Err(replaced(service)));
            };
            let next = obstacle(snapshot, &session.project, live, service, replica, goal);
            (next.is_none() || next != current).then_some(Ok(next))
        });
        let expiry = async {
            match &current {
                Some(obstacle) => expire(session, obstacle).await,
                None => std::future::pending().await,
            }
        };
        let next = tokio::select! {
            biased;
            next = next_change => next??,
            obstacle = expiry => Some(Obstacle { limit: Some(Duration::ZERO), ..obstacle.clone() }),
        };
        match next {
            None => return Ok(()),
            Some(obstacle) if obstacle.is_fatal() => {
                return Err(failure(session, workload, service, &obstacle).await);
            }
            next => current = next,
        }
    }
}

pub fn replaced(service: &str) -> Error {
    Error::msg(format!(
        "another command has removed or replaced service {service:?}; see `rkubectl compose releases`"
    ))
}

/// Reports an obstacle that lasts, and returns when its time is up.
async fn expire<'a>(session: &Session<'_>, obstacle: &'a Obstacle) -> &'a Obstacle {
    let since = Instant::now();
    if obstacle.limit.is_none_or(|limit| limit > REPORT_DELAY) {
        sleep_until(since + REPORT_DELAY).await;
        session.report(
            "Container",
            &obstacle.container,
            &format!("Waiting: it {}", obstacle.reason),
        );
    }
    match obstacle.limit.and_then(|limit| since.checked_add(limit)) {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
    obstacle
}

/// Explains what keeps a service from reaching a goal now, if anything does.
pub async fn explain(
    session: &Session<'_>,
    tracker: &Tracker,
    workload: &OwnedWorkload,
    service: &str,
    goal: Goal,
) -> Result<Option<Error>> {
    let obstacle = tracker.read(|snapshot| {
        obstacle(
            snapshot,
            &session.project,
            snapshot.workload(workload.name())?,
            service,
            None,
            goal,
        )
    })?;
    let Some(obstacle) = obstacle else { return Ok(None) };
    Ok(Some(failure(session, workload, service, &obstacle).await))
}

/// An error with the findings of `rkubectl why` and the end of the container's log, as far as they can be read.
async fn failure(
    session: &Session<'_>,
    workload: &OwnedWorkload,
    service: &str,
    obstacle: &Obstacle,
) -> Error {
    let mut lines = vec![format!("container {} {}", obstacle.container, obstacle.reason)];
    let (findings, log) = tokio::join!(findings_of(session, workload, obstacle), async {
        last_lines(session, obstacle.pod.as_ref()?, &workload.service(service)?.container).await
    });
    lines.extend(findings.unwrap_or_default());
    if let Some(log) = log.filter(|log| !log.trim().is_empty()) {
        lines.push(format!("The last log lines of {}:", obstacle.container));
        lines.extend(log.lines().map(|line| format!("  {line}")));
    }
    Error::msg(Vec::from_iter(lines.iter().map(|line| printable(line))).join("\n"))
}

async fn findings_of(
    session: &Session<'_>,
    workload: &OwnedWorkload,
    obstacle: &Obstacle,
) -> Result<Vec<String>> {
    let (kind, name) = match &obstacle.pod {
        Some(pod) => (kinds::POD, pod.as_str()),
        None => (kind_of(workload.value())?, workload.name()),
    };
    findings(session, kind, name).await
}

/// The lines in which `rkubectl why` describes the findings about an object.
pub async fn findings(session: &Session<'_>, kind: Kind, name: &str) -> Result<Vec<String>> {
    let object = session.http.get(&session.path(kind, name)).await?;
    let options = rkube_why::Options { now: session.ctx.now(), live: true };
    let mut report =
        rkube_why::explain(session.ctx.http().await?, std::slice::from_ref(&object), &options)
            .await;
    // The error has a longer excerpt of the log, and the next `up` would revert an edit of the workload.
    for finding in &mut report.findings {
        finding.log = None;
        finding.change = None;
        if finding.managed_by.take().is_some() {
            finding.remedies.iter_mut().for_each(|remedy| remedy.commands.clear());
        }
    }
    // `why` does not examine a container that is only created, so the scheduler's message stands in for its findings.
    if report.findings.iter().any(|finding| finding.code == "ComposeServiceStopped") {
        return Ok(Vec::from_iter(
            condition(&object, "PodScheduled")["message"].as_str().map(Into::into),
        ));
    }
    let text = report.findings_text();
    Ok(text.lines().filter(|line| !line.is_empty()).map(Into::into).collect())
}

async fn last_lines(session: &Session<'_>, pod: &str, container: &str) -> Option<String> {
    let query = query(&[
        ("container", container.to_owned()),
        ("tailLines", LOG_LINES.to_string()),
        ("limitBytes", MAX_LOG_BYTES.to_string()),
    ]);
    let path = format!("{}/log{query}", session.path(kinds::POD, pod));
    let log = session.http.bytes(Method::GET, &path, "*/*", JSON, Vec::new()).await.ok()?;
    Some(String::from_utf8_lossy(&log).into_owned())
}
