//! The logs of a workload across its pods: finds the deleted pods in the history, and merges logs by time.

use super::{Line, LongLines, Position, Request};
use crate::client::Http;
use crate::error::{Error, Result};
use crate::io::Io;
use futures::StreamExt;
use jiff::{SignedDuration, Timestamp};
use rkube_api::kinds::POD;
use rkube_api::object::{list, name, number, uid};
use rkube_wire::history::{Change, History, MAX_LIMIT, Operation, Query, Versions, versions_path};
use serde_json::Value;
use std::collections::BTreeSet;

/// How long a node keeps the logs of a deleted pod by default.
const DEFAULT_PERIOD: SignedDuration = SignedDuration::from_hours(24);
const MAX_CONCURRENT_LOGS: usize = 5;
/// The names of a workload's pods begin with at least this much of its name.
const MAX_NAME_PREFIX: usize = 50;

/// One container of one pod, with all its runs that the node still has.
#[derive(Clone, Debug)]
pub struct Log {
    pub pod: String,
    pub pod_uid: String,
    pub container: String,
    pub is_deleted: bool,
    has_restarted: bool,
}

impl Log {
    /// `None` if the pod has no such container, or has never started it.
    pub fn of(pod: &Value, container: &str, is_deleted: bool) -> Option<Self> {
        let fields = ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"];
        let mut statuses = fields.iter().flat_map(|field| list(&pod["status"][field]));
        let status = statuses.find(|status| status["name"] == container)?;
        let has_restarted = number(&status["restartCount"]) > 0;
        let has_started = status["containerID"].is_string() || has_restarted;
        has_started.then(|| Self {
            pod: name(pod).to_owned(),
            pod_uid: uid(pod).to_owned(),
            container: container.to_owned(),
            is_deleted,
            has_restarted,
        })
    }
}

/// Whether a workload may have generated the name of a pod.
pub fn may_own(workload: &str, pod: &str) -> bool {
    pod.starts_with(workload.get(..MAX_NAME_PREFIX).unwrap_or(workload))
}

/// Reads the logs of a namespace's present and deleted pods.
pub struct Reader<'a> {
    pub http: &'a Http,
    pub io: &'a Io,
    pub namespace: &'a str,
    pub since: Option<Timestamp>,
    /// The number of most recent lines of each container.
    pub tail: Option<u64>,
    pub long_lines: LongLines,
}

/// Several logs as one.
#[derive(Default)]
pub struct Merged {
    /// The lines by time, each with the index of its log.
    pub lines: Vec<(usize, Line)>,
    /// Where each log ended.
    pub positions: Vec<Option<Position>>,
    /// Why some logs are missing or incomplete.
    pub errors: Vec<Error>,
}

impl Reader<'_> {
    /// The last versions of the pods that were deleted after `since`, or within a day. `is_candidate` selects names. List
    /// the `present` pods first, so that a pod that is deleted meanwhile is in at least one list; this one omits it.
    pub async fn deleted_pods(
        &self,
        now: Timestamp,
        present: &[&Value],
        is_candidate: impl Fn(&str) -> bool,
    ) -> Result<Vec<Value>> {
        let mut names = BTreeSet::new();
        let mut pods = Vec::new();
        for Change { object, revision, time, .. } in self.pod_deletions(now).await? {
            if !is_candidate(&object.name) {
                continue;
            }
            if !names.insert(object.name.clone()) {
                self.io.warn(&format!(
                    "the log of the pod {} that was deleted at {time:.0} is missing, because a later one had its name",
                    object.name
                ));
            } else if present.iter().all(|pod| uid(pod) != object.uid) {
                let path = versions_path(&POD.path(self.namespace, &object.name), revision);
                pods.extend(self.http.get_typed::<Versions>(&path).await?.before);
            }
        }
        Ok(pods)
    }

    /// The deletions of pods, newest first.
    async fn pod_deletions(&self, now: Timestamp) -> Result<Vec<Change>> {
        let since = self.since.unwrap_or(now - DEFAULT_PERIOD);
        let mut query =
            Query { since: Some(since), limit: Some(MAX_LIMIT), unfold: true, ..Query::default() };
        let mut deletions = Vec::new();
        loop {
            let path = query.timeline_path(Some(self.namespace));
            let page: History = self.http.get_typed(&path).await.map_err(|error| {
                if error.is_not_found() {
                    Error::msg("--replaced needs the history of rkube, and this server has none")
                } else {
                    error
                }
            })?;
            if page.next.is_none() {
                self.warn_of_gaps(&page, since);
            }
            deletions.extend(page.changes.into_iter().filter(|change| {
                let is_pod = change.object.group.is_empty() && change.object.resource == "pods";
                is_pod && change.operation == Operation::Delete
            }));
            query.before = page.next;
            if query.before.is_none() {
                return Ok(deletions);
            }
        }
    }

    fn warn_of_gaps(&self, history: &History, since: Timestamp) {
        let warn = |period: String, reason: &str| {
            self.io.warn(&format!("the logs of pods deleted {period} are missing: {reason}"));
        };
        if let Some(start) = history.retained_since.filter(|start| *start > since)
            && !history.start_reason.is_empty()
        {
            warn(format!("before {start:.0}"), &history.start_reason);
        }
        for gap in &history.gaps {
            warn(format!("from {:.0} to {:.0}", gap.from, gap.to), &gap.reason);
        }
    }

    /// Reads the logs to their present ends. A log that its node has removed is a warning, and no error.
    pub async fn merge(&self, logs: &[Log]) -> Merged {
        let reads = futures::stream::iter(logs).map(|log| self.read(log));
        let results: Vec<_> = reads.buffered(MAX_CONCURRENT_LOGS).collect().await;
        let mut errors = Vec::new();
        let lines_of = |(log, result): (&Log, Result<Vec<Line>>)| {
            result.unwrap_or_else(|error| {
                let message =
                    format!("failed to read the log of pod {}: {}", log.pod, error.unprefixed());
                if is_missing_log(&error) {
                    self.io.warn(&message);
                } else {
                    errors.push(Error::msg(message));
                }
                Vec::new()
            })
        };
        let merged = merge(logs.iter().zip(results).map(lines_of).collect());
        Merged { errors, ..merged }
    }

    async fn read(&self, log: &Log) -> Result<Vec<Line>> {
        let mut lines = Vec::new();
        if log.has_restarted {
            match self.read_run(log, true).await {
                // A node keeps only some of the earlier runs.
                Err(error) if is_missing_log(&error) => {}
                earlier => lines = earlier?,
            }
        }
        lines.extend(self.read_run(log, false).await?);
        // The server rounds `since` down to a second.
        let is_recent = |line: &Line| line.time.is_some() && line.time >= self.since;
        let first = match self.since {
            Some(_) => lines.iter().position(is_recent).unwrap_or(lines.len()),
            None => 0,
        };
        let tail = self.tail.and_then(|tail| usize::try_from(tail).ok()).unwrap_or(usize::MAX);
        Ok(lines.split_off(first.max(lines.len().saturating_sub(tail))))
    }

    async fn read_run(&self, log: &Log, previous: bool) -> Result<Vec<Line>> {
        let request = Request {
            namespace: self.namespace,
            pod: &log.pod,
            container: &log.container,
            instance: ("previous", previous),
            position: None,
            since: self.since,
            tail: self.tail,
            long_lines: self.long_lines,
            has_records: false,
        };
        let mut response = match request.send_for(self.http, log.is_deleted).await {
            // The pod was deleted after it was listed.
            Err(error) if error.is_not_found() && !log.is_deleted => {
                request.send_for(self.http, true).await?
            }
            response => response?,
        };
        let mut lines = Vec::new();
        while let Some(more) = response.next().await? {
            lines.extend(more);
        }
        Ok(lines)
    }
}

fn is_missing_log(error: &Error) -> bool {
    error.status().is_some_and(|status| status.code == 400)
}

/// Orders lines by time. The lines of one log keep their order, even if their times do not.
fn merge(logs: Vec<Vec<Line>>) -> Merged {
    let mut positions = Vec::new();
    let mut timed = Vec::new();
    for (index, lines) in logs.into_iter().enumerate() {
        let mut position = None;
        for line in lines {
            position = line.time.map(|time| Position::advance(position, time)).or(position);
            timed.push((position.map(|position| position.newest), (index, line)));
        }
        positions.push(position);
    }
    timed.sort_by_key(|(time, _)| *time);
    let lines = timed.into_iter().map(|(_, line)| line).collect();
    Merged { lines, positions, errors: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::super::Novelty;
    use super::*;

    fn line(second: Option<i64>, text: &str) -> Line {
        let time = second.map(|second| Timestamp::from_second(second).unwrap());
        Line {
            time,
            text: text.into(),
            record: Default::default(),
            dropped_bytes: 0,
            novelty: Novelty::New,
        }
    }

    #[test]
    fn logs_are_interleaved_and_each_keeps_its_order() {
        let first =
            vec![line(Some(3), "b"), line(None, "c"), line(Some(1), "d"), line(Some(9), "f")];
        let second = vec![line(Some(2), "a"), line(Some(4), "e")];
        let merged = merge(vec![first, Vec::new(), second]);
        let text = Vec::from_iter(merged.lines.into_iter().flat_map(|(_, line)| line.text));
        assert_eq!(text, b"abcdef");
        let ends = merged.positions.iter().map(|position| position.map(|end| end.last.as_second()));
        assert_eq!(Vec::from_iter(ends), [Some(9), None, Some(4)]);
    }
}
