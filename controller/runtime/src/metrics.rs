//! Controller metrics, named as upstream's so that existing dashboards work.

use crate::ObjectKey;
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};
use rkube_api::extensions::acme;
use std::sync::LazyLock;

/// Counted for the whole process, because watches are created without [`Metrics`].
static UNDECODABLE: LazyLock<Family<ResourceName, Counter>> = LazyLock::new(Family::default);

/// Registers the count of objects that the watches of this process could not decode.
pub fn register_undecodable(registry: &mut Registry) {
    let help = "Versions of objects that a list or watch skipped because decoding failed";
    registry.register("rkube_undecodable_objects", help, UNDECODABLE.clone());
}

pub(crate) fn count_undecodable(resource: &str) {
    UNDECODABLE.get_or_create(&ResourceName { resource: resource.into() }).inc();
}

/// All metrics of the runtime; clones share the counters.
#[derive(Clone, Debug)]
pub struct Metrics {
    depth: Family<QueueName, Gauge>,
    in_flight: Family<QueueName, Gauge>,
    adds: Family<QueueName, Counter>,
    retries: Family<QueueName, Counter>,
    waited: Family<QueueName, Histogram, fn() -> Histogram>,
    worked: Family<QueueName, Histogram, fn() -> Histogram>,
    requests: Family<Request, Counter>,
    request_seconds: Family<Verb, Histogram, fn() -> Histogram>,
    reconciles: Family<Outcome, Counter>,
    leader: Family<QueueName, Gauge>,
    events_dropped: Counter,
    certificate_expiry: Family<SecretName, Gauge>,
    certificate_failing: Family<SecretName, Gauge>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SecretName {
    namespace: String,
    secret: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct QueueName {
    name: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResourceName {
    resource: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Request {
    code: String,
    method: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Verb {
    verb: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Outcome {
    controller: String,
    result: String,
}

impl Default for Metrics {
    /// Unregistered metrics, for tests.
    fn default() -> Self {
        // From 10 µs to about 10 s, like client-go's buckets.
        let histogram: fn() -> Histogram = || Histogram::new(exponential_buckets(1e-5, 10.0, 7));
        Metrics {
            depth: Family::default(),
            in_flight: Family::default(),
            adds: Family::default(),
            retries: Family::default(),
            waited: Family::new_with_constructor(histogram),
            worked: Family::new_with_constructor(histogram),
            requests: Family::default(),
            request_seconds: Family::new_with_constructor(histogram),
            reconciles: Family::default(),
            leader: Family::default(),
            events_dropped: Counter::default(),
            certificate_expiry: Family::default(),
            certificate_failing: Family::default(),
        }
    }
}

impl Metrics {
    /// Creates the metrics and registers them. Call it once per registry.
    pub fn register(registry: &mut Registry) -> Self {
        let m = Metrics::default();
        registry.register("workqueue_depth", "Current depth of the work queue", m.depth.clone());
        registry.register(
            "workqueue_in_flight",
            "Keys currently being processed",
            m.in_flight.clone(),
        );
        registry.register("workqueue_adds", "Keys added to the work queue", m.adds.clone());
        registry.register("workqueue_retries", "Keys requeued after a failure", m.retries.clone());
        registry.register(
            "workqueue_queue_duration_seconds",
            "Time a key spends in the work queue before it is processed",
            m.waited.clone(),
        );
        registry.register(
            "workqueue_work_duration_seconds",
            "Time spent processing a key",
            m.worked.clone(),
        );
        registry.register(
            "rest_client_requests",
            "Requests to the API server by status code and method",
            m.requests.clone(),
        );
        registry.register(
            "rest_client_request_duration_seconds",
            "Latency of requests to the API server, up to the response headers",
            m.request_seconds.clone(),
        );
        registry.register(
            "controller_runtime_reconcile",
            "Reconciles by controller and result",
            m.reconciles.clone(),
        );
        registry.register(
            "leader_election_master_status",
            "1 if this process is the leader, 0 otherwise",
            m.leader.clone(),
        );
        registry.register(
            "rkube_events_dropped",
            "Events dropped because the recorder's queue was full or the object exceeded its rate limit",
            m.events_dropped.clone(),
        );
        registry.register(
            "rkube_certificate_expiration_timestamp_seconds",
            "Expiry of an automatic certificate; 0 before it is issued",
            m.certificate_expiry.clone(),
        );
        registry.register(
            "rkube_certificate_failing",
            "1 if an automatic certificate cannot be issued or renewed",
            m.certificate_failing.clone(),
        );
        register_undecodable(registry);
        m
    }

    /// Replaces the series of the automatic certificates, which are keyed by their Secrets.
    pub fn set_certificates(&self, all: &[(ObjectKey, acme::Status)]) {
        self.certificate_expiry.clear();
        self.certificate_failing.clear();
        for (key, status) in all {
            let name = SecretName { namespace: key.namespace.clone(), secret: key.name.clone() };
            self.certificate_expiry
                .get_or_create(&name)
                .set(status.expires.unwrap_or_default().as_second());
            self.certificate_failing.get_or_create(&name).set(status.failure().is_some().into());
        }
    }

    pub(crate) fn queue(&self, name: &str) -> QueueMetrics {
        let name = QueueName { name: name.into() };
        QueueMetrics {
            depth: self.depth.get_or_create_owned(&name),
            in_flight: self.in_flight.get_or_create_owned(&name),
            adds: self.adds.get_or_create_owned(&name),
            retries: self.retries.get_or_create_owned(&name),
            waited: self.waited.get_or_create_owned(&name),
            worked: self.worked.get_or_create_owned(&name),
        }
    }

    pub(crate) fn request(&self, method: &str, code: &str, seconds: f64) {
        let request = Request { code: code.into(), method: method.into() };
        self.requests.get_or_create(&request).inc();
        self.request_seconds.get_or_create(&Verb { verb: method.into() }).observe(seconds);
    }

    pub(crate) fn reconciled(&self, controller: &str, result: &str) {
        let outcome = Outcome { controller: controller.into(), result: result.into() };
        self.reconciles.get_or_create(&outcome).inc();
    }

    pub(crate) fn leads(&self, scope: &str, leads: bool) {
        self.leader.get_or_create(&QueueName { name: scope.into() }).set(leads.into());
    }

    pub(crate) fn event_dropped(&self) {
        self.events_dropped.inc();
    }
}

/// The metrics of one queue.
pub(crate) struct QueueMetrics {
    pub depth: Gauge,
    pub in_flight: Gauge,
    pub adds: Counter,
    pub retries: Counter,
    pub waited: Histogram,
    pub worked: Histogram,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metric_names_match_upstream() {
        let mut registry = Registry::default();
        let metrics = Metrics::register(&mut registry);
        metrics.queue("deployment").adds.inc();
        metrics.request("GET", "200", 0.1);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        assert!(text.contains("workqueue_adds_total{name=\"deployment\"} 1"), "{text}");
        assert!(
            text.contains("rest_client_requests_total{code=\"200\",method=\"GET\"} 1"),
            "{text}"
        );
    }
}
