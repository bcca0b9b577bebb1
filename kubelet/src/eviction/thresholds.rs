//! Parses the eviction thresholds from the settings.

use super::signal::Signal;
use crate::config::KubeletConfig;
use crate::pod::spec::resources::whole;
use std::time::Duration;

/// An absolute amount, or a percentage of the capacity.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value {
    Amount(u64),
    Percent(f64),
}

impl Value {
    fn parse(text: &str) -> Result<Self, String> {
        let value = match text.strip_suffix('%') {
            Some(number) => {
                number.parse().ok().filter(|p| (0.0..=100.0).contains(p)).map(Self::Percent)
            }
            None => whole(text).and_then(|n| u64::try_from(n).ok()).map(Self::Amount),
        };
        value.ok_or_else(|| {
            format!("{text:?} is neither a quantity, such as 100Mi, nor a percentage, such as 10%")
        })
    }

    /// The absolute amount for this capacity.
    #[expect(clippy::cast_possible_truncation, clippy::cast_precision_loss, clippy::cast_sign_loss)]
    pub fn of(self, capacity: u64) -> u64 {
        match self {
            Self::Amount(amount) => amount,
            Self::Percent(percent) => (capacity as f64 * percent / 100.0) as u64,
        }
    }
}

/// An eviction threshold.
#[derive(Clone, Debug, PartialEq)]
pub struct Threshold {
    pub signal: Signal,
    /// The threshold is met when less than this is available.
    pub value: Value,
    /// The grace period of a soft threshold. `None` for a hard threshold, which also gives pods no time to terminate.
    pub grace: Option<Duration>,
    /// The minimum reclaim beyond the threshold.
    pub min_reclaim: Value,
    /// An upper bound for a percentage: a large disk needs only a small part free.
    max_required: Option<u64>,
}

impl Threshold {
    /// The amount that must be available, for this capacity.
    pub fn required(&self, capacity: u64) -> u64 {
        let wanted = self.value.of(capacity);
        match self.value {
            Value::Percent(_) => self.max_required.map_or(wanted, |enough| wanted.min(enough)),
            Value::Amount(_) => wanted,
        }
    }
}

/// Parses the node's eviction thresholds, hard ones first. The error names the invalid setting.
pub fn thresholds(config: &KubeletConfig) -> Result<Vec<Threshold>, String> {
    let of = |list: &[(String, String)], signal: Signal| {
        list.iter().find(|(name, _)| *name == signal.to_string()).map(|(_, value)| value.clone())
    };
    let read = |list: &[(String, String)], setting: &str, is_soft: bool| {
        let one = |(name, value): &(String, String)| {
            let signal = Signal::named(name)?;
            let grace = match of(&config.eviction_soft_grace_period, signal) {
                _ if !is_soft => None,
                Some(text) => Some(seconds(&text)?),
                None => return Err(format!("{name} has no evictionSoftGracePeriod")),
            };
            let more = of(&config.eviction_minimum_reclaim, signal);
            Ok(Threshold {
                signal,
                value: Value::parse(value)?,
                grace,
                min_reclaim: more.map_or(Ok(Value::Amount(0)), |more| Value::parse(&more))?,
                max_required: matches!(signal, Signal::NodeFs | Signal::ImageFs)
                    .then_some(config.eviction_disk_enough_mib << 20),
            })
        };
        let all: Result<Vec<Threshold>, String> = list.iter().map(one).collect();
        all.map_err(|why| format!("{setting}: {why}"))
    };
    let mut all = read(&hard(config), "evictionHard", false)?;
    all.extend(read(&config.eviction_soft, "evictionSoft", true)?);
    Ok(all)
}

/// The hard thresholds, with the overrides of `--eviction-disk-percent` and `--eviction-memory-mib`.
fn hard(config: &KubeletConfig) -> Vec<(String, String)> {
    let mut all = config.eviction_hard.clone();
    let disk = config.eviction_disk_percent.map(|percent| format!("{percent}%"));
    let memory = config.eviction_memory_mib.map(|mib| format!("{mib}Mi"));
    for (signal, value) in [(Signal::NodeFs, disk), (Signal::Memory, memory)] {
        let Some(value) = value else { continue };
        let signal = signal.to_string();
        all.retain(|(name, _)| *name != signal);
        all.push((signal, value));
    }
    all
}

/// The bytes that must stay free on a node filesystem of this size.
pub fn disk_reserve(config: &KubeletConfig, size: u64) -> u64 {
    required(&thresholds(config).unwrap_or_default(), Signal::NodeFs, size)
}

/// The amount of a resource that must be available for no threshold to be met.
pub fn required(thresholds: &[Threshold], signal: Signal, capacity: u64) -> u64 {
    let of_signal = thresholds.iter().filter(|threshold| threshold.signal == signal);
    of_signal.map(|threshold| threshold.required(capacity)).max().unwrap_or(0)
}

/// Parses a duration such as `1m30s`.
fn seconds(text: &str) -> Result<Duration, String> {
    let span: Result<jiff::SignedDuration, _> = text.parse();
    let span = span.ok().and_then(|span| Duration::try_from(span).ok());
    span.ok_or_else(|| format!("{text:?} is not a duration, such as 1m30s"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(list: &[(&str, &str)]) -> Vec<(String, String)> {
        list.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn default_for_disks_is_five_percent_up_to_a_limit() {
        let config = KubeletConfig::default();
        let all = thresholds(&config).unwrap();
        let wanted = |signal: Signal, capacity| {
            all.iter().find(|t| t.signal == signal).map(|t| t.required(capacity)).unwrap()
        };
        assert!(all.iter().all(|threshold| threshold.grace.is_none()));
        assert_eq!(wanted(Signal::Memory, 8 << 30), 100 << 20);
        assert_eq!(wanted(Signal::NodeFs, 100 << 20), 5 << 20);
        assert_eq!(wanted(Signal::ImageFs, 100 << 20), 5 << 20);
        assert_eq!(wanted(Signal::NodeFs, 1 << 40), 4 << 30);
        assert_eq!(wanted(Signal::NodeFsInodes, 1000), 50);
        assert_eq!(disk_reserve(&config, 1 << 40), 4 << 30);
    }

    #[test]
    fn dedicated_disk_and_memory_flags_override_hard_thresholds() {
        let config = KubeletConfig {
            eviction_disk_percent: Some(20),
            eviction_memory_mib: Some(300),
            ..KubeletConfig::default()
        };
        let all = thresholds(&config).unwrap();
        let wanted = |signal: Signal| {
            let found: Vec<_> = all.iter().filter(|threshold| threshold.signal == signal).collect();
            assert_eq!(found.len(), 1);
            found[0].required(1000 << 20)
        };
        assert_eq!([wanted(Signal::NodeFs), wanted(Signal::Memory)], [200 << 20, 300 << 20]);
    }

    #[test]
    fn soft_thresholds_have_a_grace_period() {
        let mut config = KubeletConfig {
            eviction_soft: pairs(&[("memory.available", "1Gi")]),
            eviction_minimum_reclaim: pairs(&[("memory.available", "256Mi")]),
            ..KubeletConfig::default()
        };
        let error = thresholds(&config).unwrap_err();
        assert_eq!(error, "evictionSoft: memory.available has no evictionSoftGracePeriod");
        config.eviction_soft_grace_period = pairs(&[("memory.available", "1m30s")]);
        let soft = thresholds(&config).unwrap().pop().unwrap();
        assert_eq!(soft.grace, Some(Duration::from_secs(90)));
        assert_eq!(
            (soft.value, soft.min_reclaim),
            (Value::Amount(1 << 30), Value::Amount(256 << 20))
        );
    }

    #[test]
    fn invalid_threshold_is_reported_with_its_setting() {
        for (name, value, expected) in [
            (
                "memory",
                "1Gi",
                "evictionHard: unsupported eviction signal \"memory\"; supported signals are",
            ),
            ("memory.available", "x", "evictionHard: \"x\" is neither a quantity"),
            ("memory.available", "101%", "evictionHard: \"101%\" is neither a quantity"),
        ] {
            let config = KubeletConfig {
                eviction_hard: pairs(&[(name, value)]),
                ..KubeletConfig::default()
            };
            let why = thresholds(&config).unwrap_err();
            assert!(why.starts_with(expected), "{why}");
        }
    }
}
