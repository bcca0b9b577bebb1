//! Reads resource metrics from metrics.k8s.io, pod and object metrics from custom.metrics.k8s.io, and external metrics
//! from external.metrics.k8s.io.

use super::metric::{Reading, Sample};
use super::target::{resource, text};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{
    CrossVersionObjectReference, MetricIdentifier, MetricSpec,
};
use kube::{Client, Error};
use rkube_api::{duration, quantity::Quantity, selector::LabelSelector, uri::escape};
use serde_json::Value;

const CUSTOM: &str = "custom.metrics.k8s.io";
/// The supported versions of the custom metrics API.
const CUSTOM_VERSIONS: [&str; 2] = ["v1beta2", "v1beta1"];
/// The sample window if the response specifies none.
const DEFAULT_WINDOW: SignedDuration = SignedDuration::from_mins(1);

/// Reads metrics for the pods of one target.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub client: &'a Client,
    pub namespace: &'a str,
    /// The target's selector.
    pub selector: &'a str,
}

impl Reader<'_> {
    /// Reads a metric's current value.
    pub async fn read(self, metric: &MetricSpec) -> Result<Reading, String> {
        if let Some(source) = &metric.resource {
            return self.resources(&source.name, None).await;
        }
        if let Some(source) = &metric.container_resource {
            return self.resources(&source.name, Some(&source.container)).await;
        }
        if let Some(source) = &metric.external {
            return self.external(&source.metric).await;
        }
        let custom = match (&metric.pods, &metric.object) {
            (Some(source), _) => self.of_pods(&source.metric).await,
            (_, Some(source)) => self.of_object(&source.described_object, &source.metric).await,
            _ => return Err(format!("unknown metric source type {:?}", metric.type_)),
        };
        let failed = |why| format!("unable to fetch metrics from custom metrics API: {why}");
        let items = custom.map_err(failed)?;
        match &metric.pods {
            Some(_) if items.is_empty() => {
                Err("no metrics returned from custom metrics API".into())
            }
            Some(_) => Ok(Reading::Pods(items.iter().filter_map(custom_sample).collect())),
            None => match items.as_slice() {
                [one] => Ok(Reading::Total(milli(&one["value"]))),
                several => Err(failed(format!(
                    "the custom metrics API server returned {} results when we asked for exactly one",
                    several.len()
                ))),
            },
        }
    }

    async fn resources(self, name: &str, container: Option<&str>) -> Result<Reading, String> {
        let path = format!("/apis/metrics.k8s.io/v1beta1/namespaces/{}/pods", self.namespace);
        let query = [("labelSelector", self.selector)];
        let items = self.items(&path, &query, "pods.metrics.k8s.io").await;
        let items = items
            .map_err(|why| format!("unable to fetch metrics from resource metrics API: {why}"))?;
        if items.is_empty() {
            return Err("no metrics returned from resource metrics API".into());
        }
        let samples = items.iter().filter_map(|pod| {
            let milli = usage(pod, name, container)?;
            let window = pod["window"].as_str().and_then(duration::parse);
            let window = window.map_or(SignedDuration::ZERO, SignedDuration::from_nanos);
            let sample = Sample { milli, at: time(&pod["timestamp"]), window };
            Some((pod["metadata"]["name"].as_str()?.to_owned(), sample))
        });
        Ok(Reading::Pods(samples.collect()))
    }

    async fn external(self, metric: &MetricIdentifier) -> Result<Reading, String> {
        let name = &metric.name;
        let selector = selector_of(metric)?;
        let base = format!("/apis/external.metrics.k8s.io/v1beta1/namespaces/{}", self.namespace);
        let path = format!("{base}/{}", escape(name));
        let what = format!("{name}.external.metrics.k8s.io");
        let items = self.items(&path, &[("labelSelector", &selector)], &what).await;
        let items = items
            .map_err(|why| format!("unable to fetch metrics from external metrics API: {why}"))?;
        if items.is_empty() {
            return Err("no metrics returned from external metrics API".into());
        }
        let values = items.iter().map(|item| milli(&item["value"]));
        Ok(Reading::Total(values.fold(0, i64::saturating_add)))
    }

    async fn of_pods(self, metric: &MetricIdentifier) -> Result<Vec<Value>, String> {
        let selector = selector_of(metric)?;
        let query = [("labelSelector", self.selector), ("metricLabelSelector", &selector)];
        let version = self.custom_version().await?;
        let namespace = self.namespace;
        let name = escape(&metric.name);
        let path = format!("/apis/{CUSTOM}/{version}/namespaces/{namespace}/pods/*/{name}");
        self.items(&path, &query, &format!("pods.{CUSTOM} *")).await
    }

    async fn of_object(
        self,
        object: &CrossVersionObjectReference,
        metric: &MetricIdentifier,
    ) -> Result<Vec<Value>, String> {
        let selector = selector_of(metric)?;
        let version = self.custom_version().await?;
        let base = format!("/apis/{CUSTOM}/{version}/namespaces/{}", self.namespace);
        let kind = resource(self.client, object.api_version.as_deref(), &object.kind).await?;
        let dotted = match kind.group.as_str() {
            "" => kind.plural.clone(),
            group => format!("{}.{group}", kind.plural),
        };
        // An autoscaler can read only its own namespace's metrics, whatever name it specifies.
        let of = match dotted.as_str() {
            "namespaces" => "metrics".to_owned(),
            _ => format!("{dotted}/{}", escape(&object.name)),
        };
        let path = format!("{base}/{of}/{}", escape(&metric.name));
        let what = format!("{dotted}.{CUSTOM} {}", object.name);
        self.items(&path, &[("metricLabelSelector", &selector)], &what).await
    }

    /// The custom metrics API's preferred version, or else another supported one.
    async fn custom_version(self) -> Result<String, String> {
        let groups = self.client.list_api_groups().await.map_err(text)?.groups;
        let Some(group) = groups.into_iter().find(|group| group.name == CUSTOM) else {
            return Err(format!("no custom metrics API ({CUSTOM}) registered"));
        };
        let mut versions = group.preferred_version.into_iter().chain(group.versions);
        let known = versions.find(|v| CUSTOM_VERSIONS.contains(&v.version.as_str()));
        known.map(|v| v.version).ok_or_else(|| "no known available metric versions found".into())
    }

    /// Fetches a list and returns its items.
    async fn items(
        self,
        path: &str,
        query: &[(&str, &str)],
        what: &str,
    ) -> Result<Vec<Value>, String> {
        let non_empty = query.iter().filter(|(_, value)| !value.is_empty());
        let query: Vec<_> =
            non_empty.map(|(key, value)| format!("{key}={}", escape(value))).collect();
        let request = http::Request::get(format!("{path}?{}", query.join("&"))).body(Vec::new());
        let request = request.map_err(|error| error.to_string())?;
        match self.client.request::<Value>(request).await {
            Ok(mut list) => match list["items"].take() {
                Value::Array(items) => Ok(items),
                _ => Ok(Vec::new()),
            },
            Err(error) => Err(describe_error(error, what)),
        }
    }
}

/// Formats an error as upstream does, including when a proxy responds without a `Status`.
fn describe_error(error: Error, what: &str) -> String {
    let code = match &error {
        Error::Api(status) if status.reason == "Failed to parse error data" => status.code,
        _ => 0,
    };
    match code {
        404 => format!("the server could not find the requested resource (get {what})"),
        503 => format!("the server is currently unable to handle the request (get {what})"),
        _ => text(error),
    }
}

fn selector_of(metric: &MetricIdentifier) -> Result<String, String> {
    let Some(selector) = &metric.selector else { return Ok(String::new()) };
    LabelSelector::from_typed(selector).map(|s| s.to_string()).map_err(|error| error.0)
}

/// A pod's usage of a resource; `None` unless every selected container reports it.
fn usage(pod: &Value, resource: &str, container: Option<&str>) -> Option<i64> {
    let all = pod["containers"].as_array()?;
    let selected = all.iter().filter(|c| container.is_none_or(|name| c["name"] == name));
    let each = selected.map(|c| c["usage"].get(resource).map(milli));
    each.reduce(|sum, more| Some(sum?.saturating_add(more?)))?
}

fn custom_sample(item: &Value) -> Option<(String, Sample)> {
    let window = item["windowSeconds"].as_i64().map_or(DEFAULT_WINDOW, SignedDuration::from_secs);
    let sample = Sample { milli: milli(&item["value"]), at: time(&item["timestamp"]), window };
    Some((item["describedObject"]["name"].as_str()?.to_owned(), sample))
}

fn milli(value: &Value) -> i64 {
    Quantity::from_value(value).map_or(0, |quantity| quantity.as_milli())
}

fn time(value: &Value) -> Timestamp {
    value.as_str().and_then(|text| text.parse().ok()).unwrap_or(Timestamp::MIN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn pod_usage_requires_a_metric_for_every_container() {
        let pod = json!({"containers": [{"name": "a", "usage": {"cpu": "250m", "memory": "1Ki"}},
            {"name": "b", "usage": {"cpu": "1"}}]});
        assert_eq!(usage(&pod, "cpu", None), Some(1250));
        assert_eq!(usage(&pod, "cpu", Some("b")), Some(1000));
        assert_eq!(usage(&pod, "memory", None), None);
        assert_eq!(usage(&pod, "memory", Some("a")), Some(1_024_000));
        assert_eq!(usage(&pod, "cpu", Some("c")), None);
    }
}
