//! The metrics of the history, which are read from the store at each scrape.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;
use rkube_store::Store;
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;

pub fn registry(store: Store) -> Registry {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(History(store)));
    registry
}

struct History(Store);

impl fmt::Debug for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("History")
    }
}

impl Collector for History {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let metrics = self.0.metrics();
        let gauges = [
            (
                "rkube_history_size_bytes",
                "Size of the history's files",
                metrics.journal_bytes.load(Relaxed),
            ),
            (
                "rkube_history_start_timestamp_seconds",
                "Time of the oldest state in the history",
                metrics.journal_start.load(Relaxed) / 1_000_000,
            ),
        ];
        for (name, help, value) in gauges {
            let mut gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            gauge.encode_gauge(&(value as i64))?;
        }
        let name = "rkube_history_gaps";
        let help = "Gaps that the history has recorded";
        let gaps = ConstCounter::new(metrics.journal_gaps.load(Relaxed));
        gaps.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)
    }
}
