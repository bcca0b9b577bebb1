//! Parses YAML manifests exactly as kubectl does.
//!
//! kubectl's parser is a port of libyaml, which accepts much that stricter parsers reject, and its scalars follow YAML
//! 1.1: `on`, `yes` and `y` are true, `0755` is octal, `1_000` and `1e3` are numbers, dates stay strings, and merge
//! keys exist. No existing crate has these rules, so this module implements the same stages: characters ([`cursor`],
//! [`scalar`]), tokens ([`scan`]), events ([`parse`]) and values (here). It limits depth and aliases. It records each
//! field's position, so that an error about `spec.replicas` can give a line and column, and it records duplicate keys
//! (the last one wins).

mod cursor;
mod parse;
mod scalar;
mod scan;
#[cfg(test)]
mod tests;

pub use parse::{Event, Properties, Sink};

use parse::Parser;
use serde_json::{Map, Number, Value};
use std::collections::HashMap;

/// Deeper nesting is rejected, because every consumer of a value recurses.
pub const MAX_DEPTH: usize = 200;
/// The maximum [`weight`] that aliases may add to one document. An alias bomb adds billions.
pub const MAX_ALIASED: usize = 100_000;
/// The same for all documents of a text together.
const MAX_ALIASED_IN_STREAM: usize = 500_000;
/// The limit on the total [`weight`] of anchored values, each of which is copied.
const MAX_ANCHORED: usize = 1_000_000;
/// The prefix that `!!` expands to.
const CORE_TAG: &str = "tag:yaml.org,2002:";

/// One document of a stream.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Document {
    /// The content.
    pub value: Value,
    /// The line on which the document begins, starting at 1.
    pub line: usize,
    /// The position of each key or list item, by path (`spec.containers[0].image`).
    pub positions: HashMap<String, Position>,
    /// The duplicate keys. The last value wins.
    pub duplicate_keys: Vec<YamlError>,
}

/// A one-based position in a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub line: usize,
    /// The column, in characters.
    pub column: usize,
}

/// A parse error with its position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct YamlError {
    /// The line, starting at 1.
    pub line: usize,
    /// The column, starting at 1.
    pub column: usize,
    pub message: String,
}

impl Document {
    /// The position of a field, or else of its nearest ancestor that appears in the text.
    pub fn position(&self, path: &str) -> Option<Position> {
        let mut path = path;
        loop {
            if let Some(position) = self.positions.get(path) {
                return Some(*position);
            }
            let cut = path.rfind(['.', '['])?;
            path = &path[..cut];
        }
    }
}

/// Parses all documents of a text. Empty ones are skipped, as kubectl does.
///
/// A text that begins with `{` is a stream of JSON objects.
pub fn parse_documents(text: &str) -> Result<Vec<Document>, YamlError> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if text.trim_start().starts_with('{') {
        return parse_json(text)
            .or_else(|json| parse_yaml(text, Positions::Recorded).map_err(|_| json));
    }
    // kubectl reads line by line and terminates each, so a final block scalar ends with a line break.
    if text.ends_with('\n') {
        parse_yaml(text, Positions::Recorded)
    } else {
        parse_yaml(&format!("{text}\n"), Positions::Recorded)
    }
}

/// Parses one value as kubectl would: `a: on` gives `{"a": true}`, and empty input gives null. Positions are not
/// recorded, so memory use stays a small multiple of the input size.
pub fn parse_value(text: &str) -> Result<Value, YamlError> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if text.trim_start().starts_with('{')
        && let Ok(mut value) = serde_json::from_str(text)
    {
        make_integers(&mut value);
        return Ok(value);
    }
    Ok(parse_yaml(text, Positions::Skipped)?.into_iter().next().map_or(Value::Null, |d| d.value))
}

/// Like [`parse_value`], but also returns the duplicate keys.
pub fn parse_last(text: &str) -> Result<(Value, Vec<YamlError>), YamlError> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let first = parse_yaml(text, Positions::Skipped)?.into_iter().next();
    Ok(first.map_or((Value::Null, Vec::new()), |d| (d.value, d.duplicate_keys)))
}

/// Sends the events of all documents to a sink, for formats with their own scalar rules and tags. Each document is one
/// node. The parser recurses, so the sink must reject nesting beyond [`MAX_DEPTH`].
pub fn parse_events(text: &str, sink: &mut impl Sink) -> Result<(), YamlError> {
    let mut read = || {
        reject_controls(text)?;
        let mut parser = Parser::new(text);
        while parser.next_document()?.is_some() {
            parser.content(sink)?;
        }
        Ok(())
    };
    read().map_err(|error| add_hint(text, error))
}

/// Formats duplicate keys like upstream's strict decoder; None if there are none.
pub fn unmarshal_errors(twice: &[YamlError]) -> Option<String> {
    let lines = twice.iter().map(|e| format!("\n  line {}: {}", e.line, e.message));
    (!twice.is_empty()).then(|| format!("yaml: unmarshal errors:{}", lines.collect::<String>()))
}

/// Resolves a plain scalar. Fails for numbers that JSON cannot represent.
pub fn parse_plain(text: &str) -> Result<Value, String> {
    resolve_plain(text)
}

/// Replaces each byte-order mark outside of JSON strings with the same number of bytes of spaces.
fn blank_marks(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    let mut in_string = false;
    let mut escaped = false;
    for c in json.chars() {
        in_string ^= c == '"' && !escaped;
        escaped = c == '\\' && !escaped;
        if c == '\u{feff}' && !in_string { out.push_str("   ") } else { out.push(c) }
    }
    out
}

/// Turns `80.0` into `80`, as Go does when it decodes and encodes JSON.
fn make_integers(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(make_integers),
        Value::Object(fields) => fields.values_mut().for_each(make_integers),
        Value::Number(number) if number.is_f64() => {
            *value = number.as_f64().and_then(from_float).unwrap_or_default();
        }
        _ => {}
    }
}

fn parse_json(text: &str) -> Result<Vec<Document>, YamlError> {
    // Concatenated files may each have a byte-order mark. Replacing them with spaces preserves the offsets.
    let text = &blank_marks(text);
    let mut stream = serde_json::Deserializer::from_str(text).into_iter::<Value>();
    let mut documents = Vec::new();
    loop {
        let line = 1 + text[..stream.byte_offset()].matches('\n').count();
        match stream.next() {
            None => break,
            Some(Ok(Value::Null)) => {}
            Some(Ok(mut value)) => {
                make_integers(&mut value);
                let positions = HashMap::new();
                let twice = Vec::new();
                documents.push(Document { value, line, positions, duplicate_keys: twice });
            }
            Some(Err(e)) => {
                return Err(YamlError {
                    line: e.line(),
                    column: e.column().max(1),
                    message: e.to_string(),
                });
            }
        }
    }
    // JSON is also YAML, so a second parse finds the positions of the fields.
    if let ([one], Ok(mut again)) =
        (documents.as_mut_slice(), parse_yaml(text, Positions::Recorded))
        && again.len() == 1
    {
        one.positions = again.remove(0).positions;
    }
    Ok(documents)
}

/// Whether to record field positions. Each holds a path, which can be long.
#[derive(Clone, Copy, PartialEq)]
enum Positions {
    Recorded,
    Skipped,
}

fn parse_yaml(text: &str, places: Positions) -> Result<Vec<Document>, YamlError> {
    read_yaml(text, places).map_err(|error| add_hint(text, error))
}

fn read_yaml(text: &str, places: Positions) -> Result<Vec<Document>, YamlError> {
    reject_controls(text)?;
    let mut parser = Parser::new(text);
    let mut documents = Vec::new();
    let mut aliased = 0;
    while let Some(at) = parser.next_document()? {
        let mut builder = Builder::new(at, places);
        parser.content(&mut builder)?;
        aliased += builder.aliased;
        if aliased > MAX_ALIASED_IN_STREAM {
            return Err(error(
                at,
                format!(
                    "the aliases of all documents expand to more than {MAX_ALIASED_IN_STREAM} values"
                ),
            ));
        }
        if builder.document.value != Value::Null {
            documents.push(builder.document);
        }
    }
    Ok(documents)
}

/// YAML does not allow most control characters.
fn reject_controls(text: &str) -> Result<(), YamlError> {
    let is_bad = |c: char| c.is_control() && !matches!(c, '\t' | '\n' | '\r' | '\u{85}');
    let Some(at) = text.find(is_bad) else { return Ok(()) };
    let line = text[..at].rsplit('\n').next().unwrap_or_default();
    let (line, column) = (text[..at].matches('\n').count() + 1, line.chars().count() + 1);
    Err(error(Position { line, column }, "control characters are not allowed"))
}

/// Adds a hint about what text that was copied from a web page may contain. The error occurs on that line or the next.
fn add_hint(text: &str, mut error: YamlError) -> YamlError {
    let lines = text.lines().zip(1..).skip(error.line.saturating_sub(2)).take(2);
    let hints = lines.filter_map(|(line, number)| Some((number, hint(line)?)));
    if let Some((number, hint)) = hints.last() {
        error.message += &format!("; line {number} {hint}");
    }
    error
}

fn hint(line: &str) -> Option<&'static str> {
    if line.contains('\u{a0}') {
        Some("has a no-break space (U+00A0), which YAML does not treat as whitespace")
    } else if line.trim_start_matches(' ').starts_with('\t') {
        Some("is indented with a tab; use spaces")
    } else if line.starts_with("```") {
        Some("is a code fence of Markdown; remove it")
    } else {
        None
    }
}

fn error(at: Position, message: impl Into<String>) -> YamlError {
    YamlError { line: at.line, column: at.column, message: message.into() }
}

/// A list or map that is being read.
struct Frame {
    path: String,
    anchor: Option<String>,
    parts: Parts,
}

enum Parts {
    List(Vec<Value>),
    Map {
        map: Map<String, Value>,
        /// The key whose value comes next.
        key: Option<Key>,
        /// Merged maps, which fill in the keys that the map itself lacks.
        merged: Vec<Map<String, Value>>,
    },
}

enum Key {
    Field(String),
    Merge,
}

/// Turns a document's events into a value. Holds one frame per open list or map; the finished
/// value is in `document` when the last frame is closed.
struct Builder {
    document: Document,
    frames: Vec<Frame>,
    places: Positions,
    anchors: HashMap<String, Value>,
    anchored: usize,
    aliased: usize,
}

impl Builder {
    fn new(at: Position, places: Positions) -> Self {
        Builder {
            document: Document { line: at.line, ..Document::default() },
            places,
            frames: Vec::new(),
            anchors: HashMap::new(),
            anchored: 0,
            aliased: 0,
        }
    }

    fn awaits_key(&self) -> bool {
        matches!(self.frames.last(), Some(Frame { parts: Parts::Map { key: None, .. }, .. }))
    }

    fn remember(
        &mut self,
        anchor: Option<String>,
        value: &Value,
        at: Position,
    ) -> Result<(), YamlError> {
        let Some(anchor) = anchor else { return Ok(()) };
        self.anchored += weight(value);
        if self.anchored > MAX_ANCHORED {
            return Err(error(at, "document contains excessive anchors"));
        }
        self.anchors.insert(anchor, value.clone());
        Ok(())
    }

    fn alias(&mut self, anchor: &str, at: Position) -> Result<Value, YamlError> {
        if self.frames.iter().any(|frame| frame.anchor.as_deref() == Some(anchor)) {
            return Err(error(at, format!("anchor '{anchor}' value contains itself")));
        }
        let Some(value) = self.anchors.get(anchor) else {
            return Err(error(at, format!("unknown anchor '{anchor}' referenced")));
        };
        self.aliased += weight(value);
        if self.aliased > MAX_ALIASED {
            return Err(error(at, "document contains excessive aliasing"));
        }
        if self.frames.len() + depth(value) > MAX_DEPTH {
            return Err(error(at, "exceeded max depth"));
        }
        Ok(value.clone())
    }

    /// The path of the value that comes next.
    fn next_path(&self) -> String {
        match self.frames.last() {
            _ if self.places == Positions::Skipped => String::new(),
            None => String::new(),
            Some(frame) => match &frame.parts {
                Parts::List(items) => format!("{}[{}]", frame.path, items.len()),
                Parts::Map { key: Some(Key::Field(key)), .. } => join(&frame.path, key),
                Parts::Map { .. } => frame.path.clone(),
            },
        }
    }

    fn open(
        &mut self,
        anchor: Option<String>,
        parts: Parts,
        at: Position,
    ) -> Result<(), YamlError> {
        if self.frames.len() >= MAX_DEPTH {
            return Err(error(at, "exceeded max depth"));
        }
        if self.awaits_key() {
            return Err(error(at, "a list or map can't be a key"));
        }
        let path = self.next_path();
        if matches!(self.frames.last(), Some(Frame { parts: Parts::List(_), .. })) {
            self.note(path.clone(), at);
        }
        self.frames.push(Frame { path, anchor, parts });
        Ok(())
    }

    fn close(&mut self, at: Position) -> Result<(), YamlError> {
        let Some(frame) = self.frames.pop() else { return Ok(()) };
        let value = match frame.parts {
            Parts::List(items) => Value::Array(items),
            Parts::Map { mut map, merged, .. } => {
                for (key, value) in merged.into_iter().flatten() {
                    map.entry(key).or_insert(value);
                }
                Value::Object(map)
            }
        };
        self.remember(frame.anchor, &value, at)?;
        self.put(value, at)
    }

    fn note(&mut self, path: String, at: Position) {
        if self.places == Positions::Recorded {
            self.document.positions.entry(path).or_insert(at);
        }
    }

    fn set_key(&mut self, new: Key, at: Position) {
        let Some(Frame { path, parts: Parts::Map { map, key, .. }, .. }) = self.frames.last_mut()
        else {
            return;
        };
        if let Key::Field(name) = &new {
            if map.contains_key(name) {
                let again = format!("key {name:?} already set in map");
                self.document.duplicate_keys.push(error(at, again));
            }
            if self.places == Positions::Recorded {
                let path = join(path, name);
                self.document.positions.insert(path, at);
            }
        }
        *key = Some(new);
    }

    fn put(&mut self, value: Value, at: Position) -> Result<(), YamlError> {
        if self.awaits_key() {
            let key = key_text(&value).ok_or_else(|| error(at, "unsupported map key"))?;
            self.set_key(Key::Field(key), at);
            return Ok(());
        }
        let item_path = match self.frames.last() {
            Some(Frame { path, parts: Parts::List(items), .. }) => {
                Some(format!("{path}[{}]", items.len()))
            }
            _ => None,
        };
        if let Some(path) = item_path {
            self.note(path, at);
        }
        match self.frames.last_mut().map(|f| &mut f.parts) {
            None => self.document.value = value,
            Some(Parts::List(items)) => items.push(value),
            Some(Parts::Map { map, key, merged }) => match key.take() {
                Some(Key::Field(name)) => {
                    map.insert(name, value);
                }
                Some(Key::Merge) => merged.extend(merge_sources(value, at)?),
                None => {}
            },
        }
        Ok(())
    }
}

impl Sink for Builder {
    fn event(&mut self, event: Event, at: Position) -> Result<(), YamlError> {
        match event {
            Event::Scalar { text, plain, tag, anchor } => {
                let merges = plain || tag.as_deref() == Some("tag:yaml.org,2002:merge");
                if merges && text == "<<" && self.awaits_key() {
                    self.set_key(Key::Merge, at);
                    return Ok(());
                }
                let value =
                    resolve(&text, plain, tag.as_deref()).map_err(|message| error(at, message))?;
                self.remember(anchor, &value, at)?;
                self.put(value, at)
            }
            Event::List(list) => self.open(list.anchor, Parts::List(Vec::new()), at),
            Event::Map(map) => {
                let parts = Parts::Map { map: Map::new(), key: None, merged: Vec::new() };
                self.open(map.anchor, parts, at)
            }
            Event::End => self.close(at),
            Event::Alias(anchor) => {
                let value = self.alias(&anchor, at)?;
                self.put(value, at)
            }
        }
    }
}

fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

/// The maps that `<<` merges: one map, or a list of maps in which the first wins.
fn merge_sources(value: Value, at: Position) -> Result<Vec<Map<String, Value>>, YamlError> {
    let wrong = || error(at, "map merge requires map or sequence of maps as the value");
    match value {
        Value::Object(map) => Ok(vec![map]),
        Value::Array(items) => items
            .into_iter()
            .map(|item| match item {
                Value::Object(map) => Ok(map),
                _ => Err(wrong()),
            })
            .collect(),
        _ => Err(wrong()),
    }
}

/// Converts a key to a string, as JSON requires. Numbers and booleans are formatted.
fn key_text(value: &Value) -> Option<String> {
    match value {
        Value::String(s) => Some(s.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

/// The cost of copying a value: 1 for the value and for each nested value, plus 1 for every 64 bytes of text.
fn weight(value: &Value) -> usize {
    let text = |s: &str| s.len() / 64;
    1 + match value {
        Value::Array(items) => items.iter().map(weight).sum(),
        Value::Object(map) => map.iter().map(|(key, v)| text(key) + weight(v)).sum(),
        Value::String(s) => text(s),
        _ => 0,
    }
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(map) => 1 + map.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// Resolves a scalar by its tag. `plain` means unquoted and untagged.
fn resolve(text: &str, plain: bool, tag: Option<&str>) -> Result<Value, String> {
    match tag {
        None if plain => resolve_plain(text),
        None => Ok(Value::String(text.into())),
        Some(tag) => resolve_tagged(text, tag.strip_prefix(CORE_TAG).unwrap_or_default()),
    }
}

fn resolve_tagged(text: &str, tag: &str) -> Result<Value, String> {
    let wrong = || format!("cannot decode `{text}` as a !!{tag}");
    match tag {
        "str" => Ok(Value::String(text.into())),
        "binary" => {
            use base64::Engine;
            let packed: String = text.split_whitespace().collect();
            let bytes =
                base64::engine::general_purpose::STANDARD.decode(packed).map_err(|_| wrong())?;
            String::from_utf8(bytes).map(Value::String).map_err(|_| wrong())
        }
        "int" => resolve_plain(text)?.as_i64().map(Value::from).ok_or_else(wrong),
        "float" => Some(resolve_plain(text)?).filter(Value::is_number).ok_or_else(wrong),
        "bool" => Some(resolve_plain(text)?).filter(Value::is_boolean).ok_or_else(wrong),
        "null" => Ok(Value::Null),
        _ => Ok(Value::String(text.into())),
    }
}

/// Resolves a plain scalar by the rules of YAML 1.1, as Go's parser implements them.
fn resolve_plain(text: &str) -> Result<Value, String> {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Ok(Value::Null),
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            return Ok(Value::Bool(true));
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            return Ok(Value::Bool(false));
        }
        ".nan" | ".NaN" | ".NAN" => return Err("json: unsupported value: NaN".into()),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => {
            return Err("json: unsupported value: +Inf".into());
        }
        "-.inf" | "-.Inf" | "-.INF" => return Err("json: unsupported value: -Inf".into()),
        _ => {}
    }
    let number = match text.as_bytes()[0] {
        b'+' | b'-' | b'0'..=b'9' => number(&text.replace('_', "")),
        b'.' => float(text),
        _ => None,
    };
    Ok(number.unwrap_or_else(|| Value::String(text.into())))
}

/// Parses an integer in Go's notation (`0x`, `0o`, `0b`, a leading 0 for octal), or else a float.
fn number(plain: &str) -> Option<Value> {
    integer(plain).or_else(|| float(plain))
}

fn integer(plain: &str) -> Option<Value> {
    let (negative, digits) = match plain.as_bytes().first()? {
        b'-' => (true, &plain[1..]),
        b'+' => (false, &plain[1..]),
        _ => (false, plain),
    };
    let prefixed = |n: usize| {
        digits.get(n..).filter(|rest| rest.starts_with(|c: char| c.is_ascii_alphanumeric()))
    };
    let (radix, rest) = match digits.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, prefixed(2)?),
        [b'0', b'o' | b'O', ..] => (8, prefixed(2)?),
        [b'0', b'b' | b'B', ..] => (2, prefixed(2)?),
        [b'0', _, ..] => (8, prefixed(1)?),
        _ => (10, prefixed(0)?),
    };
    let magnitude = u64::from_str_radix(rest, radix).ok()?;
    if negative {
        0i64.checked_sub_unsigned(magnitude).map(Value::from)
    } else {
        Some(Value::from(magnitude))
    }
}

/// Parses a float. Whole numbers below 10^21 are written without a decimal point, as in Go.
fn float(plain: &str) -> Option<Value> {
    let unsigned = plain.strip_prefix(['+', '-']).unwrap_or(plain);
    let (mantissa, exponent) = match unsigned.split_once(['e', 'E']) {
        Some((m, e)) => (m, Some(e.strip_prefix(['+', '-']).unwrap_or(e))),
        None => (unsigned, None),
    };
    let digits = |s: &str| s.bytes().all(|b| b.is_ascii_digit());
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let exponent_good = exponent.is_none_or(|e| !e.is_empty() && digits(e));
    if !digits(whole)
        || !digits(fraction)
        || (whole.is_empty() && fraction.is_empty())
        || !exponent_good
    {
        return None;
    }
    from_float(plain.parse().ok()?)
}

/// Converts a float, to an integer if it is whole. Returns `None` if JSON cannot represent it.
fn from_float(value: f64) -> Option<Value> {
    if value.fract() == 0.0 && value.abs() < 9_007_199_254_740_992.0 {
        // Below 2^53 the conversion is exact.
        return Some(Value::from(value as i64));
    }
    Number::from_f64(value).map(Value::Number)
}
