//! Writes metrics in the Prometheus text format with timestamps, which the crate that encodes the kubelet's own metrics
//! does not support.

use jiff::Timestamp;
use std::fmt::Write as _;

/// One sample of a family: its labels (in braces, or empty), its value and its timestamp.
pub type Sample<'a> = (&'a str, f64, Option<Timestamp>);

/// A response under construction.
#[derive(Default)]
pub struct Exposition(pub String);

impl Exposition {
    pub fn counter<'a>(
        &mut self,
        name: &str,
        help: &str,
        all: impl IntoIterator<Item = Sample<'a>>,
    ) {
        self.family(name, "counter", help, all);
    }

    pub fn gauge<'a>(&mut self, name: &str, help: &str, all: impl IntoIterator<Item = Sample<'a>>) {
        self.family(name, "gauge", help, all);
    }

    /// Writes a metric family, unless it has no samples.
    fn family<'a>(
        &mut self,
        name: &str,
        kind: &str,
        help: &str,
        samples: impl IntoIterator<Item = Sample<'a>>,
    ) {
        let mut samples = samples.into_iter().peekable();
        if samples.peek().is_none() {
            return;
        }
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, value, at) in samples {
            let _ = write!(self.0, "{name}{labels} {value}");
            let _ = match at {
                Some(at) => writeln!(self.0, " {}", at.as_millisecond()),
                None => writeln!(self.0),
            };
        }
    }
}

/// Formats a label set, including the braces.
pub fn labels(pairs: &[(&str, &str)]) -> String {
    let escape =
        |value: &str| value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    let pairs: Vec<String> =
        pairs.iter().map(|(name, value)| format!("{name}=\"{}\"", escape(value))).collect();
    format!("{{{}}}", pairs.join(","))
}

pub fn seconds(nanoseconds: u64) -> f64 {
    number(nanoseconds) / 1e9
}

/// Prometheus stores values as floats.
#[expect(clippy::cast_precision_loss)]
pub fn number(value: u64) -> f64 {
    value as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_are_written_with_labels_and_timestamps() {
        let mut out = Exposition::default();
        let names = labels(&[("pod", "p"), ("image", "a\"b\\")]);
        let at = Timestamp::from_millisecond(1700).unwrap();
        out.counter("used_total", "What is used.", [(&*names, seconds(1_500_000_000), Some(at))]);
        out.gauge("size", "How large.", [("", number(3 << 30), None)]);
        out.gauge("none", "Nothing.", []);
        let text = "# HELP used_total What is used.\n# TYPE used_total counter\n\
            used_total{pod=\"p\",image=\"a\\\"b\\\\\"} 1.5 1700\n\
            # HELP size How large.\n# TYPE size gauge\nsize 3221225472\n";
        assert_eq!(out.0, text);
    }
}
