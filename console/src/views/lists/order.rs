//! The natural order of cells, and the rows of one page in that order.

use super::column::{Column, Content, Entry};
use super::row::{fraction, is_blank, restarts, seconds};
use crate::usage;
use jiff::Timestamp;
use std::cmp::Ordering;
use std::ops::Range;

/// What a cell is compared by.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key<'a> {
    /// The second number decides among equals.
    Number(i128, u32),
    Text(Natural<'a>),
    Blank,
}

/// Returns the entries at the positions `range` of the sorted list, without sorting the others. Blank cells come last
/// in both directions, and equal cells keep their order.
pub fn sorted_range<'a>(
    entries: &[Entry<'a>],
    column: &Column<'a>,
    is_descending: bool,
    range: Range<usize>,
) -> Vec<Entry<'a>> {
    let compare = |(a, a_index): &(Key, usize), (b, b_index): &(Key, usize)| {
        let is_reversed = is_descending && !matches!((a, b), (Key::Blank, _) | (_, Key::Blank));
        (if is_reversed { b.cmp(a) } else { a.cmp(b) }).then(a_index.cmp(b_index))
    };
    let mut keys = Vec::from_iter(entries.iter().map(|entry| key(column, *entry)).zip(0..));
    if range.end < keys.len() {
        keys.select_nth_unstable_by(range.end, compare);
        keys.truncate(range.end);
    }
    if range.start > 0 {
        keys.select_nth_unstable_by(range.start, compare);
    }
    let page = &mut keys[range.start..];
    page.sort_unstable_by(compare);
    page.iter().map(|(_, index)| entries[*index]).collect()
}

fn key<'a>(column: &Column<'a>, entry: Entry<'a>) -> Key<'a> {
    let text = column.text(entry);
    let row = entry.1;
    let number = |value: i64| Key::Number(value.into(), 0);
    let age = |time: Timestamp| number(-time.as_second());
    let parsed = match column.content {
        Content::Name | Content::Namespace | Content::Node => None,
        Content::Age => row.created.map(age),
        Content::Time => row.time(text).map(age),
        Content::Duration => seconds(text).map(number),
        Content::Restarts => restarts(text).0.parse().ok().map(number),
        _ => fraction(text).map(share).or_else(|| quantity(text)),
    };
    parsed.unwrap_or(if is_blank(text) { Key::Blank } else { Key::Text(Natural(text)) })
}

/// The least complete come first. `0/0` lacks nothing.
fn share<'a>((part, whole): (u32, u32)) -> Key<'a> {
    Key::Number((i128::from(part) << 32).checked_div(whole.into()).unwrap_or(1 << 32), whole)
}

fn quantity<'a>(text: &str) -> Option<Key<'a>> {
    Some(Key::Number((usage::parse(text)?.approximate() * 1e9).round() as i128, 0))
}

/// Text in which runs of digits compare as numbers, so that `web-2` precedes `web-10`.
#[derive(Clone, Copy)]
struct Natural<'a>(&'a str);

impl Natural<'_> {
    /// A longer number is a greater one.
    fn parts(&self) -> impl Iterator<Item = (u8, usize, &[u8])> {
        let runs = self.0.as_bytes().chunk_by(|a, b| a.is_ascii_digit() && b.is_ascii_digit());
        runs.map(|run| {
            if run[0].is_ascii_digit() {
                (b'0', run.len(), run)
            } else {
                (run[0].to_ascii_lowercase(), 0, &run[..0])
            }
        })
    }
}

impl Ord for Natural<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        // Most comparisons in a column such as Status are between equals.
        if self.0 == other.0 { Ordering::Equal } else { self.parts().cmp(other.parts()) }
    }
}

impl PartialOrd for Natural<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Natural<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Natural<'_> {}

#[cfg(test)]
mod tests {
    use super::super::column::columns;
    use super::super::row::Row;
    use super::*;
    use crate::watch;
    use rkube_cli::discovery::ApiResource;
    use serde_json::json;

    fn sorted(
        heading: &str,
        cells: &[&str],
        is_descending: bool,
        range: Range<usize>,
    ) -> Vec<String> {
        let definitions = [watch::Column { name: heading.into(), ..Default::default() }];
        let column = columns(&ApiResource::default(), &definitions, false)[1];
        let row = |cell| serde_json::from_value(json!({"cells": [cell]})).unwrap();
        let rows =
            Vec::from_iter(cells.iter().map(|cell| Row::new(row(cell), Timestamp::UNIX_EPOCH)));
        let key = Default::default();
        let entries = Vec::from_iter(rows.iter().map(|row| (&key, row)));
        let page = sorted_range(&entries, &column, is_descending, range);
        page.into_iter().map(|entry| column.text(entry).to_owned()).collect()
    }

    #[test]
    fn cells_sort_in_their_natural_order() {
        let cases: [(&str, &[&str]); 9] = [
            ("Value", &["-5", "0.5", "9", "10", "2000001000"]),
            ("Capacity", &["900n", "1500u", "250m", "2", "900Mi", "1Gi", "10G"]),
            ("Ready", &["0/1", "0/3", "1/10", "1/2", "0/0", "1/1", "10/10"]),
            ("Used", &["0", "250 mCPU", "1.5 cores", "12 B", "900 KiB", "1.5 MiB"]),
            ("Restarts", &["0", "2 (5m ago)", "9", "10 (3s ago)"]),
            ("Last Seen", &["9s", "119s", "3m5s", "25m", "4h2m", "12d", "<unknown>"]),
            ("Duration", &["50s", "5m", "2h"]),
            ("IP", &["10.0.0.9", "10.0.0.10", "10.0.2.1", "<none>"]),
            ("Holder", &["a", "B", "web-2", "web-10", "web-a"]),
        ];
        for (heading, expected) in cases {
            let reversed = Vec::from_iter(expected.iter().rev().copied());
            assert_eq!(sorted(heading, &reversed, false, 0..expected.len()), expected, "{heading}");
        }
    }

    #[test]
    fn blank_cells_stay_last_in_descending_order() {
        assert_eq!(sorted("Size", &["<none>", "1", "2"], true, 0..3), ["2", "1", "<none>"]);
    }

    #[test]
    fn page_is_a_slice_of_the_whole_order() {
        let cells = Vec::from_iter((0..100).map(|n| (n * 37 % 100).to_string()));
        let cells = Vec::from_iter(cells.iter().map(String::as_str));
        assert_eq!(sorted("Size", &cells, false, 40..43), ["40", "41", "42"]);
        assert_eq!(sorted("Size", &cells, true, 98..100), ["1", "0"]);
    }
}
