//! CPU and memory as pictures: usage and requests, relative to what is allocatable.

use crate::ui::Tone;
use crate::usage::{Amount, cpu_text, memory_text};
use maud::{Html, html};

/// The percentages of usage from which a meter changes its color.
const WARNING_PERCENT: f64 = 80.0;
const ERROR_PERCENT: f64 = 95.0;

/// The load of a node or of the cluster.
pub struct Load {
    pub used: Option<Amount>,
    pub requested: Option<Amount>,
    pub allocatable: Amount,
}

impl Load {
    pub fn gauges(&self) -> [Gauge; 2] {
        let gauge = |name, part: fn(Amount) -> i64, format| Gauge {
            name,
            used: self.used.map(part),
            requested: self.requested.map(part),
            allocatable: part(self.allocatable),
            format,
        };
        [
            gauge("CPU", |a| a.cpu, cpu_text as fn(i64) -> String),
            gauge("Memory", |a| a.memory, memory_text),
        ]
    }
}

/// The load of one resource.
pub struct Gauge {
    pub name: &'static str,
    pub used: Option<i64>,
    pub requested: Option<i64>,
    pub allocatable: i64,
    pub format: fn(i64) -> String,
}

impl Gauge {
    pub fn percent(&self, amount: i64) -> f64 {
        percent(amount as f64, self.allocatable as f64)
    }

    /// An amount and what is allocatable, with their unit only once if it is the same: `1.5` and `2 cores`.
    pub fn share(&self, amount: i64) -> (String, String) {
        let part = (self.format)(amount);
        let whole = (self.format)(self.allocatable);
        let unit = whole.rfind(' ').map_or("", |at| &whole[at..]);
        (part.strip_suffix(unit).unwrap_or(&part).to_owned(), whole)
    }

    /// A thick bar for the usage above a thin one for the requests.
    pub fn meter(&self) -> Html {
        let tone = match self.percent(self.used.unwrap_or(0)) {
            ERROR_PERCENT.. => Tone::Error,
            WARNING_PERCENT.. => Tone::Warning,
            _ => Tone::Progress,
        };
        let parts = [
            (self.used, "used"),
            (self.requested, "requested"),
            (Some(self.allocatable), "allocatable"),
        ];
        let parts = parts
            .iter()
            .filter_map(|(amount, what)| Some(format!("{} {what}", (self.format)((*amount)?))));
        let label = format!("{}: {}", self.name, Vec::from_iter(parts).join(", "));
        // A small amount stays visible.
        let width = |amount: Option<i64>| match amount {
            Some(amount @ 1..) => format!("{:.1}%", self.percent(amount).clamp(1.5, 100.0)),
            _ => "0".into(),
        };
        html! {
            svg.meter.(tone.class()) role="img" {
                title { (label) }
                rect.track width="100%" height="6" rx="3" {}
                rect.used width=(width(self.used)) height="6" rx="3" {}
                rect.track y="8" width="100%" height="3" rx="1.5" {}
                rect.requested y="8" width=(width(self.requested)) height="3" rx="1.5" {}
            }
        }
    }
}

/// Zero if `whole` is.
pub fn percent(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { 100.0 * part / whole } else { 0.0 }
}
