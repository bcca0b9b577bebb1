//! Evaluates eviction thresholds: whether the node is under pressure, and which signal requires an eviction. Pure.

use super::condition::Condition;
use super::signal::{Pressure, Signal};
use super::thresholds::Threshold;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The observed value of one signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observation {
    pub available: u64,
    pub capacity: u64,
}

/// The signals observed at one time.
pub type Observations = BTreeMap<Signal, Observation>;

/// The result of evaluating the thresholds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Evaluation {
    /// The active pressure conditions, each with its message.
    pub pressures: BTreeMap<Pressure, String>,
    /// The most urgent threshold that has been met for longer than its grace period.
    pub starved: Option<Threshold>,
}

/// State kept between evaluations. Thresholds are identified by index.
#[derive(Debug, Default)]
pub struct Evaluator {
    /// When each currently met threshold was first met.
    since: BTreeMap<usize, Instant>,
    /// Thresholds that triggered reclaim. They stay met until the minimum reclaim is reached.
    acted: BTreeSet<usize>,
    /// The last occurrence of each pressure, and the threshold that was met.
    conditions: BTreeMap<Pressure, (Condition, usize)>,
}

impl Evaluator {
    /// Evaluates all thresholds. If `transition` is given, a pressure condition is reported that long after it has ended.
    pub fn evaluate(
        &mut self,
        thresholds: &[Threshold],
        seen: &Observations,
        now: Instant,
        transition: Option<Duration>,
    ) -> Evaluation {
        let passed: BTreeSet<usize> = (0..thresholds.len())
            .filter(|at| is_met(&thresholds[*at], seen, self.acted.contains(at)))
            .collect();
        self.since.retain(|at, _| passed.contains(at));
        for at in &passed {
            self.since.entry(*at).or_insert(now);
        }
        let met_pressures = passed.iter().map(|at| (thresholds[*at].signal.pressure(), *at));
        for (pressure, at) in BTreeMap::from_iter(met_pressures) {
            let previous = self.conditions.remove(&pressure).map(|(condition, _)| condition);
            self.conditions.insert(pressure, (Condition::met(previous, now, transition), at));
        }
        let is_due = |at: &usize| {
            let grace = thresholds[*at].grace.unwrap_or_default();
            self.since.get(at).is_some_and(|since| now.duration_since(*since) >= grace)
        };
        self.acted = passed.into_iter().filter(is_due).collect();
        let starved =
            self.acted.iter().map(|at| &thresholds[*at]).min_by_key(|t| t.signal).cloned();
        let pressures = self.conditions.iter_mut().filter_map(|(pressure, (condition, at))| {
            Some((*pressure, condition.report(now, &describe(&thresholds[*at], seen))?))
        });
        Evaluation { pressures: pressures.collect(), starved }
    }
}

/// Whether a threshold is met. With `with_min_reclaim`, it stays met until the minimum reclaim is also available.
pub fn is_met(threshold: &Threshold, seen: &Observations, with_min_reclaim: bool) -> bool {
    seen.get(&threshold.signal).is_some_and(|seen| {
        let more = if with_min_reclaim { threshold.min_reclaim.of(seen.capacity) } else { 0 };
        seen.available < threshold.required(seen.capacity).saturating_add(more)
    })
}

/// The available and the required amount of a threshold's resource.
pub fn describe(threshold: &Threshold, seen: &Observations) -> String {
    let Some(seen) = seen.get(&threshold.signal) else {
        return format!("{}: unknown", threshold.signal);
    };
    let wanted = threshold.required(seen.capacity);
    let display = |amount: u64| match threshold.signal {
        Signal::Memory | Signal::NodeFs | Signal::ImageFs => format!("{} MiB", amount >> 20),
        _ => amount.to_string(),
    };
    format!(
        "{}: {} available, {} required",
        threshold.signal,
        display(seen.available),
        display(wanted)
    )
}

#[cfg(test)]
mod tests {
    use super::super::thresholds::thresholds;
    use super::*;
    use crate::config::KubeletConfig;

    const MIB: u64 = 1 << 20;

    struct Node {
        judge: Evaluator,
        thresholds: Vec<Threshold>,
        start: Instant,
    }

    impl Node {
        fn new(settings: [&[(&str, &str)]; 4]) -> Self {
            let pairs = |list: &[(&str, &str)]| {
                list.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
            };
            let config = KubeletConfig {
                eviction_hard: pairs(settings[0]),
                eviction_soft: pairs(settings[1]),
                eviction_soft_grace_period: pairs(settings[2]),
                eviction_minimum_reclaim: pairs(settings[3]),
                ..KubeletConfig::default()
            };
            let thresholds = thresholds(&config).unwrap();
            Self { judge: Evaluator::default(), thresholds, start: Instant::now() }
        }

        fn see(&mut self, second: u64, seen: &[(Signal, u64)]) -> Evaluation {
            let of = |(signal, available): &(Signal, u64)| {
                (*signal, Observation { available: *available, capacity: 1000 * MIB })
            };
            let seen = seen.iter().map(of).collect();
            let now = self.start + Duration::from_secs(second);
            self.judge.evaluate(&self.thresholds, &seen, now, Some(Duration::from_secs(300)))
        }
    }

    fn starved(evaluation: &Evaluation) -> Option<Signal> {
        evaluation.starved.as_ref().map(|threshold| threshold.signal)
    }

    #[test]
    fn hard_threshold_triggers_immediately_and_condition_lasts_the_transition_period() {
        let mut node = Node::new([&[("memory.available", "100Mi")], &[], &[], &[]]);
        assert_eq!(node.see(0, &[(Signal::Memory, 100 * MIB)]), Evaluation::default());
        let low = node.see(10, &[(Signal::Memory, 99 * MIB)]);
        assert_eq!(starved(&low), Some(Signal::Memory));
        let text = "memory.available: 99 MiB available, 100 MiB required";
        assert_eq!(low.pressures, [(Pressure::Memory, text.to_owned())].into());
        let later = node.see(310, &[(Signal::Memory, 500 * MIB)]);
        assert_eq!((starved(&later), later.pressures.len()), (None, 1));
        assert_eq!(node.see(311, &[(Signal::Memory, 500 * MIB)]), Evaluation::default());
    }

    #[test]
    fn a_soft_threshold_acts_after_its_grace_period() {
        let soft: &[(&str, &str)] = &[("memory.available", "20%")];
        let mut node = Node::new([&[], soft, &[("memory.available", "30s")], &[]]);
        let low = [(Signal::Memory, 150 * MIB)];
        let first = node.see(0, &low);
        assert_eq!((starved(&first), first.pressures.len()), (None, 1));
        assert_eq!(starved(&node.see(29, &low)), None);
        assert_eq!(starved(&node.see(30, &low)), Some(Signal::Memory));
        node.see(40, &[(Signal::Memory, 300 * MIB)]);
        assert_eq!(starved(&node.see(50, &low)), None, "the grace period restarts");
    }

    #[test]
    fn threshold_stays_met_until_the_minimum_reclaim_is_reached() {
        let hard: &[(&str, &str)] = &[("nodefs.available", "100Mi")];
        let mut node = Node::new([hard, &[], &[], &[("nodefs.available", "50Mi")]]);
        let mut at = |second, mib| starved(&node.see(second, &[(Signal::NodeFs, mib * MIB)]));
        assert_eq!(at(0, 149), None);
        assert_eq!(at(1, 99), Some(Signal::NodeFs));
        assert_eq!(at(2, 149), Some(Signal::NodeFs));
        assert_eq!(at(3, 150), None);
        assert_eq!(at(4, 149), None);
    }

    #[test]
    fn memory_has_priority_and_unobserved_signals_are_ignored() {
        let hard: &[(&str, &str)] = &[("nodefs.available", "50%"), ("memory.available", "50%")];
        let mut node = Node::new([hard, &[], &[], &[]]);
        let both = node.see(0, &[(Signal::NodeFs, 0), (Signal::Memory, 0)]);
        assert_eq!((starved(&both), both.pressures.len()), (Some(Signal::Memory), 2));
        assert_eq!(starved(&node.see(1, &[(Signal::NodeFs, 0)])), Some(Signal::NodeFs));
    }
}
