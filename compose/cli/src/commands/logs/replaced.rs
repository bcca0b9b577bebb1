//! `compose logs --replaced`: the logs of the services' present and earlier containers, merged by time.

use super::{MAX_LINE_BYTES, Printer, Source, Start};
use crate::session::label;
use crate::state::OwnedWorkload;
use crate::tracker::Tracker;
use rkube_api::extensions::compose::workload_of;
use rkube_cli::error::{Error, Result};
use rkube_cli::logs::LongLines;
use rkube_cli::logs::replaced::{Log, Reader, may_own};
use rkube_compose_planner::{labels, names};
use serde_json::Value;
use std::collections::BTreeSet;

impl Printer<'_> {
    /// Prints the logs up to now, and remembers where they end. A `current` container has its usual label, and any other
    /// the name of its pod.
    pub(super) async fn print_merged(
        &mut self,
        tracker: &Tracker,
        services: &BTreeSet<String>,
        current: &[Source],
        start: Start,
    ) -> Result<()> {
        let session = self.session;
        let reader = Reader {
            http: session.http,
            io: &session.ctx.io,
            namespace: &session.namespace,
            since: self.since,
            tail: if let Start::Tail(lines) = start { Some(lines) } else { None },
            long_lines: LongLines::Split(MAX_LINE_BYTES),
        };
        let logs = self.find_logs(&reader, tracker, services).await?;
        let key = |log: &Log| (log.pod_uid.clone(), log.container.clone());
        let labels = Vec::from_iter(logs.iter().map(|log| {
            match current.iter().find(|source| source.key == key(log)) {
                Some(source) => (source.label.clone(), source.color),
                None => self.label(&log.pod),
            }
        }));
        let merged = reader.merge(&logs).await;
        let mut is_shown = true;
        for (index, line) in &merged.lines {
            if let Some(time) = line.time {
                is_shown = self.until.is_none_or(|until| time <= until);
            }
            if is_shown {
                let (label, color) = &labels[*index];
                let prefix = self.prefix(label, *color, line.time);
                session.ctx.io.print_raw([prefix.as_bytes(), &line.text, b"\n"].concat());
            }
        }
        let ends = logs.iter().zip(merged.positions);
        self.printed = ends.filter_map(|(log, end)| Some((key(log), end?))).collect();
        Error::collect(merged.errors)
    }

    async fn find_logs(
        &self,
        reader: &Reader<'_>,
        tracker: &Tracker,
        services: &BTreeSet<String>,
    ) -> Result<Vec<Log>> {
        let mut workloads = tracker.read(|snapshot| snapshot.owned_workloads())?;
        workloads.retain(|workload| workload.runs_any(services));
        let present: Vec<Value> =
            tracker.read(|snapshot| snapshot.pods.iter().copied().cloned().collect())?;
        let is_candidate =
            |pod: &str| workloads.iter().any(|workload| may_own(workload.name(), pod));
        let now = self.session.ctx.now();
        let deleted = reader.deleted_pods(now, &Vec::from_iter(&present), is_candidate).await?;
        let project = names::label_value(&self.session.project);
        let pods =
            deleted.iter().map(|pod| (pod, true)).chain(present.iter().map(|pod| (pod, false)));
        let mut logs = Vec::new();
        for (pod, is_deleted) in
            pods.filter(|(pod, _)| label(pod, labels::PROJECT) == Some(&project))
        {
            let containers = containers(&workloads, services, pod);
            logs.extend(containers.filter_map(|container| Log::of(pod, container, is_deleted)));
        }
        Ok(logs)
    }
}

/// The names that the services' containers have in a pod.
fn containers<'a>(
    workloads: &'a [OwnedWorkload],
    services: &BTreeSet<String>,
    pod: &Value,
) -> impl Iterator<Item = &'a str> {
    let workload = workloads.iter().find(|workload| workload_of(pod) == Some(workload.name()));
    let records = workload.into_iter().flat_map(|workload| &workload.record.services);
    let selected = records.filter(|record| services.contains(&record.name));
    selected.map(|record| record.container.as_str())
}
