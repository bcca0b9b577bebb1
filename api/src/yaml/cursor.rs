//! A place in a text, and what stands there.

use super::Position;

/// A place in characters, each number from 0.
#[derive(Clone, Copy, Default)]
pub(super) struct Mark {
    pub index: usize,
    pub line: usize,
    pub column: usize,
}

impl Mark {
    /// As people count.
    pub fn position(self) -> Position {
        Position { line: self.line + 1, column: self.column + 1 }
    }
}

/// Moves over a text by characters. What YAML looks for is ASCII, but for three line breaks.
pub(super) struct Cursor<'t> {
    text: &'t str,
    /// In bytes.
    offset: usize,
    pub at: Mark,
}

impl<'t> Cursor<'t> {
    pub fn new(text: &'t str) -> Self {
        Cursor { text, offset: 0, at: Mark::default() }
    }

    pub fn position(&self) -> Position {
        self.at.position()
    }

    pub fn column(&self) -> usize {
        self.at.column
    }

    /// The byte `ahead` of here; 0 behind the end, and nowhere else.
    pub fn byte(&self, ahead: usize) -> u8 {
        self.text.as_bytes().get(self.offset + ahead).copied().unwrap_or(0)
    }

    pub fn is(&self, byte: u8) -> bool {
        self.byte(0) == byte
    }

    pub fn starts_with(&self, what: &str) -> bool {
        self.text[self.offset..].starts_with(what)
    }

    /// How many bytes the line break has that stands `ahead`; 0 if there is none.
    fn break_len(&self, ahead: usize) -> usize {
        match (self.byte(ahead), self.byte(ahead + 1), self.byte(ahead + 2)) {
            (b'\r', b'\n', _) => 2,
            (b'\r' | b'\n', ..) => 1,
            (0xc2, 0x85, _) => 2,
            (0xe2, 0x80, 0xa8 | 0xa9) => 3,
            _ => 0,
        }
    }

    pub fn is_break(&self) -> bool {
        self.break_len(0) > 0
    }

    /// A blank or tab.
    pub fn is_blank(&self) -> bool {
        matches!(self.byte(0), b' ' | b'\t')
    }

    /// A line break or the end.
    pub fn ends_line(&self) -> bool {
        self.is(0) || self.is_break()
    }

    /// A blank, a tab, a line break or the end.
    pub fn ends_word(&self, ahead: usize) -> bool {
        matches!(self.byte(ahead), 0 | b' ' | b'\t') || self.break_len(ahead) > 0
    }

    /// `---` or `...` alone at the start of a line.
    pub fn is_document_mark(&self) -> bool {
        let marks = self.starts_with("---") || self.starts_with("...");
        self.column() == 0 && marks && self.ends_word(3)
    }

    /// Goes over one character.
    pub fn skip(&mut self) -> Option<char> {
        let c = self.text[self.offset..].chars().next()?;
        self.offset += c.len_utf8();
        self.at.index += 1;
        self.at.column += 1;
        Some(c)
    }

    /// Skips a byte-order mark at the start of a line, as `cat` of two files leaves it. It takes no column.
    pub fn skip_byte_order_mark(&mut self) {
        if self.column() == 0 && self.starts_with("\u{feff}") {
            self.offset += '\u{feff}'.len_utf8();
        }
    }

    /// Goes over blanks and tabs if nothing but a comment stands behind them in this line.
    pub fn skip_blank_rest(&mut self) -> bool {
        let rest = self.text.as_bytes()[self.offset..].iter();
        let blanks = rest.take_while(|b| matches!(b, b' ' | b'\t')).count();
        let is_rest = self.byte(blanks) == b'#' || self.ends_word(blanks);
        if is_rest {
            self.offset += blanks;
            self.at.index += blanks;
            self.at.column += blanks;
        }
        is_rest
    }

    /// Moves one character into a text.
    pub fn read(&mut self, into: &mut String) {
        into.extend(self.skip());
    }

    /// Goes over a line break, if one is here; says how it reads.
    pub fn skip_break(&mut self) -> Option<char> {
        let length = Some(self.break_len(0)).filter(|length| *length > 0)?;
        let found = &self.text[self.offset..self.offset + length];
        // Unicode's separators stay what they are.
        let read = if length == 3 { found.chars().next()? } else { '\n' };
        self.offset += length;
        let Mark { index, line, .. } = self.at;
        self.at = Mark { index: index + found.chars().count(), line: line + 1, column: 0 };
        Some(read)
    }

    /// Moves a line break into a text.
    pub fn read_break(&mut self, into: &mut String) {
        into.extend(self.skip_break());
    }
}
