//! Turns tokens into events: one for each scalar, list, map and alias, and for the end of a list or map.

use super::scan::{Scanner, Token};
use super::{Position, YamlError, error};
use std::collections::HashMap;

/// A parser event. A document is a sequence of events.
pub enum Event {
    Scalar {
        text: String,
        /// The scalar is unquoted and untagged, so its type is inferred from its text.
        plain: bool,
        tag: Option<String>,
        anchor: Option<String>,
    },
    List(Properties),
    Map(Properties),
    End,
    Alias(String),
}

/// The anchor and the tag of a list or map.
#[derive(Default)]
pub struct Properties {
    pub anchor: Option<String>,
    pub tag: Option<String>,
}

/// Receives a document's events with their positions. An error aborts parsing, which is how the sink limits nesting
/// depth.
pub trait Sink {
    fn event(&mut self, event: Event, at: Position) -> Result<(), YamlError>;
}

/// Parses tokens into events.
pub(super) struct Parser<'t> {
    scanner: Scanner<'t>,
    /// The prefix of each tag handle.
    handles: HashMap<String, String>,
    /// The previous document was not terminated by `...`.
    open: bool,
}

type Parsed = Result<(), YamlError>;

impl<'t> Parser<'t> {
    pub fn new(text: &'t str) -> Self {
        Parser { scanner: Scanner::new(text), handles: HashMap::new(), open: false }
    }

    /// Advances to the next document and returns its position; None at the end.
    pub fn next_document(&mut self) -> Result<Option<Position>, YamlError> {
        while self.skip_if(&Token::DocumentEnd)? {
            self.open = false;
        }
        let (token, at) = self.scanner.peek()?;
        let is_end = *token == Token::StreamEnd;
        let at = *at;
        let is_marked = matches!(token, Token::Directive(_) | Token::DocumentStart);
        if is_end {
            return Ok(None);
        }
        self.handles = HashMap::from([
            ("!".to_owned(), "!".to_owned()),
            ("!!".to_owned(), super::CORE_TAG.to_owned()),
        ]);
        if is_marked || self.open {
            self.directives()?;
            if !self.skip_if(&Token::DocumentStart)? {
                return Err(self.unexpected("did not find expected <document start>"));
            }
        }
        self.open = true;
        Ok(Some(at))
    }

    fn directives(&mut self) -> Parsed {
        while let (Token::Directive(_), _) = self.scanner.peek()? {
            let (Token::Directive(words), at) = self.scanner.take()? else { continue };
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            match words[..] {
                ["%YAML", version] if version.starts_with("1.") => {}
                ["%YAML", ..] => return Err(error(at, "found incompatible YAML document")),
                ["%TAG", handle, prefix] => {
                    self.handles.insert(handle.to_owned(), prefix.to_owned());
                }
                _ => {
                    let problem = "while scanning a directive, found unknown directive name";
                    return Err(error(at, problem));
                }
            }
        }
        Ok(())
    }

    /// Emits the document's content to the sink.
    pub fn content(&mut self, sink: &mut impl Sink) -> Parsed {
        use Token::{Directive, DocumentEnd, DocumentStart, StreamEnd};
        match self.scanner.peek()? {
            (Directive(_) | DocumentStart | DocumentEnd | StreamEnd, _) => self.nothing(sink),
            _ => self.node(sink, true, false),
        }
    }

    fn unexpected(&mut self, message: &str) -> YamlError {
        match self.scanner.peek() {
            Ok((_, at)) => error(*at, message),
            Err(error) => error,
        }
    }

    fn is_next(&mut self, tokens: &[Token]) -> Result<bool, YamlError> {
        let (next, _) = self.scanner.peek()?;
        Ok(tokens.contains(next))
    }

    fn skip_if(&mut self, token: &Token) -> Result<bool, YamlError> {
        let found = self.is_next(std::slice::from_ref(token))?;
        if found {
            self.scanner.take()?;
        }
        Ok(found)
    }

    /// Emits an empty scalar for an omitted value.
    fn nothing(&mut self, sink: &mut impl Sink) -> Parsed {
        let at = self.scanner.peek()?.1;
        sink.event(Event::Scalar { text: String::new(), plain: true, tag: None, anchor: None }, at)
    }

    /// Parses a node, or emits an empty one if the next token is one of `tokens`.
    fn node_unless(
        &mut self,
        sink: &mut impl Sink,
        tokens: &[Token],
        block: bool,
        bare_items: bool,
    ) -> Parsed {
        if self.is_next(tokens)? { self.nothing(sink) } else { self.node(sink, block, bare_items) }
    }

    /// Parses the anchor and the tag before a node, in either order.
    fn node_properties(&mut self) -> Result<(Option<String>, Option<String>), YamlError> {
        let mut anchor = None;
        let mut tag = None;
        loop {
            match self.scanner.peek()? {
                (Token::Anchor(name), _) if anchor.is_none() => anchor = Some(name.clone()),
                (Token::Tag(handle, rest), at) if tag.is_none() => {
                    let handle = handle.clone();
                    let rest = rest.clone();
                    let at = *at;
                    tag = Some(self.whole_tag(&handle, &rest, at)?);
                }
                _ => return Ok((anchor, tag)),
            }
            self.scanner.take()?;
        }
    }

    /// `bare_items`: list items may be at the same column as their key.
    fn node(&mut self, sink: &mut impl Sink, block: bool, bare_items: bool) -> Parsed {
        let at = self.scanner.peek()?.1;
        let (anchor, tag) = self.node_properties()?;
        let is_described = anchor.is_some() || tag.is_some();
        match &self.scanner.peek()?.0 {
            Token::Alias(name) if !is_described => {
                let event = Event::Alias(name.clone());
                self.scanner.take()?;
                sink.event(event, at)
            }
            Token::Scalar(..) => {
                let (Token::Scalar(text, bare), _) = self.scanner.take()? else { return Ok(()) };
                let plain = bare && tag.is_none();
                sink.event(Event::Scalar { text, plain, tag, anchor }, at)
            }
            Token::ListStart => self.list(sink, Properties { anchor, tag }, at),
            Token::MapStart => self.map(sink, Properties { anchor, tag }, at),
            Token::BlockListStart if block => self.block_list(sink, Properties { anchor, tag }, at),
            Token::BlockMapStart if block => self.block_map(sink, Properties { anchor, tag }, at),
            Token::Item if bare_items => self.bare_list(sink, Properties { anchor, tag }, at),
            _ if is_described => {
                let plain = tag.is_none();
                sink.event(Event::Scalar { text: String::new(), plain, tag, anchor }, at)
            }
            _ => {
                let kind = if block { "block" } else { "flow" };
                let problem = "did not find expected node content";
                Err(self.unexpected(&format!("while parsing a {kind} node, {problem}")))
            }
        }
    }

    fn whole_tag(&self, handle: &str, rest: &str, at: Position) -> Result<String, YamlError> {
        if handle.is_empty() {
            return Ok(rest.to_owned());
        }
        let prefix = self.handles.get(handle);
        prefix
            .map(|prefix| format!("{prefix}{rest}"))
            .ok_or_else(|| error(at, "while parsing a node, found undefined tag handle"))
    }

    fn block_list(&mut self, sink: &mut impl Sink, properties: Properties, at: Position) -> Parsed {
        self.scanner.take()?;
        sink.event(Event::List(properties), at)?;
        while self.skip_if(&Token::Item)? {
            self.node_unless(sink, &[Token::Item, Token::BlockEnd], true, false)?;
        }
        if !self.is_next(&[Token::BlockEnd])? {
            let problem = "while parsing a block collection, did not find expected '-' indicator";
            return Err(self.unexpected(problem));
        }
        let end = self.scanner.take()?.1;
        sink.event(Event::End, end)
    }

    /// Parses an indentless sequence: a list at the same column as its key, which has no end token.
    fn bare_list(&mut self, sink: &mut impl Sink, properties: Properties, at: Position) -> Parsed {
        use Token::{BlockEnd, Item, Key, Value};
        sink.event(Event::List(properties), at)?;
        while self.skip_if(&Item)? {
            self.node_unless(sink, &[Item, Key, Value, BlockEnd], true, false)?;
        }
        let end = self.scanner.peek()?.1;
        sink.event(Event::End, end)
    }

    fn block_map(&mut self, sink: &mut impl Sink, properties: Properties, at: Position) -> Parsed {
        use Token::{BlockEnd, Key, Value};
        let ends = [Key, Value, BlockEnd];
        self.scanner.take()?;
        sink.event(Event::Map(properties), at)?;
        while self.skip_if(&Key)? {
            self.node_unless(sink, &ends, true, true)?;
            if self.skip_if(&Value)? {
                self.node_unless(sink, &ends, true, true)?
            } else {
                self.nothing(sink)?
            }
        }
        if !self.is_next(&[BlockEnd])? {
            let problem = "while parsing a block mapping, did not find expected key";
            return Err(self.unexpected(problem));
        }
        let end = self.scanner.take()?.1;
        sink.event(Event::End, end)
    }

    fn list(&mut self, sink: &mut impl Sink, properties: Properties, began: Position) -> Parsed {
        use Token::{Comma, Key, ListEnd, Value};
        self.scanner.take()?;
        sink.event(Event::List(properties), began)?;
        while !self.is_next(&[ListEnd])? {
            let at = self.scanner.peek()?.1;
            if self.skip_if(&Key)? {
                // `[a: b]` is a list with a map of one key.
                sink.event(Event::Map(Properties::default()), at)?;
                self.node_unless(sink, &[Value, Comma, ListEnd], false, false)?;
                self.flow_value(sink, &[Comma, ListEnd])?;
                let end = self.scanner.peek()?.1;
                sink.event(Event::End, end)?;
            } else {
                self.node(sink, false, false)?;
            }
            self.comma(&ListEnd, began, "sequence, did not find expected ',' or ']'")?;
        }
        let end = self.scanner.take()?.1;
        sink.event(Event::End, end)
    }

    fn map(&mut self, sink: &mut impl Sink, properties: Properties, at: Position) -> Parsed {
        use Token::{Comma, Key, MapEnd, Value};
        self.scanner.take()?;
        sink.event(Event::Map(properties), at)?;
        while !self.is_next(&[MapEnd])? {
            if self.skip_if(&Key)? {
                self.node_unless(sink, &[Value, Comma, MapEnd], false, false)?;
                self.flow_value(sink, &[Comma, MapEnd])?;
            } else {
                self.node(sink, false, false)?;
                self.nothing(sink)?;
            }
            self.comma(&MapEnd, at, "mapping, did not find expected ',' or '}'")?;
        }
        let end = self.scanner.take()?.1;
        sink.event(Event::End, end)
    }

    fn flow_value(&mut self, sink: &mut impl Sink, ends: &[Token]) -> Parsed {
        if self.skip_if(&Token::Value)? {
            self.node_unless(sink, ends, false, false)
        } else {
            self.nothing(sink)
        }
    }

    /// Expects a comma or the closing bracket after a flow item. The error points at the opening bracket, which best
    /// locates a missing one.
    fn comma(&mut self, end: &Token, began: Position, problem: &str) -> Parsed {
        if self.skip_if(&Token::Comma)? || self.is_next(std::slice::from_ref(end))? {
            return Ok(());
        }
        Err(error(began, format!("while parsing a flow {problem}")))
    }
}
