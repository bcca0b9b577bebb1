//! A cursor over YAML text that tracks line and column.

use super::Position;

/// A zero-based position in characters.
#[derive(Clone, Copy, Default)]
pub(super) struct Mark {
    pub index: usize,
    pub line: usize,
    pub column: usize,
}

impl Mark {
    /// The one-based position.
    pub fn position(self) -> Position {
        Position { line: self.line + 1, column: self.column + 1 }
    }
}

/// Advances through a text by characters. YAML's syntax is ASCII, except for three line breaks.
pub(super) struct Cursor<'t> {
    text: &'t str,
    /// The offset in bytes.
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

    /// The byte at offset `ahead`. It is 0 only past the end.
    pub fn byte(&self, ahead: usize) -> u8 {
        self.text.as_bytes().get(self.offset + ahead).copied().unwrap_or(0)
    }

    pub fn is(&self, byte: u8) -> bool {
        self.byte(0) == byte
    }

    pub fn starts_with(&self, what: &str) -> bool {
        self.text[self.offset..].starts_with(what)
    }

    /// The length in bytes of the line break at offset `ahead`; 0 if there is none.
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

    /// Whether the cursor is at a space or tab.
    pub fn is_blank(&self) -> bool {
        matches!(self.byte(0), b' ' | b'\t')
    }

    /// Whether the cursor is at a line break or the end of the input.
    pub fn ends_line(&self) -> bool {
        self.is(0) || self.is_break()
    }

    /// Whether the character `ahead` of the cursor is a space, a tab, a line break or the end of the input.
    pub fn ends_word(&self, ahead: usize) -> bool {
        matches!(self.byte(ahead), 0 | b' ' | b'\t') || self.break_len(ahead) > 0
    }

    /// Whether the cursor is at a standalone `---` or `...` at the start of a line.
    pub fn is_document_mark(&self) -> bool {
        let marks = self.starts_with("---") || self.starts_with("...");
        self.column() == 0 && marks && self.ends_word(3)
    }

    /// Consumes one character.
    pub fn skip(&mut self) -> Option<char> {
        let c = self.text[self.offset..].chars().next()?;
        self.offset += c.len_utf8();
        self.at.index += 1;
        self.at.column += 1;
        Some(c)
    }

    /// Skips a byte-order mark at the start of a line, as left by concatenating files. The column does not advance.
    pub fn skip_byte_order_mark(&mut self) {
        if self.column() == 0 && self.starts_with("\u{feff}") {
            self.offset += '\u{feff}'.len_utf8();
        }
    }

    /// Skips spaces and tabs if only a comment follows them on this line.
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

    /// Consumes one character and appends it to a string.
    pub fn read(&mut self, into: &mut String) {
        into.extend(self.skip());
    }

    /// Consumes a line break, if there is one, and returns its normalized form.
    pub fn skip_break(&mut self) -> Option<char> {
        let length = Some(self.break_len(0)).filter(|length| *length > 0)?;
        let found = &self.text[self.offset..self.offset + length];
        // Unicode line and paragraph separators are preserved.
        let read = if length == 3 { found.chars().next()? } else { '\n' };
        self.offset += length;
        let Mark { index, line, .. } = self.at;
        self.at = Mark { index: index + found.chars().count(), line: line + 1, column: 0 };
        Some(read)
    }

    /// Consumes a line break and appends it to a string.
    pub fn read_break(&mut self, into: &mut String) {
        into.extend(self.skip_break());
    }
}
