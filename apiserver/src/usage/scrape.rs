//! Parses a kubelet's `/metrics/resource`, which is in the Prometheus text format.

use std::collections::BTreeMap;

/// One sample of a node or container.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Reading {
    /// The sample time, in Unix milliseconds.
    pub at: i64,
    /// The container's start time; 0 if unknown.
    pub started_at: i64,
    /// Cumulative CPU time in core-seconds.
    pub cpu_seconds: f64,
    /// The memory working set in bytes.
    pub working_set: f64,
}

/// Namespace, pod and name of a container; all empty for the node itself.
pub type Name = (String, String, String);

/// The readings of one scrape.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Scrape(pub BTreeMap<Name, Reading>);

impl Scrape {
    /// Parses a response. Samples without a timestamp get `now`, in milliseconds.
    pub fn parse(text: &str, now: i64) -> Self {
        let mut scrape = Scrape::default();
        for sample in text.lines().filter_map(Sample::parse) {
            let is_of_node = sample.family.starts_with("node_");
            if !is_of_node && !sample.family.starts_with("container_") {
                continue;
            }
            let name =
                ["namespace", "pod", "container"].map(|label| sample.label(label).to_owned());
            let reading = scrape.0.entry(name.into()).or_default();
            match sample.family {
                "node_cpu_usage_seconds_total" | "container_cpu_usage_seconds_total" => {
                    reading.cpu_seconds = sample.value;
                    reading.at = sample.at.unwrap_or(now);
                }
                "node_memory_working_set_bytes" | "container_memory_working_set_bytes" => {
                    reading.working_set = sample.value;
                }
                #[expect(clippy::cast_possible_truncation)]
                "container_start_time_seconds" => {
                    reading.started_at = (sample.value * 1000.0) as i64;
                }
                _ => {}
            }
        }
        // A reading without a time has no CPU sample.
        scrape.0.retain(|_, reading| reading.at > 0);
        scrape
    }
}

/// A sample line.
struct Sample<'a> {
    family: &'a str,
    labels: &'a str,
    value: f64,
    at: Option<i64>,
}

impl<'a> Sample<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (names, numbers) = match line.rsplit_once('}') {
            Some((names, numbers)) => (names, numbers),
            None => line.split_once(' ')?,
        };
        let (family, labels) = names.split_once('{').unwrap_or((names, ""));
        let mut numbers = numbers.split_whitespace();
        let value = numbers.next()?.parse().ok()?;
        let at = numbers.next().and_then(|number| number.parse().ok());
        Some(Sample { family, labels, value, at })
    }

    /// A label's value. Escapes are not handled, because pod and container names never need them.
    fn label(&self, name: &str) -> &'a str {
        let mut pairs = self.labels.split(',').filter_map(|pair| pair.split_once('='));
        pairs.find(|(key, _)| *key == name).map_or("", |(_, value)| value.trim_matches('"'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_and_container_samples_are_parsed() {
        let text = "# HELP node_cpu_usage_seconds_total CPU\n\
            node_cpu_usage_seconds_total 2.5e+3 1700\n\
            node_memory_working_set_bytes 4096 1700\n\
            container_cpu_usage_seconds_total{container=\"c\",namespace=\"n\",pod=\"p\"} 1.5\n\
            container_start_time_seconds{container=\"c\",namespace=\"n\",pod=\"p\"} 1.25\n\
            container_start_time_seconds{container=\"d\",namespace=\"n\",pod=\"p\"} 1.25\n\
            pod_cpu_usage_seconds_total{namespace=\"n\",pod=\"p\"} 7\nscrape_error 0\n\
            nonsense\ncontainer_cpu_usage_seconds_total{ x\n";
        let name = |a: &str, b: &str, c: &str| (a.to_owned(), b.to_owned(), c.to_owned());
        let node = Reading { at: 1700, started_at: 0, cpu_seconds: 2500.0, working_set: 4096.0 };
        let container = Reading { at: 9, started_at: 1250, cpu_seconds: 1.5, working_set: 0.0 };
        let expected = [(name("", "", ""), node), (name("n", "p", "c"), container)];
        assert_eq!(Scrape::parse(text, 9), Scrape(expected.into()));
    }
}
