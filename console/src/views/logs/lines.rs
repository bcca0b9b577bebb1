//! Splits a log with timestamps into lines, and recognizes the lines that a repeated request returns again.

use jiff::Timestamp;

/// The rest of a longer line is dropped.
pub const MAX_LINE_BYTES: usize = 8 << 10;
/// The length of a timestamp in RFC 3339 format with nanoseconds and an offset, and of the space after it.
const MAX_TIMESTAMP_BYTES: usize = 36;

#[derive(Debug, PartialEq)]
pub struct RawLine {
    /// `None` for an error that the node wrote into the response.
    pub time: Option<Timestamp>,
    pub text: String,
    pub dropped_bytes: usize,
}

#[derive(Default)]
pub struct Splitter {
    line: Vec<u8>,
    dropped_bytes: usize,
}

impl Splitter {
    /// Adds a piece of a response, and returns the lines that it completes.
    pub fn push<'a>(&'a mut self, piece: &'a [u8]) -> impl Iterator<Item = RawLine> + 'a {
        piece.split_inclusive(|byte| *byte == b'\n').filter_map(|part| {
            let complete = part.strip_suffix(b"\n");
            let part = complete.unwrap_or(part);
            let kept = part.len().min(MAX_TIMESTAMP_BYTES + MAX_LINE_BYTES - self.line.len());
            self.line.extend_from_slice(&part[..kept]);
            self.dropped_bytes += part.len() - kept;
            complete.map(|_| self.take())
        })
    }

    /// The last line of a response that does not end with a line break.
    pub fn finish(mut self) -> Option<RawLine> {
        (!self.line.is_empty()).then(|| self.take())
    }

    fn take(&mut self) -> RawLine {
        let Splitter { line, dropped_bytes } = std::mem::take(self);
        let line = String::from_utf8_lossy(&line);
        let timed = line.split_once(' ').and_then(|(time, text)| Some((time.parse().ok()?, text)));
        let (time, text) = timed.map_or((None, &*line), |(time, text)| (Some(time), text));
        let kept = &text[..text.floor_char_boundary(MAX_LINE_BYTES)];
        RawLine { time, text: kept.into(), dropped_bytes: dropped_bytes + text.len() - kept.len() }
    }
}

/// The position after the last line that was read. A time alone is no position: lines may have equal times, and the
/// lines of stdout and stderr may be stored slightly out of order.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Position {
    /// The time of the last line.
    pub last: Timestamp,
    /// The number of consecutive lines that have this time.
    count: usize,
    /// The latest time of any line.
    pub newest: Timestamp,
}

impl Position {
    pub fn advance(previous: Option<Position>, time: Timestamp) -> Position {
        Position {
            last: time,
            count: 1 + previous.filter(|p| p.last == time).map_or(0, |p| p.count),
            newest: previous.map_or(time, |p| p.newest.max(time)),
        }
    }
}

#[derive(Debug, PartialEq)]
pub enum Novelty {
    Repeated,
    New,
    /// The first new line of a response that did not contain the position.
    NewAfterGap,
}

/// Finds a position in a response. `sinceTime` has a resolution of a second, so the response starts earlier.
pub struct Seek(pub Option<Position>);

impl Seek {
    pub fn classify(&mut self, time: Timestamp) -> Novelty {
        let Some(position) = &mut self.0 else { return Novelty::New };
        if time > position.newest {
            self.0 = None;
            return Novelty::NewAfterGap;
        }
        position.count -= usize::from(time == position.last);
        if position.count == 0 {
            self.0 = None;
        }
        Novelty::Repeated
    }
}

#[cfg(test)]
mod tests {
    use super::Novelty::{New, NewAfterGap, Repeated};
    use super::*;

    #[test]
    fn lines_are_joined_across_pieces_and_shortened() {
        let long = format!("1970-01-01T00:00:03Z {}\nnode error", "é".repeat(MAX_LINE_BYTES));
        let (mut splitter, mut lines) = (Splitter::default(), Vec::new());
        for piece in ["1970-01-01T00:00:01.5Z o", "ne\n1970-01-01T01:00:02+01:00 \n", &long] {
            lines.extend(splitter.push(piece.as_bytes()));
        }
        lines.extend(splitter.finish());
        let times = Vec::from_iter(lines.iter().map(|line| line.time.map(Timestamp::as_second)));
        assert_eq!(times, [Some(1), Some(2), Some(3), None]);
        let texts = Vec::from_iter(lines.iter().map(|line| line.text.as_str()));
        assert_eq!(texts, ["one", "", &"é".repeat(MAX_LINE_BYTES / 2), "node error"]);
        assert!(lines[2].dropped_bytes >= MAX_LINE_BYTES && lines[3].dropped_bytes == 0);
    }

    fn resume(read: &[i64], response: &[i64]) -> Vec<Novelty> {
        let time = |nanoseconds: &i64| Timestamp::from_nanosecond((*nanoseconds).into()).unwrap();
        let mut seek = Seek(read.iter().fold(None, |p, n| Some(Position::advance(p, time(n)))));
        response.iter().map(|n| seek.classify(time(n))).collect()
    }

    #[test]
    fn resuming_neither_repeats_nor_loses_lines_with_equal_or_unordered_times() {
        assert_eq!(resume(&[], &[1]), [New]);
        assert_eq!(resume(&[1, 2, 2], &[1, 2, 2, 2]), [Repeated, Repeated, Repeated, New]);
        assert_eq!(resume(&[9, 4], &[9, 4, 5, 10]), [Repeated, Repeated, New, New]);
    }

    #[test]
    fn response_without_the_position_is_a_gap() {
        assert_eq!(resume(&[1, 2], &[7, 8]), [NewAfterGap, New]);
    }
}
