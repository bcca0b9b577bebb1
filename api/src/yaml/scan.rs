//! Turns characters into tokens, as libyaml does. Indentation becomes block start and end tokens, and a key is
//! recognized only when its colon is reached.

use super::cursor::{Cursor, Mark};
use super::{Position, YamlError, error, scalar};
use std::collections::VecDeque;

/// A key without `?` must be on one line and within this many characters.
const MAX_KEY_LEN: usize = 1024;

/// A token, without its position.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Token {
    StreamEnd,
    /// `%NAME` with its parameters.
    Directive(Vec<String>),
    /// `---`
    DocumentStart,
    /// `...`
    DocumentEnd,
    BlockListStart,
    BlockMapStart,
    BlockEnd,
    /// `[`
    ListStart,
    /// `]`
    ListEnd,
    /// `{`
    MapStart,
    /// `}`
    MapEnd,
    /// `- `
    Item,
    /// `,`
    Comma,
    /// Before a key, with or without a `?`.
    Key,
    /// `:`
    Value,
    /// `*name`
    Alias(String),
    /// `&name`
    Anchor(String),
    /// `!`, `!name`, `!handle!name` or `!<uri>`, as the handle (`!`, `!!`, or empty for a verbatim tag) and the suffix.
    Tag(String, String),
    /// The text, and whether it is a plain scalar.
    Scalar(String, bool),
}

/// The possible start of a simple key, on one flow level.
#[derive(Clone, Copy)]
struct Candidate {
    /// The index of its first token in the token stream.
    token: usize,
    at: Mark,
    /// Only a key is valid here.
    required: bool,
}

/// Splits the input into tokens.
pub(super) struct Scanner<'t> {
    cursor: Cursor<'t>,
    tokens: VecDeque<(Token, Position)>,
    /// The number of tokens consumed.
    taken: usize,
    /// The column of the innermost block; -1 outside any block.
    indent: isize,
    outer_indents: Vec<isize>,
    /// One entry per flow level, the outermost first.
    candidates: Vec<Option<Candidate>>,
    key_allowed: bool,
    ended: bool,
}

impl<'t> Scanner<'t> {
    pub fn new(text: &'t str) -> Self {
        Scanner {
            cursor: Cursor::new(text),
            tokens: VecDeque::new(),
            taken: 0,
            indent: -1,
            outer_indents: Vec::new(),
            candidates: vec![None],
            key_allowed: true,
            ended: false,
        }
    }

    /// The next token. After the end, always `StreamEnd`.
    pub fn peek(&mut self) -> Result<&(Token, Position), YamlError> {
        while !self.ended && self.needs_more()? {
            self.fetch()?;
        }
        let end = self.cursor.position();
        if self.tokens.is_empty() {
            self.tokens.push_back((Token::StreamEnd, end));
        }
        Ok(&self.tokens[0])
    }

    /// Takes the next token.
    pub fn take(&mut self) -> Result<(Token, Position), YamlError> {
        self.peek()?;
        self.taken += 1;
        let end = (Token::StreamEnd, self.cursor.position());
        Ok(self.tokens.pop_front().unwrap_or(end))
    }

    /// Whether more input must be scanned. That is the case while the next token may still turn out to be a key.
    fn needs_more(&mut self) -> Result<bool, YamlError> {
        if self.tokens.is_empty() {
            return Ok(true);
        }
        self.forget_stale()?;
        Ok(self.candidates.iter().flatten().any(|candidate| candidate.token == self.taken))
    }

    fn in_flow(&self) -> bool {
        self.candidates.len() > 1
    }

    /// Whether the preceding tokens may be a key on this flow level.
    fn may_be_key(&self) -> bool {
        self.candidates.last().is_some_and(Option::is_some)
    }

    fn push(&mut self, token: Token, at: Mark) {
        self.tokens.push_back((token, at.position()));
    }

    fn error_here(&self, message: &str) -> YamlError {
        error(self.cursor.position(), message)
    }

    /// Drops key candidates that can no longer be followed by a colon.
    fn forget_stale(&mut self) -> Result<(), YamlError> {
        let Mark { index, line, .. } = self.cursor.at;
        for (level, place) in self.candidates.iter_mut().enumerate() {
            let Some(key) = place else { continue };
            // In flow context a key may span lines, although kubectl rejects that.
            if (level == 0 && key.at.line < line) || key.at.index + MAX_KEY_LEN < index {
                if key.required {
                    return Err(no_colon(key));
                }
                *place = None;
            }
        }
        Ok(())
    }

    fn drop_candidate(&mut self) -> Result<(), YamlError> {
        match self.candidates.last_mut().and_then(Option::take) {
            Some(key) if key.required => Err(no_colon(&key)),
            _ => Ok(()),
        }
    }

    /// Records that a key may begin here.
    fn note_candidate(&mut self) -> Result<(), YamlError> {
        if !self.key_allowed {
            return Ok(());
        }
        self.drop_candidate()?;
        let at = self.cursor.at;
        let required = !self.in_flow() && self.indent == at.column as isize;
        let candidate = Candidate { token: self.taken + self.tokens.len(), at, required };
        if let Some(place) = self.candidates.last_mut() {
            *place = Some(candidate);
        }
        Ok(())
    }

    /// Opens a block if this column is indented further than the current block. `before` is the index of the block's
    /// first token; `None` if that is the next token.
    fn indent_to(&mut self, at: Mark, opening: Token, before: Option<usize>) {
        let column = at.column as isize;
        if self.in_flow() || self.indent >= column {
            return;
        }
        self.outer_indents.push(std::mem::replace(&mut self.indent, column));
        let place = before.map_or(self.tokens.len(), |token| token - self.taken);
        self.tokens.insert(place, (opening, at.position()));
    }

    /// Closes the blocks that are indented further than `column`.
    fn unindent_to(&mut self, column: isize) {
        while !self.in_flow() && self.indent > column {
            self.push(Token::BlockEnd, self.cursor.at);
            self.indent = self.outer_indents.pop().unwrap_or(-1);
        }
    }

    fn skip_to_token(&mut self) {
        loop {
            self.cursor.skip_byte_order_mark();
            // A tab is never indentation. kubectl also rejects it on empty lines and after a dash, where it is
            // harmless.
            self.cursor.skip_blank_rest();
            let tabs = self.in_flow() || self.cursor.column() > 0;
            while self.cursor.is(b' ') || (tabs && self.cursor.is(b'\t')) {
                self.cursor.skip();
            }
            if self.cursor.is(b'#') {
                while !self.cursor.ends_line() {
                    self.cursor.skip();
                }
            }
            if self.cursor.skip_break().is_none() {
                return;
            }
            self.key_allowed |= !self.in_flow();
        }
    }

    fn fetch(&mut self) -> Result<(), YamlError> {
        self.skip_to_token();
        self.forget_stale()?;
        self.unindent_to(self.cursor.column() as isize);
        let in_flow = self.in_flow();
        let alone = self.cursor.ends_word(1);
        match self.cursor.byte(0) {
            0 => self.end(),
            b'%' if self.cursor.column() == 0 => self.directive(),
            _ if self.cursor.is_document_mark() => self.document_mark(),
            b'[' => self.open(Token::ListStart),
            b'{' => self.open(Token::MapStart),
            b']' => self.close(Token::ListEnd),
            b'}' => self.close(Token::MapEnd),
            b',' => self.punctuation(Token::Comma),
            b'-' if alone => self.item(),
            b'?' if in_flow || alone => self.explicit_key(),
            b':' if alone || (in_flow && self.may_be_key()) => self.value(),
            b'*' | b'&' => self.name(),
            b'!' => self.tag(),
            b'|' | b'>' if !in_flow => self.block(),
            b'\'' | b'"' => self.quoted(),
            b'-' | b'?' | b':' => self.plain(),
            b'#' | b'|' | b'>' | b'%' | b'@' | b'`' | b'\t' => Err(self.error_here(
                "while scanning for the next token, found character that cannot start any token",
            )),
            _ => self.plain(),
        }
    }

    fn end(&mut self) -> Result<(), YamlError> {
        self.unindent_to(-1);
        self.drop_candidate()?;
        self.push(Token::StreamEnd, self.cursor.at);
        self.ended = true;
        Ok(())
    }

    fn document_mark(&mut self) -> Result<(), YamlError> {
        self.unindent_to(-1);
        self.drop_candidate()?;
        self.key_allowed = false;
        let starts = self.cursor.is(b'-');
        self.push(if starts { Token::DocumentStart } else { Token::DocumentEnd }, self.cursor.at);
        for _ in 0..3 {
            self.cursor.skip();
        }
        Ok(())
    }

    fn open(&mut self, token: Token) -> Result<(), YamlError> {
        self.note_candidate()?;
        self.candidates.push(None);
        self.key_allowed = true;
        self.push(token, self.cursor.at);
        self.cursor.skip();
        Ok(())
    }

    fn close(&mut self, token: Token) -> Result<(), YamlError> {
        self.drop_candidate()?;
        if self.in_flow() {
            self.candidates.pop();
        }
        self.key_allowed = false;
        self.push(token, self.cursor.at);
        self.cursor.skip();
        Ok(())
    }

    /// An indicator after which a key may begin.
    fn punctuation(&mut self, token: Token) -> Result<(), YamlError> {
        self.drop_candidate()?;
        self.key_allowed = true;
        self.push(token, self.cursor.at);
        self.cursor.skip();
        Ok(())
    }

    fn item(&mut self) -> Result<(), YamlError> {
        if !self.in_flow() && !self.key_allowed {
            return Err(self.error_here("block sequence entries are not allowed in this context"));
        }
        self.indent_to(self.cursor.at, Token::BlockListStart, None);
        self.punctuation(Token::Item)
    }

    fn explicit_key(&mut self) -> Result<(), YamlError> {
        if !self.in_flow() && !self.key_allowed {
            return Err(self.error_here("mapping keys are not allowed in this context"));
        }
        self.indent_to(self.cursor.at, Token::BlockMapStart, None);
        self.punctuation(Token::Key)?;
        self.key_allowed = !self.in_flow();
        Ok(())
    }

    fn value(&mut self) -> Result<(), YamlError> {
        if let Some(key) = self.candidates.last_mut().and_then(Option::take) {
            self.tokens.insert(key.token - self.taken, (Token::Key, key.at.position()));
            self.indent_to(key.at, Token::BlockMapStart, Some(key.token));
            self.key_allowed = false;
        } else {
            if !self.in_flow() && !self.key_allowed {
                return Err(self.error_here("mapping values are not allowed in this context"));
            }
            self.indent_to(self.cursor.at, Token::BlockMapStart, None);
            self.key_allowed = !self.in_flow();
        }
        self.push(Token::Value, self.cursor.at);
        self.cursor.skip();
        Ok(())
    }

    /// Starts a node and returns its position. It becomes a key only if a colon follows.
    fn begin_node(&mut self) -> Result<Mark, YamlError> {
        self.note_candidate()?;
        self.key_allowed = false;
        Ok(self.cursor.at)
    }

    fn quoted(&mut self) -> Result<(), YamlError> {
        let at = self.begin_node()?;
        let text = scalar::quoted(&mut self.cursor)?;
        self.push(Token::Scalar(text, false), at);
        Ok(())
    }

    fn plain(&mut self) -> Result<(), YamlError> {
        let at = self.begin_node()?;
        let in_flow = self.in_flow();
        let (text, ended_line) = scalar::plain(&mut self.cursor, in_flow, self.indent)?;
        self.key_allowed |= ended_line;
        self.push(Token::Scalar(text, true), at);
        Ok(())
    }

    fn block(&mut self) -> Result<(), YamlError> {
        self.drop_candidate()?;
        self.key_allowed = true;
        let at = self.cursor.at;
        let text = scalar::block(&mut self.cursor, self.indent)?;
        self.push(Token::Scalar(text, false), at);
        Ok(())
    }

    fn word(&mut self, fits: impl Fn(u8) -> bool) -> String {
        let mut word = String::new();
        while fits(self.cursor.byte(0)) {
            self.cursor.read(&mut word);
        }
        word
    }

    fn name(&mut self) -> Result<(), YamlError> {
        let at = self.begin_node()?;
        let is_alias = self.cursor.is(b'*');
        self.cursor.skip();
        let name = self.word(is_name);
        let ends = self.cursor.ends_word(0) || b"?:,]}%@`".contains(&self.cursor.byte(0));
        if name.is_empty() || !ends {
            let what = if is_alias { "alias" } else { "anchor" };
            let problem = "did not find expected alphabetic or numeric character";
            return Err(self.error_here(&format!("while scanning an {what}, {problem}")));
        }
        self.push(if is_alias { Token::Alias(name) } else { Token::Anchor(name) }, at);
        Ok(())
    }

    fn tag(&mut self) -> Result<(), YamlError> {
        let at = self.begin_node()?;
        self.cursor.skip();
        let (handle, rest) = if self.cursor.is(b'<') {
            self.cursor.skip();
            let uri = self.word(|b| is_uri(b) || b",[]".contains(&b));
            if uri.is_empty() || self.cursor.skip() != Some('>') {
                return Err(self.error_here("while scanning a tag, did not find the expected '>'"));
            }
            (String::new(), uri)
        } else {
            let word = self.word(is_uri);
            match word.find('!') {
                Some(end) if word[..end].bytes().all(is_name) => {
                    (format!("!{}!", &word[..end]), word[end + 1..].to_owned())
                }
                _ => ("!".into(), word),
            }
        };
        let ends = self.cursor.ends_word(0) || (self.in_flow() && self.cursor.is(b','));
        if !ends {
            let problem = "did not find expected whitespace or line break";
            return Err(self.error_here(&format!("while scanning a tag, {problem}")));
        }
        self.push(Token::Tag(handle, rest), at);
        Ok(())
    }

    fn directive(&mut self) -> Result<(), YamlError> {
        self.unindent_to(-1);
        self.drop_candidate()?;
        self.key_allowed = false;
        let at = self.cursor.at;
        let mut line = String::new();
        while !self.cursor.ends_line() {
            self.cursor.read(&mut line);
        }
        let words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
        self.push(Token::Directive(words.map(str::to_owned).collect()), at);
        Ok(())
    }
}

fn no_colon(key: &Candidate) -> YamlError {
    error(key.at.position(), "while scanning a simple key, could not find expected ':'")
}

fn is_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-')
}

fn is_uri(byte: u8) -> bool {
    is_name(byte) || b";/?:@&=+$.!~*'()%".contains(&byte)
}
