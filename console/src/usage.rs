//! The CPU and memory usage of nodes and pods. metrics.k8s.io reports only the present, so the console keeps the
//! samples that it has seen. rkube also serves a sample for each minute of the last day.

use crate::page::Page;
use crate::source::{Loaded, Missing};
use crate::ui::{self, Tone};
use jiff::{SignedDuration, Timestamp};
use maud::{Html, ToHtml};
use rkube_api::quantity::Quantity;
use rkube_api::uri::escape;
use rkube_cli::client::{Http, query};
use rkube_cli::error::Result;
use rkube_wire::usage::Day;
use serde::Deserialize;
use serde_json::Value;
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

const API_PATH: &str = "/apis/metrics.k8s.io/v1beta1";
/// The time between two samples, unless the server takes longer than that to respond.
pub const INTERVAL: Duration = Duration::from_secs(5);
/// Shorter than [`MAX_AGE`], so that the samples continue the day without a gap.
const DAY_INTERVAL: Duration = Duration::from_secs(300);
/// How long a sample is kept.
pub const MAX_AGE: SignedDuration = SignedDuration::from_mins(15);
/// The amounts in all samples of one series. A series of many pods therefore covers less than [`MAX_AGE`].
const MAX_AMOUNTS: usize = 10_000;
/// The series that was sampled least recently is dropped for another one.
const MAX_SERIES: usize = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Amount {
    /// In millicores.
    pub cpu: i64,
    /// In bytes.
    pub memory: i64,
}

impl Amount {
    /// Reads a map of quantities, such as a node's `status.allocatable`.
    pub fn of(resources: &Value) -> Self {
        Amount::from_quantities(|name| Quantity::from_value(&resources[name]).ok())
    }

    /// The requests of a pod spec, as the scheduler counts them.
    pub fn requested(spec: &Value) -> Self {
        let mut requests = rkube_api::quota::total(spec, "requests");
        Amount::from_quantities(|name| requests.remove(name))
    }

    fn from_quantities(mut quantity: impl FnMut(&str) -> Option<Quantity>) -> Self {
        Amount {
            cpu: quantity("cpu").map_or(0, |cpu| cpu.as_milli()),
            memory: quantity("memory").map_or(0, |memory| memory.value()),
        }
    }
}

impl std::ops::Add for Amount {
    type Output = Amount;

    fn add(self, other: Amount) -> Amount {
        Amount {
            cpu: self.cpu.saturating_add(other.cpu),
            memory: self.memory.saturating_add(other.memory),
        }
    }
}

impl std::iter::Sum for Amount {
    fn sum<I: Iterator<Item = Amount>>(amounts: I) -> Amount {
        amounts.fold(Amount::default(), |sum, amount| sum + amount)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    pub time: Timestamp,
    /// By the name of the node or pod. One that has not reported is absent.
    pub amounts: BTreeMap<String, Amount>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Series {
    /// Oldest first. There is a gap where no page showed the series.
    pub samples: VecDeque<Rc<Sample>>,
}

impl Series {
    pub fn latest(&self) -> Option<&Sample> {
        self.samples.back().map(Rc::as_ref)
    }

    fn push(&mut self, sample: Sample) {
        let now = sample.time;
        self.samples.push_back(Rc::new(sample));
        let mut amounts: usize = self.samples.iter().map(|sample| sample.amounts.len()).sum();
        while self.samples.len() > 1
            && (amounts > MAX_AMOUNTS || now.duration_since(self.samples[0].time) > MAX_AGE)
        {
            amounts -= self.samples.pop_front().map_or(0, |oldest| oldest.amounts.len());
        }
    }
}

pub fn nodes(page: &Page) -> Loaded<Series> {
    series(page, format!("{API_PATH}/nodes"))
}

/// The pods that match a label selector.
pub fn pods(page: &Page, namespace: &str, selector: &str) -> Loaded<Series> {
    series(page, format!("{}?labelSelector={}", pods_path(namespace), escape(selector)))
}

pub fn pod(page: &Page, namespace: &str, name: &str) -> Loaded<Series> {
    // A request for the object would get 404 both without a metrics API and for a pod that does not run.
    let selector = escape(&format!("metadata.name={name}"));
    series(page, format!("{}?fieldSelector={selector}", pods_path(namespace)))
}

/// The day of a `node`, or of a `namespace` and a `labelSelector`. It is empty on a server that has none.
pub fn day(page: &Page, parameters: &[(&str, String)]) -> Loaded<Day> {
    let path = format!("{}{}", rkube_wire::usage::PATH, query(parameters));
    page.poll(&path.clone(), DAY_INTERVAL, async move |console| {
        match console.http.get_typed(&path).await {
            Err(error) if error.is_not_found() => Ok(Day::default()),
            day => day,
        }
    })
}

/// The CPU and the memory of objects as text, by namespace and name.
pub type Cells = HashMap<(String, String), [String; 2]>;

/// The present usage of all nodes, or of the pods of one or all namespaces.
pub fn cells(page: &Page, resource: &str, namespace: Option<&str>) -> Loaded<Cells> {
    let path = namespace.map_or_else(|| format!("{API_PATH}/{resource}"), pods_path);
    page.source(&path.clone(), async move |feed| {
        loop {
            let started = tokio::time::Instant::now();
            let cell = |(Metadata { namespace, name }, Amount { cpu, memory })| {
                ((namespace, name), [cpu_text(cpu), memory_text(memory)])
            };
            feed.set(amounts(feed.http(), &path).await?.map(cell).collect());
            tokio::time::sleep(INTERVAL.max(started.elapsed() * 4)).await;
        }
    })
}

fn pods_path(namespace: &str) -> String {
    format!("{API_PATH}/namespaces/{}/pods", escape(namespace))
}

/// Takes the place of usage that is not available.
pub fn missing(missing: &Missing) -> Html {
    let message = match missing.error().and_then(|error| error.status()).map(|status| status.code) {
        Some(404) => "Usage is not shown, because the cluster has no metrics API (metrics.k8s.io).",
        Some(503) => "Usage is not shown, because the metrics API (metrics.k8s.io) is unavailable.",
        _ => return missing.to_html(),
    };
    ui::notice(Tone::Neutral, message)
}

/// The series that all tabs share, by API path.
#[derive(Default)]
struct Recorded(RefCell<HashMap<String, Series>>);

impl Recorded {
    /// A series whose latest sample is still current.
    fn current(&self, path: &str) -> Option<Series> {
        let all = self.0.borrow();
        let series = all.get(path)?;
        let age = Timestamp::now().duration_since(series.latest()?.time);
        (age.unsigned_abs() < INTERVAL).then(|| series.clone())
    }

    fn add(&self, path: &str, sample: Sample) -> Series {
        let mut all = self.0.borrow_mut();
        if all.len() >= MAX_SERIES && !all.contains_key(path) {
            let oldest = all.iter().min_by_key(|(_, series)| series.latest().map(|s| s.time));
            let oldest = oldest.map(|(path, _)| path.clone()).unwrap_or_default();
            all.remove(&oldest);
        }
        let series = all.entry(path.to_owned()).or_default();
        series.push(sample);
        series.clone()
    }
}

fn series(page: &Page, path: String) -> Loaded<Series> {
    page.source(&path.clone(), async move |feed| {
        let recorded = feed.console().state::<Recorded>();
        loop {
            let started = tokio::time::Instant::now();
            feed.set(match recorded.current(&path) {
                Some(series) => series,
                None => recorded.add(&path, fetch(feed.http(), &path).await?),
            });
            tokio::time::sleep(INTERVAL.max(started.elapsed())).await;
        }
    })
}

/// NodeMetrics, PodMetrics, or a container of the latter.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Metrics {
    metadata: Metadata,
    usage: Value,
    containers: Option<Vec<Metrics>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Metadata {
    namespace: String,
    name: String,
}

async fn fetch(http: &Http, path: &str) -> Result<Sample> {
    let amounts = amounts(http, path).await?.map(|(metadata, amount)| (metadata.name, amount));
    Ok(Sample { time: Timestamp::now(), amounts: amounts.collect() })
}

async fn amounts(
    http: &Http,
    path: &str,
) -> Result<impl Iterator<Item = (Metadata, Amount)> + use<>> {
    #[derive(Deserialize)]
    struct List {
        items: Option<Vec<Metrics>>,
    }
    let items = http.get_typed::<List>(path).await?.items.into_iter().flatten();
    Ok(items.map(|item| {
        let parts = item.containers.iter().flatten().chain([&item]);
        let amount = parts.map(|part| Amount::of(&part.usage)).sum();
        (item.metadata, amount)
    }))
}

/// Formats millicores: `250 mCPU`, `1.5 cores`.
pub fn cpu_text(millicores: i64) -> String {
    match millicores {
        0 => "0".into(),
        ..1000 => format!("{millicores} mCPU"),
        1000..1050 => "1 core".into(),
        _ => format!("{} cores", rounded(millicores as f64 / 1000.0)),
    }
}

/// Formats bytes: `48 MiB`, `1.5 GiB`.
pub fn memory_text(bytes: i64) -> String {
    match rkube_api::amounts::binary_unit(bytes) {
        Some((prefix, size)) => format!("{} {prefix}B", rounded(bytes as f64 / size as f64)),
        None if bytes == 0 => "0".into(),
        None => format!("{bytes} B"),
    }
}

/// Formats a quantity of bytes, such as `1Gi`, like [`memory_text`].
pub fn size_text(quantity: &str) -> String {
    Quantity::parse(quantity).map_or_else(|_| quantity.into(), |size| memory_text(size.value()))
}

/// Parses a quantity, or a result of [`cpu_text`] or [`memory_text`].
pub fn parse(text: &str) -> Option<Quantity> {
    let Some((number, unit)) = text.split_once(' ') else { return Quantity::parse(text).ok() };
    let suffix = match unit {
        "core" | "cores" => "",
        "mCPU" => "m",
        bytes => bytes.strip_suffix('B')?,
    };
    Quantity::parse(&format!("{number}{suffix}")).ok()
}

/// Keeps one decimal of a number below 100.
fn rounded(number: f64) -> f64 {
    if number < 100.0 { (number * 10.0).round() / 10.0 } else { number.round() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;
    use maud::html;
    use serde_json::json;

    fn sample(second: i64, pods: usize) -> Sample {
        let amounts = (0..pods).map(|pod| (pod.to_string(), Amount::default())).collect();
        Sample { time: Timestamp::from_second(second).unwrap(), amounts }
    }

    #[test]
    fn samples_are_bounded_by_age_and_by_size() {
        for (pods, expected) in [(0, 181), (3, 181), (1000, 10), (MAX_AMOUNTS + 1, 1)] {
            let mut series = Series::default();
            let count = 2 * expected;
            (0..count).for_each(|index| series.push(sample(5 * index, pods)));
            assert_eq!(series.samples.len() as i64, expected);
            assert_eq!(series.latest().unwrap().time.as_second(), 5 * (count - 1));
        }
    }

    #[test]
    fn the_series_that_was_sampled_least_recently_is_dropped() {
        let recorded = Recorded::default();
        for (second, path) in (0..MAX_SERIES).chain([0, MAX_SERIES]).enumerate() {
            recorded.add(&path.to_string(), sample(second as i64, 1));
        }
        let all = recorded.0.borrow();
        assert_eq!((all.len(), all["0"].samples.len(), all.get("1")), (MAX_SERIES, 2, None));
    }

    #[test]
    fn amounts_are_formatted_in_their_largest_unit() {
        assert_eq!(
            [250, 1000, 1540, 128_400].map(cpu_text),
            ["250 mCPU", "1 core", "1.5 cores", "128 cores"]
        );
        assert_eq!([0, 48 << 20, 3 << 29].map(memory_text), ["0", "48 MiB", "1.5 GiB"]);
    }

    #[tokio::test]
    async fn a_pods_usage_is_that_of_its_containers() {
        let page = testing::page("/", |path| {
            let container = json!({"usage": {"cpu": "1500000n", "memory": "1Mi"}});
            let pod = json!({"metadata": {"name": "web"}, "containers": [container, container]});
            path.ends_with("/shop/pods?labelSelector=app%3Dweb").then(|| json!({"items": [pod]}))
        });
        let show = |loaded: Loaded<Series>| match loaded {
            Ok(series) => html! { (format!("{:?}", series.latest().unwrap().amounts["web"])) },
            Err(reason) => missing(&reason),
        };
        let html = testing::settled(
            &page,
            |page| html! { (show(pods(page, "shop", "app=web"))) (show(nodes(page))) },
        );
        let html = html.await;
        assert!(
            html.contains("cpu: 4, memory: 2097152") && html.contains("no metrics API"),
            "{html}"
        );
    }
}
