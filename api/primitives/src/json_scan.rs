//! Finds the parts of a JSON text without decoding them.
//!
//! Most readers of an object need only some of its fields. serde_json validates what it skips, byte by byte, and a
//! `RawValue` twice. [`Scanner::raw`] only matches brackets, 64 bytes at a time, so it is for text that an API server has
//! written. It never panics on other text, but may accept it.

use serde::de::{DeserializeOwned, Error as _};
use serde_json::{Error, Result};
use std::borrow::Cow;
use wide::u8x16;

/// The bytes that one vector instruction compares.
const VECTOR_BYTES: usize = 16;
/// The bytes that one `u64` has a bit for.
const BLOCK_BYTES: usize = 64;

/// A position in a JSON text. Each method that reads a value moves the position past it.
#[derive(Clone, Debug)]
pub struct Scanner<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Scanner<'a> {
    pub fn new(text: &'a str) -> Self {
        Scanner { text, at: 0 }
    }

    /// Validates UTF-8 once, so that no string needs to be validated.
    pub fn from_bytes(text: &'a [u8]) -> Result<Self> {
        str::from_utf8(text).map(Scanner::new).map_err(Error::custom)
    }

    /// The first byte of the next value.
    #[inline]
    pub fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.text.as_bytes().get(self.at)? {
                b' ' | b'\t' | b'\r' | b'\n' => self.at += 1,
                byte => return Some(byte),
            }
        }
    }

    /// Skips the next value if its text is `value`, which must not be a number.
    #[inline]
    pub fn skip_if(&mut self, value: &str) -> bool {
        let found =
            self.peek() == value.bytes().next() && self.rest().starts_with(value.as_bytes());
        self.at += if found { value.len() } else { 0 };
        found
    }

    /// Reads the text of a value.
    pub fn raw(&mut self) -> Result<&'a str> {
        let first = self.peek();
        let start = self.at;
        let ends_scalar = |byte: &u8| matches!(byte, b',' | b']' | b'}' | ..=b' ');
        let length = match first {
            Some(b'{' | b'[') => reach_depth(self.rest(), 0),
            Some(b'"') => string_length(self.rest()).map(|(length, _)| length),
            _ => Some(self.rest().iter().take_while(|byte| !ends_scalar(byte)).count()),
        };
        self.at += length.filter(|length| *length > 0).ok_or_else(|| self.expected("a value"))?;
        Ok(&self.text[start..self.at])
    }

    /// Decodes a value.
    pub fn decode<T: DeserializeOwned>(&mut self) -> Result<T> {
        let mut values = serde_json::Deserializer::from_str(&self.text[self.at..]).into_iter();
        let value = values.next().unwrap_or_else(|| Err(self.expected("a value")))?;
        self.at += values.byte_offset();
        Ok(value)
    }

    /// Reads a string, which is borrowed unless it has escape sequences.
    #[inline]
    pub fn string(&mut self) -> Result<Cow<'a, str>> {
        let found = (self.peek() == Some(b'"')).then(|| string_length(self.rest())).flatten();
        match found.ok_or_else(|| self.expected("a string"))? {
            (_, true) => self.decode().map(Cow::Owned),
            (length, false) => {
                self.at += length;
                Ok(Cow::Borrowed(&self.text[self.at + 1 - length..self.at - 1]))
            }
        }
    }

    /// Reads an object. `each` receives the name of each field, and must read its value.
    #[inline]
    pub fn fields(
        &mut self,
        mut each: impl FnMut(&mut Self, Cow<'a, str>) -> Result<()>,
    ) -> Result<()> {
        self.sequence(*b"{}", |json| {
            let name = json.string()?;
            json.expect(b':')?;
            each(json, name)
        })
    }

    /// Reads an array. `each` must read one item.
    #[inline]
    pub fn items(&mut self, each: impl FnMut(&mut Self) -> Result<()>) -> Result<()> {
        self.sequence(*b"[]", each)
    }

    /// Moves into an object, to the value of one field. Returns `None` if there is no such field or no object.
    pub fn enter(mut self, name: &str) -> Option<Self> {
        self.expect(b'{').ok()?;
        loop {
            let is_wanted = self.string().ok()? == name;
            self.expect(b':').ok()?;
            if is_wanted {
                return Some(self);
            }
            self.raw().and_then(|_| self.expect(b',')).ok()?;
        }
    }

    /// The text that was read since the scanner was at `earlier`.
    pub fn text_since(&self, earlier: &Self) -> &'a str {
        &self.text[earlier.at..self.at]
    }

    /// Checks that only whitespace remains.
    pub fn end(&mut self) -> Result<()> {
        self.peek().map_or(Ok(()), |_| Err(self.expected("the end")))
    }

    #[inline]
    fn sequence(
        &mut self,
        [open, close]: [u8; 2],
        mut each: impl FnMut(&mut Self) -> Result<()>,
    ) -> Result<()> {
        self.expect(open)?;
        if self.peek() != Some(close) {
            loop {
                each(self)?;
                if self.peek() != Some(b',') {
                    break;
                }
                self.at += 1;
            }
        }
        self.expect(close)
    }

    #[inline]
    fn expect(&mut self, byte: u8) -> Result<()> {
        if self.peek() != Some(byte) {
            return Err(self.expected(char::from(byte)));
        }
        self.at += 1;
        Ok(())
    }

    #[inline]
    fn rest(&self) -> &'a [u8] {
        &self.text.as_bytes()[self.at..]
    }

    #[cold]
    fn expected(&self, what: impl std::fmt::Display) -> Error {
        Error::custom(format_args!("invalid JSON: expected {what} at byte {}", self.at))
    }
}

/// Whether objects and arrays are nested in more than `max_depth` levels.
pub fn is_deeper_than(json: &[u8], max_depth: u32) -> bool {
    reach_depth(json, i64::from(max_depth) + 1).is_some()
}

/// The length of the string at the start of `json` with its quotes, and whether it has escape sequences.
fn string_length(json: &[u8]) -> Option<(usize, bool)> {
    let mut at = 1;
    let mut has_escapes = false;
    while at < json.len() {
        let bytes = u8x16::from(padded::<VECTOR_BYTES>(&json[at..]));
        let found = equal(bytes, b'"') | equal(bytes, b'\\');
        if found == 0 {
            at += VECTOR_BYTES;
            continue;
        }
        at += found.trailing_zeros() as usize;
        if json[at] == b'"' {
            return Some((at + 1, has_escapes));
        }
        at += 2;
        has_escapes = true;
    }
    None
}

/// The offset after the first bracket that brings the nesting depth to `wanted`.
fn reach_depth(json: &[u8], wanted: i64) -> Option<usize> {
    let mut depth = 0;
    let mut strings = Strings::default();
    for start in (0..json.len()).step_by(BLOCK_BYTES) {
        let [mut quotes, mut backslashes, mut opening, mut closing] = [0; 4];
        let block = padded::<BLOCK_BYTES>(&json[start..]);
        for bytes in block.as_chunks::<VECTOR_BYTES>().0.iter().rev() {
            let bytes = u8x16::from(*bytes);
            // A square bracket differs from a brace in this bit.
            let braces = bytes | u8x16::splat(0x20);
            quotes = quotes << VECTOR_BYTES | equal(bytes, b'"');
            backslashes = backslashes << VECTOR_BYTES | equal(bytes, b'\\');
            opening = opening << VECTOR_BYTES | equal(braces, b'{');
            closing = closing << VECTOR_BYTES | equal(braces, b'}');
        }
        let outside = !strings.mask(quotes, backslashes);
        let opening = opening & outside;
        let closing = closing & outside;
        let up = i64::from(opening.count_ones());
        let down = i64::from(closing.count_ones());
        if wanted < depth - down || wanted > depth + up {
            depth += up - down;
            continue;
        }
        let mut brackets = opening | closing;
        while brackets != 0 {
            let bit = brackets.trailing_zeros();
            depth += if opening >> bit & 1 == 1 { 1 } else { -1 };
            if depth == wanted {
                return Some(start + bit as usize + 1);
            }
            brackets &= brackets - 1;
        }
    }
    None
}

/// What one block carries over to the next to find the bytes within strings.
#[derive(Default)]
struct Strings {
    /// All ones if the block ended within a string.
    inside: u64,
    /// 1 if the block ended with the backslash of an escape sequence.
    escaped: u64,
}

impl Strings {
    /// Returns a bit for each byte of the next block that is within a string.
    fn mask(&mut self, quotes: u64, backslashes: u64) -> u64 {
        let mut escaped = std::mem::take(&mut self.escaped);
        let mut backslashes = backslashes & !escaped;
        while backslashes != 0 {
            let first = backslashes.isolate_lowest_one();
            escaped |= first << 1;
            self.escaped = first >> 63;
            backslashes &= !(first | first << 1);
        }
        // Each bit becomes the parity of the quotes up to its byte.
        let mut inside = quotes & !escaped;
        for shift in [1, 2, 4, 8, 16, 32] {
            inside ^= inside << shift;
        }
        inside ^= self.inside;
        self.inside = (inside >> 63).wrapping_neg();
        inside
    }
}

/// The first `N` bytes, followed by zeros if there are fewer.
#[inline(always)]
fn padded<const N: usize>(bytes: &[u8]) -> [u8; N] {
    bytes.first_chunk().copied().unwrap_or_else(|| {
        let mut padded = [0; N];
        padded[..bytes.len()].copy_from_slice(bytes);
        padded
    })
}

/// Returns a bit for each byte that equals `byte`.
#[inline(always)]
fn equal(bytes: u8x16, byte: u8) -> u64 {
    u64::from(bytes.simd_eq(u8x16::splat(byte)).to_bitmask())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::{Map, Value, json};

    /// Strings that are dense in the bytes that delimit strings and values.
    const TEXT: &str = r#"[\\\\\\"{}\[\],: aä\n]{0,80}"#;

    fn value() -> impl Strategy<Value = Value> {
        let scalar = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i32>().prop_map(Value::from),
            TEXT.prop_map(Value::from),
        ];
        scalar.prop_recursive(5, 40, 5, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..5).prop_map(Value::from),
                prop::collection::vec((TEXT, inner), 0..5).prop_map(Value::from_iter),
            ]
        })
    }

    /// Builds a value with the scanner, and checks that `raw` and `decode` agree at each level.
    fn build(json: &mut Scanner<'_>) -> Result<Value> {
        let mut skipping = json.clone();
        let mut decoding = json.clone();
        let mut fields = Map::new();
        let mut items = Vec::new();
        let value = match json.peek() {
            Some(b'{') => {
                json.fields(|json, name| build(json).map(|v| _ = fields.insert(name.into(), v)))?;
                Value::Object(fields)
            }
            Some(b'[') => {
                json.items(|json| build(json).map(|item| items.push(item)))?;
                Value::Array(items)
            }
            Some(b'"') => json.string()?.into(),
            _ => serde_json::from_str(json.raw()?)?,
        };
        assert_eq!(serde_json::from_str::<Value>(skipping.raw()?)?, value);
        assert_eq!(decoding.decode::<Value>()?, value);
        assert_eq!([skipping.at, decoding.at], [json.at; 2]);
        Ok(value)
    }

    fn depth(value: &Value) -> u32 {
        match value {
            Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
            Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
            _ => 0,
        }
    }

    proptest! {
        #[test]
        fn scanner_finds_the_same_values_as_serde_json(value in value()) {
            for text in [value.to_string(), format!(" {value:#}\r\n")] {
                let mut json = Scanner::new(&text);
                prop_assert_eq!(&build(&mut json).unwrap(), &value);
                prop_assert!(json.end().is_ok());
                let is_deeper = |max_depth| is_deeper_than(text.as_bytes(), max_depth);
                prop_assert_eq!((0..).find(|max_depth| !is_deeper(*max_depth)), Some(depth(&value)));
            }
        }

        #[test]
        fn truncated_text_is_an_error(value in value(), cut in any::<prop::sample::Index>()) {
            let text = json!([value]).to_string();
            let text = &text[..text.floor_char_boundary(cut.index(text.len()))];
            prop_assert!(Scanner::new(text).raw().is_err());
            prop_assert!(build(&mut Scanner::new(text)).is_err());
        }

        #[test]
        fn invalid_text_causes_no_panic(text in TEXT) {
            let json = Scanner::new(&text);
            let _ = (json.clone().raw(), json.clone().string(), json.clone().enter("a"));
            let _ = json.clone().items(|json| json.raw().map(drop));
            let _ = json.clone().fields(|json, _| json.raw().map(drop));
        }
    }

    #[test]
    fn enter_finds_only_fields_of_the_outermost_object() {
        let json = Scanner::new(r#"{"a": {"b": 1}, "c": "\"b\":", "\u0062": [2], "d": {}}"#);
        assert_eq!(json.clone().enter("b").unwrap().raw().unwrap(), "[2]");
        assert!(json.clone().enter("e").is_none());
        assert!(
            ["c", "d"].iter().all(|name| json.clone().enter(name).unwrap().enter("b").is_none())
        );
    }
}
