//! Counts the requests of each site. The proxy keeps the counters, and the agent serves them as Prometheus metrics.

use http::StatusCode;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use rkube_net::services::Name;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The upper bounds of the latency histogram's buckets, in seconds.
const BUCKETS: [f64; 11] =
    [0.001, 0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0, f64::INFINITY];
const STATUS_CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// The counters of one site.
#[derive(Default)]
pub struct Counters {
    responses: [AtomicU64; STATUS_CLASSES.len()],
    buckets: [AtomicU64; BUCKETS.len()],
    microseconds: AtomicU64,
    failures: AtomicU64,
}

impl Counters {
    pub fn count_response(&self, status: StatusCode, took: Duration) {
        let class = usize::from(status.as_u16() / 100).clamp(1, STATUS_CLASSES.len()) - 1;
        self.responses[class].fetch_add(1, Relaxed);
        let bucket = BUCKETS.partition_point(|bound| *bound < took.as_secs_f64());
        self.buckets[bucket].fetch_add(1, Relaxed);
        self.microseconds.fetch_add(took.as_micros().try_into().unwrap_or(u64::MAX), Relaxed);
    }

    pub fn count_failure(&self) {
        self.failures.fetch_add(1, Relaxed);
    }

    pub fn read(&self, site: Name) -> Counts {
        Counts {
            site,
            responses: self.responses.each_ref().map(|count| count.load(Relaxed)),
            buckets: self.buckets.each_ref().map(|count| count.load(Relaxed)),
            seconds: Duration::from_micros(self.microseconds.load(Relaxed)).as_secs_f64(),
            failures: self.failures.load(Relaxed),
        }
    }
}

/// The values of a site's counters.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Counts {
    /// Empty for the requests that match no rule.
    pub site: Name,
    /// By status class.
    pub responses: [u64; STATUS_CLASSES.len()],
    pub buckets: [u64; BUCKETS.len()],
    pub seconds: f64,
    /// The requests that the application has failed or left without a response, and those beyond the site's share.
    pub failures: u64,
}

impl Counts {
    pub fn total(&self) -> u64 {
        self.responses.iter().fold(0, |sum, count| sum.saturating_add(*count))
    }
}

/// The metrics of all sites at one time.
#[derive(Debug)]
pub struct Metrics(pub Vec<Counts>);

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let help = "Ingress requests by response status class.";
        let mut requests =
            encoder.encode_descriptor("rkube_ingress_requests", help, None, MetricType::Counter)?;
        for Counts { site: (namespace, ingress), responses, .. } in &self.0 {
            for (code, count) in STATUS_CLASSES.into_iter().zip(responses) {
                let labels = [("namespace", &**namespace), ("ingress", ingress), ("code", code)];
                requests
                    .encode_family(&labels)?
                    .encode_counter::<NoLabelSet, _, u64>(count, None)?;
            }
        }
        let help = "Time until the response headers, in seconds.";
        let name = "rkube_ingress_answer_seconds";
        let mut times = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for counts in &self.0 {
            let labels = [("namespace", &*counts.site.0), ("ingress", &counts.site.1)];
            let buckets = Vec::from_iter(BUCKETS.into_iter().zip(counts.buckets));
            let total = counts.buckets.iter().sum();
            let mut histogram = times.encode_family(&labels)?;
            histogram.encode_histogram::<NoLabelSet>(counts.seconds, total, &buckets, None)?;
        }
        Ok(())
    }
}
