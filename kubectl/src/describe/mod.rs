//! Human-readable descriptions of objects. Pure: related objects (events, pods) are passed in.

pub mod autoscaler;
pub mod deployment;
pub mod generic;
pub mod node;
pub mod pod;
pub mod rules;
pub mod simple;
pub mod storage;
pub mod workload;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use rkube_api::object::text;
use rkube_cli::printers::tabwriter::{DESCRIBE, align};
use rkube_cli::printers::text::sorted_pairs;
use serde_json::Value;
use std::fmt::Write;

/// Annotations longer than this are truncated.
const ANNOTATION_WIDTH: usize = 140;
/// Hidden from descriptions, since it only repeats the object.
const LAST_APPLIED_ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// A description being built: lines with tabs between the columns.
pub struct Page {
    text: String,
    /// The current time, for ages.
    pub now: Timestamp,
}

impl Page {
    pub fn new(now: Timestamp) -> Self {
        Page { text: String::new(), now }
    }

    /// Adds a line, indented by two spaces per level.
    pub fn line(&mut self, level: usize, text: impl AsRef<str>) {
        self.text.extend(std::iter::repeat_n("  ", level));
        self.text.push_str(text.as_ref());
        self.text.push('\n');
    }

    /// Adds `name:` and its value, aligned with the adjacent fields.
    pub fn field(&mut self, level: usize, name: &str, value: impl AsRef<str>) {
        self.line(level, format!("{name}:\t{}", value.as_ref()));
    }

    /// Returns the text with its columns aligned.
    pub fn finish(self) -> String {
        align(&self.text, DESCRIBE)
    }

    /// The text with its tabs unaligned, as kubectl prints it in a few places.
    pub fn finish_unaligned(self) -> String {
        self.text
    }

    /// Adds one `a=b` line for each label.
    pub fn labels(&mut self, title: &str, labels: &Value) {
        let lines = sorted_pairs(labels).into_iter().map(|(k, v)| format!("{k}={v}")).collect();
        self.lines(title, lines);
    }

    /// Adds one `a: b` line for each annotation, and truncates long ones.
    pub fn annotations(&mut self, title: &str, annotations: &Value) {
        let mut lines = Vec::new();
        for (key, value) in sorted_pairs(annotations) {
            if key == LAST_APPLIED_ANNOTATION {
                continue;
            }
            let value = value.strip_suffix('\n').unwrap_or(&value);
            if key.len() + value.len() + 2 <= ANNOTATION_WIDTH && !value.contains('\n') {
                lines.push(format!("{key}: {value}"));
                continue;
            }
            lines.push(format!("{key}:"));
            lines.extend(value.split('\n').map(|l| format!("  {}", shorten(l))));
        }
        self.lines(title, lines);
    }

    /// Adds a title, and lines in one column beside it.
    pub fn lines(&mut self, title: &str, lines: Vec<String>) {
        if lines.is_empty() {
            return self.line(0, format!("{title}:\t<none>"));
        }
        for (i, line) in lines.into_iter().enumerate() {
            self.line(0, if i == 0 { format!("{title}:\t{line}") } else { format!("\t{line}") });
        }
    }

    /// Adds the name, namespace, labels and annotations that begin most descriptions.
    pub fn header(&mut self, object: &Value, namespaced: bool) {
        let metadata = &object["metadata"];
        self.field(0, "Name", text(&metadata["name"]));
        if namespaced {
            self.field(0, "Namespace", text(&metadata["namespace"]));
        }
        self.labels("Labels", &metadata["labels"]);
        self.annotations("Annotations", &metadata["annotations"]);
    }

    /// Adds an object's events, oldest first, or nothing if they were not fetched.
    pub fn events(&mut self, events: Option<&[Value]>) {
        let Some(events) = events else { return };
        if events.is_empty() {
            return self.line(0, "Events:\t<none>");
        }
        self.line(0, "Events:");
        self.line(1, "Type\tReason\tAge\tFrom\tMessage");
        self.line(1, "----\t------\t----\t----\t-------");
        let mut sorted: Vec<&Value> = events.iter().collect();
        sorted.sort_by_key(|e| last_seen(e));
        for event in sorted {
            let row = format!(
                "{}\t{}\t{}\t{}\t{}",
                text(&event["type"]),
                text(&event["reason"]),
                self.event_age(event),
                event_source(event),
                text(&event["message"]).trim()
            );
            self.line(1, row);
        }
    }

    /// Formats an event's age and repeat count: `5s (x3 over 2m)`.
    pub fn event_age(&self, event: &Value) -> String {
        let first = match event["eventTime"].as_str() {
            Some(_) => &event["eventTime"],
            None => &event["firstTimestamp"],
        };
        let first = self.age(first);
        let series = &event["series"];
        let (last, count) = if series.is_object() {
            (&series["lastObservedTime"], series["count"].as_i64().unwrap_or(0))
        } else {
            (&event["lastTimestamp"], event["count"].as_i64().unwrap_or(0))
        };
        if count > 1 || series.is_object() {
            format!("{} (x{count} over {first})", self.age(last))
        } else {
            first
        }
    }

    /// The age of a timestamp.
    pub fn age(&self, time: &Value) -> String {
        match timestamp(time) {
            Some(t) => rkube_cli::duration::human(self.now.as_second() - t.as_second()),
            None => "<unknown>".into(),
        }
    }
}

/// The component that reported an event.
pub fn event_source(event: &Value) -> &str {
    match text(&event["source"]["component"]) {
        "" => text(&event["reportingComponent"]),
        component => component,
    }
}

/// When an event was last seen.
pub fn last_seen(event: &Value) -> Option<Timestamp> {
    let candidates = [
        &event["series"]["lastObservedTime"],
        &event["lastTimestamp"],
        &event["eventTime"],
        &event["firstTimestamp"],
    ];
    candidates.into_iter().find_map(timestamp)
}

fn timestamp(value: &Value) -> Option<Timestamp> {
    value.as_str()?.parse().ok()
}

/// Formats a timestamp in the local time zone: `Fri, 20 Nov 2026 16:53:44 +0000`.
pub fn date(value: &Value) -> String {
    match timestamp(value) {
        Some(t) => t.to_zoned(TimeZone::system()).strftime("%a, %d %b %Y %H:%M:%S %z").to_string(),
        None => String::new(),
    }
}

/// The object's controller, such as `Deployment/web`, if it has one.
pub fn controller(object: &Value) -> Option<String> {
    let owner = rkube_api::object::controller(object)?;
    Some(format!("{}/{}", text(&owner["kind"]), text(&owner["name"])))
}

fn shorten(line: &str) -> String {
    let max_len = ANNOTATION_WIDTH - 2;
    if line.len() <= max_len {
        return line.to_owned();
    }
    let mut cut = String::new();
    for c in line.chars().take_while({
        let mut length = 0;
        move |c| {
            length += c.len_utf8();
            length <= max_len
        }
    }) {
        // Writing to a String can't fail.
        let _ = cut.write_char(c);
    }
    cut + "..."
}
