//! The Prometheus metrics served at `/metrics`, under upstream's names.

use crate::http::body::Body;
use crate::http::response;
use crate::monitoring::diagnostics::Diagnostics;
use http::{Response, StatusCode};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// The labels of the request counter.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct RequestLabels {
    /// `GET`, `LIST`, …
    pub verb: String,
    pub group: String,
    pub version: String,
    /// The plural resource name.
    pub resource: String,
    pub subresource: String,
    /// The HTTP status code.
    pub code: u16,
}

/// The labels of the request duration histogram.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct LatencyLabels {
    /// `GET`, `LIST`, …
    pub verb: String,
    pub group: String,
    /// The plural resource name.
    pub resource: String,
}

/// Labels of a latency that has a service level objective.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct SliLabels {
    /// `GET`, `LIST`, …
    pub verb: String,
    pub group: String,
    /// The plural resource name.
    pub resource: String,
    pub subresource: String,
    /// `resource`, `namespace` or `cluster`
    pub scope: &'static str,
}

/// The labels of the in-flight requests gauge.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct InflightLabels {
    /// `mutating` or `readOnly`
    pub request_kind: &'static str,
}

/// The labels of per-resource metrics.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct KindLabels {
    pub group: String,
    /// The plural resource name.
    pub resource: String,
}

/// The server's metrics.
pub struct Metrics {
    registry: Registry,
    /// Requests by outcome.
    pub requests: Family<RequestLabels, Counter>,
    /// Request durations in seconds.
    pub durations: Family<LatencyLabels, Histogram>,
    /// Durations of resource requests, with the labels and buckets of upstream's latency SLOs.
    pub sli_durations: Family<SliLabels, Histogram>,
    /// Requests being served.
    pub inflight: Family<InflightLabels, Gauge>,
    /// Watches and other streams being served.
    pub long_running: Family<KindLabels, Gauge>,
    /// Events sent to watchers.
    pub watch_events: Family<KindLabels, Counter>,
    /// Objects in the store.
    pub objects: Family<KindLabels, Gauge>,
}

const DURATION_BUCKETS: [f64; 14] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 15.0, 60.0];

impl Metrics {
    pub fn new() -> Self {
        let mut registry = Registry::default();
        let durations = Family::new_with_constructor(histogram as fn() -> Histogram);
        let requests = Family::<RequestLabels, Counter>::default();
        let inflight = Family::<InflightLabels, Gauge>::default();
        let long_running = Family::<KindLabels, Gauge>::default();
        let watch_events = Family::<KindLabels, Counter>::default();
        let objects = Family::<KindLabels, Gauge>::default();
        registry.register(
            "apiserver_request",
            "Requests by verb, group, version, resource and code",
            requests.clone(),
        );
        registry.register(
            "apiserver_request_duration_seconds",
            "Request latency in seconds",
            durations.clone(),
        );
        registry.register(
            "apiserver_current_inflight_requests",
            "Requests being served",
            inflight.clone(),
        );
        registry.register(
            "apiserver_longrunning_requests",
            "Watches and other streams being served",
            long_running.clone(),
        );
        registry.register(
            "apiserver_watch_events",
            "Events sent to watchers",
            watch_events.clone(),
        );
        registry.register("apiserver_storage_objects", "Objects in the store", objects.clone());
        let sli_durations = Family::new_with_constructor(sli_histogram as fn() -> Histogram);
        registry.register(
            "apiserver_request_sli_duration_seconds",
            "Duration of resource requests, by scope",
            sli_durations.clone(),
        );
        rkube_process::metrics::register(&mut registry, rkube_api::version::API);
        Metrics {
            registry,
            requests,
            durations,
            sli_durations,
            inflight,
            long_running,
            watch_events,
            objects,
        }
    }

    /// The Prometheus exposition, with the metrics of this process's other components first.
    pub fn response(&self, diagnostics: &Diagnostics) -> Response<Body> {
        let encoded = diagnostics.metrics().and_then(|mut text| {
            prometheus_client::encoding::text::encode(&mut text, &self.registry)?;
            Ok(text)
        });
        let text = match encoded {
            Ok(text) => text,
            Err(error) => {
                return response::text(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    format!("failed to encode metrics: {error}\n"),
                );
            }
        };
        response::bytes(
            StatusCode::OK,
            "application/openmetrics-text; version=1.0.0; charset=utf-8",
            text,
        )
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

fn histogram() -> Histogram {
    Histogram::new(DURATION_BUCKETS)
}

/// Creates an SLI histogram. Recording rules depend on the buckets of 1, 5 and 30 seconds.
fn sli_histogram() -> Histogram {
    Histogram::new([0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0, 60.0])
}

/// Increments a gauge while it exists.
pub struct InflightGuard(Gauge);

impl InflightGuard {
    pub fn start(gauge: Gauge) -> Self {
        gauge.inc();
        InflightGuard(gauge)
    }
}

impl Drop for InflightGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metric_names_match_upstream() {
        let metrics = Metrics::new();
        metrics
            .requests
            .get_or_create(&RequestLabels {
                verb: "GET".into(),
                group: String::new(),
                version: "v1".into(),
                resource: "pods".into(),
                subresource: String::new(),
                code: 200,
            })
            .inc();
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &metrics.registry).unwrap();
        assert!(text.contains("apiserver_request_total{verb=\"GET\""), "{text}");
        assert!(text.contains("process_resident_memory_bytes"), "{text}");
        assert!(text.contains("process_cpu_seconds_total"), "{text}");
    }
}
