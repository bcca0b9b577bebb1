//! Pressure stall information (PSI): how long the processes of a cgroup have waited for a resource.

use super::{Cgroups, below};
use serde::Serialize;
use std::fs;

/// PSI for one resource.
#[derive(Debug, PartialEq, Serialize)]
pub struct Psi {
    /// The time during which at least one process was stalled.
    some: Stalls,
    /// While all processes waited.
    full: Stalls,
}

/// Percentages of the last 10, 60 and 300 seconds, and the total in microseconds.
#[derive(Debug, Default, PartialEq, Serialize)]
struct Stalls {
    avg10: f64,
    avg60: f64,
    avg300: f64,
    total: u64,
}

impl Cgroups {
    /// Reads the PSI of `cpu`, `memory` or `io`; `None` without cgroup v2 or kernel support.
    pub fn pressure(&self, cgroup: &str, resource: &str) -> Option<Psi> {
        let file = below(self.v2.as_deref()?, cgroup).join(format!("{resource}.pressure"));
        parse(&fs::read_to_string(file).ok()?)
    }
}

fn parse(text: &str) -> Option<Psi> {
    let stalls = |kind: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(kind))?;
        let value = |key: &str| line.split(' ').find_map(|pair| pair.strip_prefix(key));
        Some(Stalls {
            avg10: value("avg10=")?.parse().ok()?,
            avg60: value("avg60=")?.parse().ok()?,
            avg300: value("avg300=")?.parse().ok()?,
            total: value("total=")?.parse().ok()?,
        })
    };
    // Before Linux 5.13, `cpu.pressure` has no `full` line.
    Some(Psi { some: stalls("some")?, full: stalls("full").unwrap_or_default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn psi_is_parsed_with_or_without_the_full_line() {
        let first = "some avg10=1.50 avg60=0.25 avg300=0.10 total=900\n";
        let both = parse(&format!("{first}full avg10=0.00 avg60=0.00 avg300=0.00 total=7\n"));
        assert_eq!(both.unwrap().full.total, 7);
        let some = Stalls { avg10: 1.5, avg60: 0.25, avg300: 0.1, total: 900 };
        assert_eq!(parse(first), Some(Psi { some, full: Stalls::default() }));
        assert_eq!(parse(""), None);
    }
}
