//! What a list keeps of a table's row: the text of its cells.

use jiff::{SignedDuration, Timestamp};
use rkube_api::text::shortened;
use serde::Deserialize;
use serde_json::Value;

/// A printer column of a custom resource can select text of any length.
const MAX_CELL_BYTES: usize = 400;

#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    cells: Box<[Box<str>]>,
    pub created: Option<Timestamp>,
    /// The time to which the ages in the cells refer.
    received: Timestamp,
}

/// A table's row, or an object from a server that returns no tables.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Received {
    cells: Vec<Value>,
    object: Option<Object>,
    metadata: Metadata,
}

#[derive(Deserialize)]
struct Object {
    metadata: Metadata,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    creation_timestamp: Option<String>,
}

impl Row {
    pub fn new(row: Received, received: Timestamp) -> Self {
        let metadata = row.object.map_or(row.metadata, |object| object.metadata);
        let created = metadata.creation_timestamp.and_then(|time| time.parse().ok());
        Row { cells: row.cells.into_iter().map(cell_text).collect(), created, received }
    }

    pub fn cell(&self, index: usize) -> &str {
        self.cells.get(index).map_or("", |cell| cell)
    }

    /// The time that a cell's timestamp or age stands for. An age is only as exact as its last unit.
    pub fn time(&self, text: &str) -> Option<Timestamp> {
        match seconds(text) {
            Some(age) => self.received.checked_sub(SignedDuration::from_secs(age)).ok(),
            None => text.parse().ok(),
        }
    }
}

fn cell_text(cell: Value) -> Box<str> {
    let text = match cell {
        Value::Null => String::new(),
        Value::String(text) => text,
        other => other.to_string(),
    };
    if text.len() > MAX_CELL_BYTES { shortened(&text, MAX_CELL_BYTES).into() } else { text.into() }
}

/// Parses a duration as tables print it, such as `3m5s` or `2y5d`.
pub fn seconds(text: &str) -> Option<i64> {
    let part = |part: &str| {
        let (number, unit) = part.split_at_checked(part.len() - 1)?;
        let units = [("s", 1), ("m", 60), ("h", 3600), ("d", 86_400), ("y", 365 * 86_400)];
        let (_, size) = units.into_iter().find(|(name, _)| *name == unit)?;
        Some(i64::from(number.parse::<u32>().ok()?) * size)
    };
    let mut parts = text.split_inclusive(|c: char| !c.is_ascii_digit()).map(part);
    let first = parts.next()??;
    parts.try_fold(first, |sum, part| sum.checked_add(part?))
}

/// Splits `2 (5m ago)` into the count and the age.
pub fn restarts(text: &str) -> (&str, &str) {
    text.strip_suffix(" ago)").and_then(|text| text.split_once(" (")).unwrap_or((text, ""))
}

/// Parses a count such as `2/3`.
pub fn fraction(text: &str) -> Option<(u32, u32)> {
    let (part, whole) = text.split_once('/')?;
    Some((part.parse().ok()?, whole.parse().ok()?))
}

/// Whether the text stands for the lack of a value.
pub fn is_blank(text: &str) -> bool {
    matches!(text, "" | "<none>" | "<unset>" | "<unknown>")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn ages_become_times() {
        let row = Row::new(Received::default(), "2026-01-10T00:00:00Z".parse().unwrap());
        for (text, time) in [
            ("3m5s", Some("2026-01-09T23:56:55Z")),
            ("1y2d", Some("2025-01-08T00:00:00Z")),
            ("2020-02-03T04:05:06Z", Some("2020-02-03T04:05:06Z")),
            ("4294967295y", None),
            ("<none>", None),
            ("5", None),
            ("5\u{e9}", None),
            ("", None),
        ] {
            assert_eq!(row.time(text), time.map(|time| time.parse().unwrap()), "{text}");
        }
    }

    #[test]
    fn cells_become_bounded_text() {
        let received = json!({"cells": [null, 3, true, "\u{20ac}".repeat(1000)], "object": null});
        let row = Row::new(serde_json::from_value(received).unwrap(), Timestamp::UNIX_EPOCH);
        assert_eq!([0, 1, 2, 4].map(|index| row.cell(index)), ["", "3", "true", ""]);
        assert_eq!(row.cell(3), "\u{20ac}".repeat(133) + "\u{2026}");
    }
}
