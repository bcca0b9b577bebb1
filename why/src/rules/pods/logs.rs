//! Excerpts of logs, without colors and without the values of the pod's Secrets.

use crate::cluster::Cluster;
use crate::finding::{Finding, Log};
use base64::prelude::{BASE64_STANDARD, Engine};
use rkube_api::kinds;
use rkube_api::object::references::{Target, of_pod};
use rkube_api::object::text;
use rkube_wire::diff::HIDDEN;
use serde_json::Value;

const EXCERPT_LINES: usize = 8;
/// A shorter value would match ordinary text.
const MIN_SECRET_CHARS: usize = 4;

/// Compiles a constant pattern on first use.
macro_rules! pattern {
    ($text:expr) => {{
        static PATTERN: std::sync::LazyLock<regex::Regex> =
            std::sync::LazyLock::new(|| regex::Regex::new($text).expect("a valid pattern"));
        &*PATTERN
    }};
}
pub(crate) use pattern;

/// The last lines of a log, without blank and repeated ones. `None` if there are none.
pub fn excerpt(pod: &str, container: &str, log: &str) -> Option<Log> {
    let color = pattern!(r"\x1b\[[0-9;]*m");
    let mut lines = Vec::new();
    for line in log.lines().rev().map(|line| color.replace_all(line, "").trim_end().to_owned()) {
        if lines.len() < EXCERPT_LINES && !line.is_empty() && !lines.contains(&line) {
            lines.push(line);
        }
    }
    lines.reverse();
    (!lines.is_empty()).then(|| Log { pod: pod.into(), container: container.into(), lines })
}

/// Hides the values of a pod spec's Secrets in the output of its containers: logs, and the evidence that quotes probes,
/// hooks and termination messages. A Secret that the user may not read cannot be recognized.
pub fn redact(cluster: &Cluster, namespace: &str, spec: &Value, findings: &mut [Finding]) {
    if findings.is_empty() {
        return;
    }
    let mut values = Vec::new();
    for reference in of_pod(spec).iter().filter(|reference| reference.target == Target::Secret) {
        let secret = cluster.quietly(|| cluster.get(kinds::SECRET, namespace, reference.name));
        let data = secret.found().and_then(|secret| secret["data"].as_object());
        for encoded in data.into_iter().flat_map(|data| data.values()).map(text) {
            let decoded = BASE64_STANDARD.decode(encoded).unwrap_or_default();
            let decoded = String::from_utf8_lossy(&decoded);
            if decoded.trim().len() >= MIN_SECRET_CHARS {
                values.extend(decoded.lines().chain([encoded]).map(|line| line.trim().to_owned()));
            }
        }
    }
    values.retain(|value| value.len() >= MIN_SECRET_CHARS);
    values.sort_by_key(|value| std::cmp::Reverse(value.len()));
    for Finding { evidence, log, .. } in findings {
        for line in evidence.iter_mut().chain(log.iter_mut().flat_map(|log| &mut log.lines)) {
            for value in &values {
                *line = line.replace(value, HIDDEN);
            }
        }
    }
}
