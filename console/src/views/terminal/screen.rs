//! The terminal emulator: turns a process's output into the rows that changed. The browser keeps the scrollback.

use crate::ansi::{self, Run, Style};
use avt::ansi::{EdScope, Function, ParserState};
use avt::{Observation, Observer, Parser, Row, ScreenKind, Terminal};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

pub const MAX_SCROLLBACK_ROWS: usize = 1000;
const MAX_COLUMNS: u16 = 400;
const MAX_ROWS: u16 = 150;

#[derive(Clone, Copy, Debug, Deserialize, PartialEq)]
pub struct Size {
    pub columns: u16,
    pub rows: u16,
}

impl Size {
    pub const DEFAULT: Size = Size { columns: 80, rows: 24 };

    /// The nearest size that the emulator supports. A wide character needs two columns.
    pub fn clamped(self) -> Size {
        Size { columns: self.columns.clamp(2, MAX_COLUMNS), rows: self.rows.clamp(1, MAX_ROWS) }
    }
}

/// The changes since the previous frame.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Frame {
    clears_scrollback: bool,
    /// The rows to append to the scrollback.
    scrolled: Vec<Line>,
    height: usize,
    /// The changed rows of the screen, by index.
    rows: Vec<(usize, Line)>,
    cursor: Cursor,
    is_alternate: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Cursor {
    column: usize,
    row: usize,
    is_visible: bool,
}

#[derive(Debug, Serialize)]
struct Line {
    runs: Vec<Run>,
    /// The characters of this row that are two columns wide.
    #[serde(skip_serializing_if = "String::is_empty")]
    wide: String,
    /// Whether the text continues in the next row.
    wraps: bool,
}

impl From<&Row> for Line {
    fn from(row: &Row) -> Self {
        let cells = row.cells();
        let wraps = row.wraps_to_next();
        let last = cells.iter().rposition(|c| wraps || c.char() != ' ' || !c.pen().is_default());
        let mut line = Line { runs: Vec::new(), wide: String::new(), wraps };
        for cell in cells[..last.map_or(0, |last| last + 1)].iter().filter(|c| c.width() > 0) {
            ansi::append(
                &mut line.runs,
                cell.char().encode_utf8(&mut [0; 4]),
                Style::from(cell.pen()),
            );
            line.wide.extend((cell.width() == 2).then_some(cell.char()));
        }
        line
    }
}

/// The rows that left the screen since the previous frame.
#[derive(Default)]
struct Scrollback {
    rows: VecDeque<Row>,
    was_cleared: bool,
}

impl Observer for Scrollback {
    type Output = ();

    fn evicted(&mut self, _: &mut Observation<'_>, row: &Row) {
        if self.rows.len() == MAX_SCROLLBACK_ROWS {
            self.rows.pop_front();
        }
        self.rows.push_back(row.clone());
    }

    fn end(&mut self, _: &mut Observation<'_>) {}
}

pub struct Screen {
    parser: Parser,
    terminal: Terminal,
    scrollback: Scrollback,
    /// The rows that the browser shows.
    shown: Vec<Row>,
    /// The first bytes of a character whose remainder has not arrived.
    incomplete: Vec<u8>,
    /// The last bytes of the output. avt ignores queries, so they are recognized here.
    recent: [u8; 4],
}

impl Screen {
    pub fn new(size: Size) -> Self {
        let Size { columns, rows } = size.clamped();
        Screen {
            parser: Parser::new(),
            terminal: Terminal::new(columns.into(), rows.into()).expect("the size is not zero"),
            scrollback: Scrollback { was_cleared: true, ..Scrollback::default() },
            shown: Vec::new(),
            incomplete: Vec::new(),
            recent: [0; 4],
        }
    }

    pub fn terminal(&self) -> &Terminal {
        &self.terminal
    }

    pub fn resize(&mut self, size: Size) {
        let Size { columns, rows } = size.clamped();
        self.terminal.resize_with(columns.into(), rows.into(), &mut self.scrollback);
    }

    /// Removes the lines of plain text that the rest of the output would push out of the scrollback. This keeps a
    /// flood cheap, so that the output that is buffered on the way does not delay the effect of Ctrl+C.
    pub fn skip_invisible<'a>(&mut self, output: &'a [u8]) -> &'a [u8] {
        let kept = MAX_SCROLLBACK_ROWS + 2 * self.terminal.size().1;
        let mut line_ends = output.windows(2).enumerate().rev().filter(|(_, pair)| pair == b"\r\n");
        let changes_state = || b"\x1b\x0e\x0f".iter().any(|byte| output.contains(byte));
        match line_ends.nth(kept) {
            Some((start, _)) if self.parser.state == ParserState::Ground && !changes_state() => {
                self.incomplete.clear();
                &output[start..]
            }
            _ => output,
        }
    }

    /// Interprets output, and returns the responses to the queries in it.
    pub fn feed(&mut self, output: &[u8]) -> String {
        let text = self.decode(output);
        let mut responses = String::new();
        for piece in text.split_inclusive(['c', 'n']) {
            self.execute(piece);
            for &byte in &piece.as_bytes()[piece.len().saturating_sub(self.recent.len())..] {
                self.recent = [self.recent[1], self.recent[2], self.recent[3], byte];
            }
            match &self.recent {
                b"\x1b[6n" => {
                    let Cursor { column, row, .. } = self.cursor();
                    responses += &format!("\x1b[{};{}R", row + 1, column + 1);
                }
                b"\x1b[5n" => responses += "\x1b[0n",
                // The device attributes of a VT100.
                b"\x1b[0c" | [_, b'\x1b', b'[', b'c'] => responses += "\x1b[?1;2c",
                _ => {}
            }
        }
        responses
    }

    fn decode(&mut self, output: &[u8]) -> String {
        let mut bytes = std::mem::take(&mut self.incomplete);
        bytes.extend_from_slice(output);
        let end = bytes.utf8_chunks().last().map_or(&[][..], |chunk| chunk.invalid());
        if str::from_utf8(end).is_err_and(|error| error.error_len().is_none()) {
            self.incomplete = bytes.split_off(bytes.len() - end.len());
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Executes functions one at a time, because avt releases scrolled rows only at the end of a call.
    fn execute(&mut self, text: &str) {
        for mut function in self.parser.feed(text) {
            match &mut function {
                Function::Rep(count) => *count = MAX_COLUMNS.min(*count),
                Function::Ris | Function::Ed(EdScope::SavedLines) => {
                    self.scrollback = Scrollback { was_cleared: true, ..Scrollback::default() };
                }
                _ => {}
            }
            self.terminal.execute_with(function, &mut self.scrollback);
        }
    }

    fn cursor(&self) -> Cursor {
        let cursor = self.terminal.cursor();
        // After the last column is written, avt's cursor is beyond it.
        let column = cursor.col.min(self.terminal.size().0 - 1);
        Cursor { column, row: cursor.row, is_visible: cursor.visible }
    }

    pub fn frame(&mut self) -> Frame {
        let scrollback = std::mem::take(&mut self.scrollback);
        let visible = Vec::from_iter(self.terminal.screen().visible_rows().cloned());
        let changed = visible.iter().enumerate().filter(|(i, row)| self.shown.get(*i) != Some(row));
        let rows = changed.map(|(index, row)| (index, row.into())).collect();
        self.shown = visible;
        Frame {
            clears_scrollback: scrollback.was_cleared,
            scrolled: scrollback.rows.iter().map(Line::from).collect(),
            height: self.shown.len(),
            rows,
            cursor: self.cursor(),
            is_alternate: self.terminal.active_screen_kind() == ScreenKind::Alternate,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn screen() -> Screen {
        let mut screen = Screen::new(Size { columns: 10, rows: 3 });
        assert_eq!(screen.frame().rows.len(), 3);
        screen
    }

    fn text(line: &Line) -> String {
        line.runs.iter().map(|run| run.text.as_str()).collect()
    }

    #[test]
    fn frame_has_only_changed_rows() {
        let mut screen = screen();
        screen.feed("\n<b>\x1b[7m日\x1b[m".as_bytes());
        let runs = json!([{"text": "<b>"}, {"text": "日", "inverse": true}]);
        let frame = json!(screen.frame());
        assert_eq!(frame["rows"], json!([[1, {"runs": runs, "wide": "日", "wraps": false}]]));
        assert_eq!(frame["cursor"], json!({"column": 5, "row": 1, "isVisible": true}));
        assert!(screen.frame().rows.is_empty());
    }

    #[test]
    fn characters_and_queries_may_be_split_across_reads() {
        let mut screen = screen();
        let output = ["é😀".as_bytes(), b"\xff\x1b[6nnc\x1b[c\x1b[99;99Hx\x1b[6n"].concat();
        let responses: String = output.chunks(1).map(|byte| screen.feed(byte)).collect();
        assert_eq!(responses, "\x1b[1;5R\x1b[?1;2c\x1b[3;10R");
        assert_eq!(text(&screen.frame().rows[0].1), "é😀\u{fffd}nc");
    }

    #[test]
    fn alternate_screen_adds_nothing_to_the_scrollback() {
        let mut screen = screen();
        screen.feed(b"shell\x1b[?1049h1\r\n2\r\n3\r\n4\r\n");
        let frame = screen.frame();
        assert!(frame.is_alternate && frame.scrolled.is_empty());
        screen.feed(b"\x1b[?1049l");
        assert_eq!(text(&screen.frame().rows[0].1), "shell");
    }

    #[test]
    fn skipping_a_flood_does_not_change_the_frame() {
        let flood: String = (0..5000).map(|number| format!("{number}\r\n")).collect();
        let mut skipping = screen();
        let mut complete = screen();
        let rest = skipping.skip_invisible(flood.as_bytes());
        assert!(rest.len() < flood.len() / 4);
        skipping.feed(rest);
        complete.feed(flood.as_bytes());
        let frame = complete.frame();
        assert_eq!(frame.scrolled.len(), MAX_SCROLLBACK_ROWS);
        assert_eq!(json!(skipping.frame()), json!(frame));
        let colored = format!("\x1b[31m{flood}");
        assert_eq!(skipping.skip_invisible(colored.as_bytes()).len(), colored.len());
    }

    #[test]
    fn repetitions_and_sizes_are_bounded() {
        let mut screen = screen();
        screen.feed(b"x\x1b[65535b");
        assert!(screen.frame().scrolled.len() <= usize::from(MAX_COLUMNS) / 10);
        screen.resize(Size { columns: u16::MAX, rows: 0 });
        assert_eq!(screen.terminal().size(), (MAX_COLUMNS.into(), 1));
    }
}
