//! Reads a container's log line by line, and recognizes the lines that a repeated request returns again.

pub mod replaced;

use crate::client::{Http, query};
use crate::error::Result;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use jiff::Timestamp;
use rkube_api::kinds::POD;
use rkube_wire::diagnostics::{DELETED_POD_PARAMETER, LogRecord, RECORDS_STREAM};

/// The length of a timestamp in RFC 3339 format with nanoseconds and an offset, and of the space after it.
const MAX_TIMESTAMP_BYTES: usize = 36;

/// One request for a container's log.
pub struct Request<'a> {
    pub namespace: &'a str,
    pub pod: &'a str,
    pub container: &'a str,
    /// The parameter that selects the instance, such as `previous` or `follow`, and its value.
    pub instance: (&'a str, bool),
    /// Where an earlier response ended.
    pub position: Option<Position>,
    /// The start of the log if there is no position.
    pub since: Option<Timestamp>,
    pub tail: Option<u64>,
    pub long_lines: LongLines,
    /// Whether each [`Line`] is one record of the log, which may be a part of a line.
    pub has_records: bool,
}

/// What happens to a line of more than this many bytes.
#[derive(Clone, Copy)]
pub enum LongLines {
    /// The rest is dropped.
    Shorten(usize),
    /// The rest follows as further lines without a time.
    Split(usize),
}

#[derive(Debug, PartialEq)]
pub struct Line {
    /// `None` for the rest of a long line, and for an error that the node wrote into the response.
    pub time: Option<Timestamp>,
    pub text: Vec<u8>,
    pub record: LogRecord,
    pub dropped_bytes: usize,
    pub novelty: Novelty,
}

/// The response to a [`Request`].
pub struct Lines {
    /// `None` after the end.
    pieces: Option<BoxStream<'static, Result<Bytes>>>,
    splitter: Splitter,
}

impl Request<'_> {
    pub async fn send(&self, http: &Http) -> Result<Lines> {
        self.send_for(http, false).await
    }

    /// With `is_deleted`, requests the log of the most recently deleted pod of the name.
    async fn send_for(&self, http: &Http, is_deleted: bool) -> Result<Lines> {
        let mut pairs = vec![
            ("container", self.container.to_owned()),
            ("timestamps", "true".into()),
            (self.instance.0, self.instance.1.to_string()),
        ];
        pairs.extend(is_deleted.then(|| (DELETED_POD_PARAMETER, "true".into())));
        pairs.extend(self.has_records.then(|| ("stream", RECORDS_STREAM.into())));
        let since = self.position.map(|position| position.last).or(self.since);
        pairs.extend(since.map(|time| ("sinceTime", time.strftime("%FT%TZ").to_string())));
        pairs.extend(self.tail.map(|lines| ("tailLines", lines.to_string())));
        let path = format!("{}/log{}", POD.path(self.namespace, self.pod), query(&pairs));
        let pieces = Some(http.stream(&path).await?.boxed());
        Ok(Lines { pieces, splitter: Splitter::new(self.long_lines, self.position) })
    }
}

impl Lines {
    /// Waits for more of the response, and returns the lines that it completes; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Line>>> {
        let Some(pieces) = &mut self.pieces else { return Ok(None) };
        Ok(Some(match pieces.next().await.transpose()? {
            Some(piece) => self.splitter.push(&piece),
            None => {
                self.pieces = None;
                Vec::from_iter(self.splitter.finish())
            }
        }))
    }
}

struct Splitter {
    long_lines: LongLines,
    seek: Seek,
    line: Vec<u8>,
    dropped_bytes: usize,
    /// If `line` continues a line that was split, the novelty of that line.
    continues: Option<Novelty>,
}

impl Splitter {
    fn new(long_lines: LongLines, position: Option<Position>) -> Self {
        Splitter {
            long_lines,
            seek: Seek(position),
            line: Vec::new(),
            dropped_bytes: 0,
            continues: None,
        }
    }

    fn push(&mut self, piece: &[u8]) -> Vec<Line> {
        let add = |part: &[u8]| {
            let complete = part.strip_suffix(b"\n");
            let part = complete.unwrap_or(part);
            let (kept, is_full) = match self.long_lines {
                LongLines::Shorten(limit) => {
                    (part.len().min(MAX_TIMESTAMP_BYTES + limit - self.line.len()), false)
                }
                LongLines::Split(limit) => (part.len(), self.line.len() + part.len() >= limit),
            };
            self.line.extend_from_slice(&part[..kept]);
            self.dropped_bytes += part.len() - kept;
            let line = (complete.is_some() || is_full).then(|| self.take())?;
            self.continues = complete.is_none().then_some(line.novelty);
            Some(line)
        };
        piece.split_inclusive(|byte| *byte == b'\n').filter_map(add).collect()
    }

    /// The last line of a response that does not end with a line break.
    fn finish(&mut self) -> Option<Line> {
        (!self.line.is_empty()).then(|| self.take())
    }

    fn take(&mut self) -> Line {
        let mut text = std::mem::take(&mut self.line);
        let mut dropped_bytes = std::mem::take(&mut self.dropped_bytes);
        let starts_line = self.continues.is_none();
        let record = if starts_line { LogRecord::of_line(&text) } else { None };
        text.drain(..record.map_or(0, |record| record.label().len()));
        let space = if starts_line { text.iter().position(|byte| *byte == b' ') } else { None };
        let time = space.and_then(|at| {
            let time = str::from_utf8(&text[..at]).ok()?.parse().ok()?;
            text.drain(..=at);
            Some(time)
        });
        if let LongLines::Shorten(limit) = self.long_lines
            && text.len() > limit
        {
            // UTF-8's continuation bytes begin with the bits 10.
            let end = (0..=limit).rfind(|&at| text[at] >> 6 != 0b10).unwrap_or(limit);
            dropped_bytes += text.len() - end;
            text.truncate(end);
        }
        let novelty =
            time.map(|time| self.seek.classify(time)).or(self.continues).unwrap_or(Novelty::New);
        Line { time, text, record: record.unwrap_or_default(), dropped_bytes, novelty }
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

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Novelty {
    Repeated,
    New,
    /// The first new line of a response that did not contain the position.
    NewAfterGap,
}

/// Finds a position in a response. `sinceTime` has a resolution of a second, so the response starts earlier.
struct Seek(Option<Position>);

impl Seek {
    fn classify(&mut self, time: Timestamp) -> Novelty {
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

    /// The second, the text and the number of dropped bytes of each line.
    fn split(long_lines: LongLines, pieces: &[&str]) -> Vec<(Option<i64>, String, usize)> {
        let mut splitter = Splitter::new(long_lines, None);
        let mut lines =
            Vec::from_iter(pieces.iter().flat_map(|piece| splitter.push(piece.as_bytes())));
        lines.extend(splitter.finish());
        let shown = |l: Line| {
            (l.time.map(Timestamp::as_second), String::from_utf8(l.text).unwrap(), l.dropped_bytes)
        };
        lines.into_iter().map(shown).collect()
    }

    #[test]
    fn lines_are_joined_across_pieces_and_shortened() {
        let long = format!("1970-01-01T00:00:03Z {}\nnode error", "é".repeat(50));
        let pieces = ["1970-01-01T00:00:01.5Z o", "ne\n1970-01-01T01:00:02+01:00 \n", &long];
        let expected = [
            (Some(1), "one".into(), 0),
            (Some(2), String::new(), 0),
            (Some(3), "é".repeat(5), 90),
            (None, "node error".into(), 0),
        ];
        assert_eq!(split(LongLines::Shorten(11), &pieces), expected);
    }

    #[test]
    fn rest_of_a_split_line_has_no_time() {
        let rest = "1970-01-01T00:00:09Z rest";
        let pieces = ["1970-01-01T00:00:03Z 0123456789", rest, "\n1970-01-01T00:00:04Z x"];
        let expected =
            [(Some(3), "0123456789".into(), 0), (None, rest.into(), 0), (Some(4), "x".into(), 0)];
        assert_eq!(split(LongLines::Split(30), &pieces), expected);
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
