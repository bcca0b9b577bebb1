//! Keeps a sample of the node and of each pod for every minute of the last day, also after the pod has ended.
//!
//! Samples come from cgroups, so the runtime is not involved. They are saved at an interval and when the agent stops.

use super::measure::node_usage;
use crate::context::Context;
use crate::host::cgroup::Usage;
use crate::node::memory::Memory;
use jiff::Timestamp;
use kube::ResourceExt;
use parking_lot::Mutex;
use rkube_api::selector::LabelSelector;
use rkube_process::file;
use rkube_wire::usage::{MINUTES_PER_DAY, Series};
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

const FILE: &str = "usage-1.json";
const SAVE_INTERVAL_MINUTES: i64 = 15;
/// The limits, beyond which the series that ended first are dropped. The samples take 3 MB.
const MAX_SERIES: usize = 2000;
const MAX_SAMPLES: usize = 256 * MINUTES_PER_DAY as usize;

pub struct Day {
    file: PathBuf,
    series: Mutex<Vec<Series>>,
}

/// Saves the samples when the task that takes them ends.
struct SaveOnDrop(Arc<Day>);

impl Drop for SaveOnDrop {
    fn drop(&mut self) {
        self.0.save();
    }
}

/// When the CPU time of each pod was read, and its value, by UID. The node has an empty UID.
type Counters = HashMap<String, (Instant, u64)>;

impl Day {
    /// An unreadable file loses only the graphs.
    pub fn load(context: &Context) -> Self {
        let file = context.config.data_dir.join(FILE);
        let saved = std::fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok());
        Day { file, series: Mutex::new(saved.unwrap_or_default()) }
    }

    fn save(&self) {
        let json = serde_json::to_vec(&*self.series.lock()).unwrap_or_default();
        if let Err(error) = file::write(&self.file, &json, file::PRIVATE) {
            tracing::debug!(%error, "failed to save the usage of the last day");
        }
    }

    /// An empty namespace selects the node too.
    pub fn select(&self, namespace: &str, selector: &LabelSelector) -> Vec<Series> {
        let all = self.series.lock();
        let within = all.iter().filter(|one| namespace.is_empty() || one.namespace == namespace);
        let selected = within.filter(|one| selector.matches(&one.labels)).cloned();
        selected.map(|one| Series { labels: Default::default(), ..one }).collect()
    }

    pub async fn run(self: Arc<Self>, context: Arc<Context>) {
        let _saved = SaveOnDrop(self.clone());
        let mut counters = Counters::new();
        loop {
            let day = self.clone();
            let context = context.clone();
            let sample = move || day.sample(&context, &counters);
            counters = tokio::task::spawn_blocking(sample).await.unwrap_or_default();
            // One second into the minute, so that an early timer cannot repeat a minute.
            let elapsed = Timestamp::now().as_millisecond().rem_euclid(60_000).unsigned_abs();
            tokio::time::sleep(Duration::from_millis(61_000 - elapsed)).await;
        }
    }

    fn sample(&self, context: &Context, earlier: &Counters) -> Counters {
        let minute = Timestamp::now().as_second() / 60;
        let now = Instant::now();
        let mut counters = Counters::new();
        let mut new = Vec::new();
        let mut add = |uid: String, usage: Usage, series: Series, is_new: bool| {
            let start = match earlier.get(&uid) {
                Some(reading) => Some(*reading),
                // A pod that has started since the last sample has used all its CPU time since then.
                None if is_new => earlier.get("").map(|(time, _)| (*time, 0)),
                None => None,
            };
            if let Some((time, before)) = start {
                let used = u128::from(usage.cpu_nanoseconds.saturating_sub(before));
                let millicores = used / now.duration_since(time).as_micros().max(1);
                let sample = [millicores, (usage.working_set / 1024).into()]
                    .map(|amount| u32::try_from(amount).unwrap_or(u32::MAX));
                new.push(Series { start: minute, samples: vec![sample.into()], ..series });
            }
            counters.insert(uid, (now, usage.cpu_nanoseconds));
        };
        if let Ok(usage) = Memory::read().and_then(|memory| node_usage(&memory)) {
            add(String::new(), usage, Series::default(), false);
        }
        for pod in context.known.all() {
            let uid = pod.uid().unwrap_or_default();
            let Some(usage) = context.cgroups.usage(&context.config.cgroup_of(&uid)) else {
                continue;
            };
            let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
            let is_new = started.is_none_or(|time| time.0.as_second() / 60 + 1 >= minute);
            let series = Series {
                namespace: pod.namespace().unwrap_or_default(),
                pod: pod.name_any(),
                labels: pod.labels().clone(),
                ..Series::default()
            };
            add(uid, usage, series, is_new);
        }
        append(&mut self.series.lock(), new, minute);
        if minute % SAVE_INTERVAL_MINUTES == 0 {
            self.save();
        }
        counters
    }
}

/// Adds the samples of one minute, and enforces the limits.
fn append(all: &mut Vec<Series>, new: Vec<Series>, minute: i64) {
    // After the clock was set back, the samples of its future are dropped.
    for series in all.iter_mut() {
        series.samples.truncate((minute - series.start).try_into().unwrap_or(0));
    }
    for one in new {
        let is_same = |old: &&mut Series| {
            old.end() == minute && (&old.pod, &old.namespace) == (&one.pod, &one.namespace)
        };
        match all.iter_mut().find(is_same) {
            Some(old) => {
                old.samples.extend(one.samples);
                old.labels = one.labels;
            }
            None => all.push(one),
        }
    }
    all.sort_by_key(|series| std::cmp::Reverse(series.end()));
    all.truncate(MAX_SERIES);
    let mut total = 0;
    all.retain_mut(|series| {
        let expired = (minute - MINUTES_PER_DAY + 1 - series.start).max(0);
        series.samples.drain(..series.samples.len().min(expired as usize));
        series.start += expired;
        total += series.samples.len();
        !series.samples.is_empty() && total <= MAX_SAMPLES
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(all: &mut Vec<Series>, minute: i64, pods: impl IntoIterator<Item = i64>) {
        let one = |pod: i64| Series {
            pod: pod.to_string(),
            start: minute,
            samples: vec![(minute as u32, 0)],
            ..Series::default()
        };
        append(all, pods.into_iter().map(one).collect(), minute);
    }

    fn spans(all: &[Series]) -> Vec<(&str, i64, i64)> {
        all.iter().map(|one| (&*one.pod, one.start, one.end())).collect()
    }

    #[test]
    fn samples_stay_for_a_day_also_after_their_pod() {
        let mut all = Vec::new();
        (0..100).for_each(|minute| add(&mut all, minute, [1, 2]));
        (110..1500).for_each(|minute| add(&mut all, minute, [1]));
        assert_eq!(spans(&all), [("1", 110, 1500), ("1", 60, 100), ("2", 60, 100)]);
        assert_eq!(all[2].samples[0], (60, 0));
        add(&mut all, 80, [1]);
        assert_eq!(spans(&all), [("1", 60, 81), ("2", 60, 80)]);
    }

    #[test]
    fn short_lived_pods_do_not_displace_running_ones() {
        let mut all = Vec::new();
        (0..30).for_each(|minute| {
            add(&mut all, minute, (0..100).map(|job| 1 + 100 * minute + job).chain([0]));
        });
        assert_eq!(all.len(), MAX_SERIES);
        assert!(spans(&all).contains(&("0", 0, 30)));
    }
}
