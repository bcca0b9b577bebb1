//! Prometheus metrics of the proxy's requests.

use http::StatusCode;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::{counter::Counter, family::Family, histogram::Histogram};
use prometheus_client::registry::Registry;
use rkube_net::services::Name;
use std::time::Duration;

/// Latency histogram buckets, in seconds.
const BUCKETS: [f64; 10] = [0.001, 0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0];
const STATUS_CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct IngressLabels {
    namespace: String,
    ingress: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResponseLabels {
    namespace: String,
    ingress: String,
    code: &'static str,
}

/// The request metrics of all Ingresses. Clones share the same counters.
#[derive(Clone, Debug)]
pub struct Metrics {
    requests: Family<ResponseLabels, Counter>,
    seconds: Family<IngressLabels, Histogram, fn() -> Histogram>,
}

impl Default for Metrics {
    fn default() -> Self {
        let histogram: fn() -> Histogram = || Histogram::new(BUCKETS);
        Metrics { requests: Family::default(), seconds: Family::new_with_constructor(histogram) }
    }
}

/// The request metrics of one Ingress.
pub struct Counts {
    requests: [Counter; 5],
    seconds: Histogram,
}

impl Metrics {
    pub fn register(&self, registry: &mut Registry) {
        let requests = "Ingress requests by response status class";
        registry.register("rkube_ingress_requests", requests, self.requests.clone());
        let seconds = "Time until the response headers, in seconds";
        registry.register("rkube_ingress_answer_seconds", seconds, self.seconds.clone());
    }

    /// The metrics of one Ingress. An empty name stands for requests that match none.
    pub(crate) fn of(&self, (namespace, ingress): &Name) -> Counts {
        let namespace = namespace.clone();
        let ingress = ingress.clone();
        let requests = STATUS_CLASSES.map(|code| {
            let namespace = namespace.clone();
            let ingress = ingress.clone();
            self.requests.get_or_create_owned(&ResponseLabels { namespace, ingress, code })
        });
        Counts {
            requests,
            seconds: self.seconds.get_or_create_owned(&IngressLabels { namespace, ingress }),
        }
    }

    /// Removes the metrics of a deleted Ingress.
    pub fn forget(&self, (namespace, ingress): &Name) {
        let namespace = namespace.clone();
        let ingress = ingress.clone();
        for code in STATUS_CLASSES {
            let namespace = namespace.clone();
            let ingress = ingress.clone();
            self.requests.remove(&ResponseLabels { namespace, ingress, code });
        }
        self.seconds.remove(&IngressLabels { namespace, ingress });
    }
}

impl Counts {
    pub fn count(&self, status: StatusCode, took: Duration) {
        let class = usize::from(status.as_u16() / 100).clamp(1, STATUS_CLASSES.len()) - 1;
        self.requests[class].inc();
        self.seconds.observe(took.as_secs_f64());
    }
}
