//! Keeps one kubelet's scrapes of the last 30 seconds and computes usage from them. CPU usage is a rate over a window
//! that ends at the newest scrape.

use super::scrape::{Name, Reading, Scrape};
use std::collections::{BTreeMap, VecDeque};

/// The target window in milliseconds, if there are enough scrapes.
const TARGET_WINDOW_MILLIS: i64 = 10_000;
/// The shortest window that gives a meaningful rate, in milliseconds.
const MIN_WINDOW: i64 = 500;
/// The longest window, in milliseconds.
const MAX_WINDOW: i64 = 30_000;

/// The resource usage of a node or container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Amount {
    /// The end of the window, in Unix milliseconds.
    pub at: i64,
    /// The window, in milliseconds.
    pub window: i64,
    /// The CPU usage.
    pub nanocores: i64,
    /// The memory working set in bytes.
    pub working_set: i64,
}

/// The usage of a node and each of its containers.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct NodeUsage {
    amounts: BTreeMap<Name, Amount>,
}

impl NodeUsage {
    /// The usage of the whole node.
    pub fn node(&self) -> Option<&Amount> {
        self.amounts.get(&Name::default())
    }

    /// The usage of a pod's containers, by container name.
    pub fn containers(&self, namespace: &str, pod: &str) -> Vec<(&str, &Amount)> {
        let first = (namespace.to_owned(), pod.to_owned(), String::new());
        let after = self.amounts.range(first..);
        let of_pod =
            after.take_while(|((n, p, _), _)| (n.as_str(), p.as_str()) == (namespace, pod));
        of_pod.map(|((_, _, name), amount)| (name.as_str(), amount)).collect()
    }
}

/// A kubelet's scrapes, newest first.
#[derive(Default)]
pub struct History(VecDeque<Scrape>);

impl History {
    /// Adds a scrape and drops those that are too old for a window.
    pub fn add(&mut self, new: Scrape) {
        let at = |scrape: &Scrape| scrape.0.get(&Name::default()).map_or(0, |node| node.at);
        let newest = at(&new);
        self.0.retain(|old| (0..=MAX_WINDOW).contains(&(newest - at(old))));
        self.0.push_front(new);
    }

    /// Whether there is an earlier scrape to compute a rate from.
    pub fn has_span(&self) -> bool {
        self.usage().node().is_some()
    }

    /// Computes the current usage.
    pub fn usage(&self) -> NodeUsage {
        let Some(newest) = self.0.front() else { return NodeUsage::default() };
        let amount = |(name, reading): (&Name, &Reading)| {
            let earlier = self.0.iter().skip(1).filter_map(|scrape| scrape.0.get(name));
            Some((name.clone(), amount(reading, earlier)?))
        };
        NodeUsage { amounts: newest.0.iter().filter_map(amount).collect() }
    }
}

/// Compares a reading with the newest earlier one that is at least a window older, or else with the oldest.
fn amount<'a>(reading: &Reading, earlier: impl Iterator<Item = &'a Reading>) -> Option<Amount> {
    let age = |old: &Reading| reading.at - old.at;
    // A container's CPU time is zero at its start.
    let start = Reading { at: reading.started_at, ..Reading::default() };
    let start = Some(start).filter(|start| start.at > 0);
    let mut base = None;
    for old in
        earlier.copied().chain(start).filter(|old| (MIN_WINDOW..=MAX_WINDOW).contains(&age(old)))
    {
        let is_of_another = old.at < reading.started_at || old.cpu_seconds > reading.cpu_seconds;
        if is_of_another || base.as_ref().is_some_and(|base| age(base) >= TARGET_WINDOW_MILLIS) {
            continue;
        }
        base = Some(old);
    }
    let base = base?;
    let window = age(&base);
    #[expect(clippy::cast_possible_truncation, clippy::cast_precision_loss)]
    Some(Amount {
        at: reading.at,
        window,
        nanocores: ((reading.cpu_seconds - base.cpu_seconds) * 1e12 / window as f64).round() as i64,
        working_set: reading.working_set as i64,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a scrape at `second` from the node's CPU seconds and, optionally, a container's start time and CPU
    /// seconds.
    fn scrape(second: i64, node: f64, container: Option<(i64, f64)>) -> Scrape {
        let at = second * 1000;
        let reading = |started: i64, cpu_seconds| Reading {
            at,
            started_at: started * 1000,
            cpu_seconds,
            working_set: 4096.0,
        };
        let mut all = BTreeMap::from([(Name::default(), reading(0, node))]);
        if let Some((started, cpu)) = container {
            all.insert(("n".into(), "p".into(), "c".into()), reading(started, cpu));
        }
        Scrape(all)
    }

    /// Returns the window in seconds and the CPU usage in millicores.
    fn short(amount: Option<&Amount>) -> Option<(i64, i64)> {
        amount.map(|amount| (amount.window / 1000, amount.nanocores / 1_000_000))
    }

    #[test]
    fn window_grows_to_ten_seconds_and_then_slides() {
        let mut history = History::default();
        let mut add = |second, cpu| {
            history.add(scrape(second, cpu, None));
            short(history.usage().node())
        };
        assert_eq!(add(100, 50.0), None);
        assert_eq!(add(101, 51.0), Some((1, 1000)));
        assert_eq!(add(105, 51.0), Some((5, 200)));
        assert_eq!(add(112, 53.2), Some((11, 200)), "since second 101");
        assert_eq!(add(130, 53.2), Some((18, 0)));
        assert_eq!(add(170, 60.0), None, "too long ago to compare with");
        assert_eq!(add(171, 1.0), None, "the machine was started again");
    }

    #[test]
    fn new_container_is_measured_from_its_start() {
        let mut history = History::default();
        let mut add = |second, container| {
            history.add(scrape(second, 1.0, container));
            let usage = history.usage();
            short(usage.containers("n", "p").first().map(|(_, amount)| *amount))
        };
        assert_eq!(add(100, None), None);
        assert_eq!(add(104, Some((102, 1.0))), Some((2, 500)));
        assert_eq!(add(106, Some((102, 1.0))), Some((4, 250)));
        assert_eq!(add(108, Some((107, 1.0))), Some((1, 1000)), "another one of the same name");
    }
}
