//! Decodes request bodies against a type in one pass: finds and prunes unknown fields, checks types and canonicalizes
//! scalars. Errors match those of Go's decoder.
//!
//! The same pass runs over JSON bytes ([`decode`]), YAML ([`decode_yaml`]) and an existing value, such as the result of
//! a patch ([`check`]).

use super::{Field, FieldType, Scalar, Schema, TypeDef, TypeId, is_kept, scalar};
use crate::error::ApiError;
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};
use std::fmt;

/// How unknown and duplicate fields are handled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldValidation {
    /// Unknown fields are dropped silently.
    Ignore,
    /// Unknown fields are dropped with a warning. This is the server's default.
    #[default]
    Warn,
    /// The request is rejected.
    Strict,
}

impl FieldValidation {
    /// Parses the query parameter. Empty selects the default; an unknown value yields None.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "" | "Warn" => Some(FieldValidation::Warn),
            "Ignore" => Some(FieldValidation::Ignore),
            "Strict" => Some(FieldValidation::Strict),
            _ => None,
        }
    }
}

/// A decoded object.
#[derive(Debug, PartialEq)]
pub struct Decoded {
    /// The object without its unknown fields.
    pub value: Value,
    /// The messages for `Warning` headers; empty unless the validation is `Warn`.
    pub warnings: Vec<String>,
}

/// Deeper nesting is rejected. For text, the parser's own limit of 128 applies first.
const MAX_DEPTH: usize = 200;
/// The limit of objects in one body. An empty object takes 3 bytes to send but hundreds in memory, so the body size
/// limit is not enough.
const MAX_OBJECTS: usize = 300_000;
/// The maximum number of strict decoding errors that are reported, as in Go.
const MAX_STRICT_ERRORS: usize = 100;

/// Decodes a JSON body.
///
/// # Errors
/// 400 with upstream's message for invalid JSON, wrong types and, if strict, unknown fields.
pub fn decode(
    schema: &Schema,
    id: TypeId,
    body: &[u8],
    mode: FieldValidation,
) -> Result<Decoded, ApiError> {
    let mut source = serde_json::Deserializer::from_slice(body);
    run(schema, id, mode, Vec::new(), |node| {
        let value = node.deserialize(&mut source)?;
        source.end()?;
        Ok(value)
    })
    .map_err(|failure| match failure {
        DecodeError::Syntax(error) => unrecognized(schema.get(id), body, &error),
        DecodeError::Content(text) => unhandled(schema.get(id), &peek(body), &text),
    })
}

/// Like [`decode`], for an already parsed value.
///
/// # Errors
/// As [`decode`], except for syntax errors.
pub fn check(
    schema: &Schema,
    id: TypeId,
    value: Value,
    mode: FieldValidation,
) -> Result<Decoded, ApiError> {
    check_from(schema, id, value, mode, Vec::new())
}

/// Like [`check`], with the strict errors of an earlier pass over the text.
fn check_from(
    schema: &Schema,
    id: TypeId,
    value: Value,
    mode: FieldValidation,
    found: Vec<String>,
) -> Result<Decoded, ApiError> {
    let head = Head::of(&value);
    run(schema, id, mode, found, |node| node.deserialize(value)).map_err(|failure| match failure {
        DecodeError::Syntax(error) => ApiError::bad_request(error.to_string()),
        DecodeError::Content(text) => unhandled(schema.get(id), &head, &text),
    })
}

/// Why a value does not match its type.
#[derive(Debug, PartialEq)]
pub enum CheckError {
    /// One message per unknown or duplicate field; only with `Strict` validation.
    Strict(Vec<String>),
    /// A value of the wrong type or format, with the message of Go's decoder.
    Content(String),
}

/// Like [`check`], for callers that build their own API error. `found` holds the strict errors of an earlier pass.
///
/// # Errors
/// If the value does not match the type.
pub fn check_value(
    schema: &Schema,
    id: TypeId,
    value: Value,
    mode: FieldValidation,
    found: Vec<String>,
) -> Result<Decoded, CheckError> {
    match run(schema, id, FieldValidation::Warn, found, |node| node.deserialize(value)) {
        Err(DecodeError::Syntax(error)) => Err(CheckError::Content(error.to_string())),
        Err(DecodeError::Content(text)) => Err(CheckError::Content(text)),
        Ok(decoded) if decoded.warnings.is_empty() => Ok(decoded),
        Ok(decoded) => match mode {
            FieldValidation::Warn => Ok(decoded),
            FieldValidation::Ignore => Ok(Decoded { warnings: Vec::new(), ..decoded }),
            FieldValidation::Strict => Err(CheckError::Strict(decoded.warnings)),
        },
    }
}

/// Parses JSON of any shape, with the usual body limits. Also returns a message for each duplicate field (the last
/// value wins).
///
/// # Errors
/// The message of Go's decoder.
pub fn read_any(schema: &Schema, body: &[u8]) -> Result<(Value, Vec<String>), String> {
    let mut source = serde_json::Deserializer::from_slice(body);
    let mut cx = Context::new(schema, FieldValidation::Warn, Vec::new());
    let node = Node { cx: &mut cx, ty: &FieldType::Any, field: None, lenient: false };
    let read = node.deserialize(&mut source).and_then(|value| source.end().map(|()| value));
    if let Some(text) = cx.error {
        return Err(text);
    }
    let value = read.map_err(|error| syntax_error(body, &error))?;
    Ok((value.unwrap_or(Value::Null), cx.strict))
}

/// Decodes a YAML body of one document.
///
/// # Errors
/// 400 for invalid YAML and excessive aliasing, otherwise as [`decode`].
pub fn decode_yaml(
    schema: &Schema,
    id: TypeId,
    body: &[u8],
    mode: FieldValidation,
) -> Result<Decoded, ApiError> {
    if serde_json::from_slice::<serde::de::IgnoredAny>(body).is_ok() {
        return decode(schema, id, body, mode);
    }
    let wrong =
        |why: String| ApiError::bad_request(format!("error converting YAML to JSON: yaml: {why}"));
    let text = crate::text::decode(body).map_err(|e| wrong(e.to_string()))?;
    let (value, twice) = crate::yaml::parse_last(&text)
        .map_err(|e| wrong(format!("line {}: {}", e.line, e.message)))?;
    let twice = crate::yaml::unmarshal_errors(&twice).into_iter().collect();
    check_from(schema, id, value, mode, twice)
}

/// Defaults the `kind` and `apiVersion` of a decoded object, and rejects unexpected ones.
///
/// # Errors
/// 400 with upstream's message.
pub fn expect_kind(value: &mut Value, expected: &crate::GroupVersionKind) -> Result<(), ApiError> {
    let head = Head::of(value);
    let api_version = expected.api_version();
    if head.matches(&expected.kind, &api_version) {
        value["kind"] = expected.kind.clone().into();
        value["apiVersion"] = api_version.into();
        return Ok(());
    }
    let (_, version) = crate::meta::split_api_version(&head.api_version);
    let why = if head.kind == expected.kind {
        format!("no kind {:?} is registered for version {:?}", head.kind, head.api_version)
    } else {
        format!(
            "converting ({version}.{}) to ({}.{}): unknown conversion",
            head.kind,
            // Upstream's internal packages are named after the group's first label.
            expected.group.split('.').next().filter(|g| !g.is_empty()).unwrap_or("core"),
            expected.kind
        )
    };
    Err(ApiError::bad_request(format!(
        "{} in version {version:?} cannot be handled as a {}: {why}",
        head.kind, expected.kind
    )))
}

enum DecodeError {
    Syntax(serde_json::Error),
    Content(String),
}

fn run(
    schema: &Schema,
    id: TypeId,
    mode: FieldValidation,
    found: Vec<String>,
    go: impl FnOnce(Node<'_, '_>) -> Result<Option<Value>, serde_json::Error>,
) -> Result<Decoded, DecodeError> {
    let ty = FieldType::Struct(id);
    let found = if mode == FieldValidation::Ignore { Vec::new() } else { found };
    let mut cx = Context::new(schema, mode, found);
    let outcome = go(Node { cx: &mut cx, ty: &ty, field: None, lenient: false });
    if let Some(text) = cx.error {
        return Err(DecodeError::Content(text));
    }
    let value = outcome.map_err(DecodeError::Syntax)?.unwrap_or_else(|| Value::Object(Map::new()));
    match mode {
        FieldValidation::Strict if !cx.strict.is_empty() => {
            Err(DecodeError::Content(format!("strict decoding error: {}", cx.strict.join(", "))))
        }
        _ => Ok(Decoded { value, warnings: cx.strict }),
    }
}

/// The `kind` and `apiVersion` of a body.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Head {
    kind: String,
    #[serde(rename = "apiVersion")]
    api_version: String,
}

impl Head {
    fn of(value: &Value) -> Head {
        let text = |key| crate::meta::str_at(value, &[key]).to_string();
        Head { kind: text("kind"), api_version: text("apiVersion") }
    }

    fn matches(&self, kind: &str, api_version: &str) -> bool {
        (self.kind.is_empty() || self.kind == kind)
            && (self.api_version.is_empty() || self.api_version == api_version)
    }
}

fn peek(body: &[u8]) -> Head {
    serde_json::from_slice(body).unwrap_or_default()
}

fn unhandled(def: &TypeDef, head: &Head, why: &str) -> ApiError {
    let expected = def.short_name();
    let own = def.name.rsplit('.').nth(1).unwrap_or_default();
    let (_, sent) = crate::meta::split_api_version(&head.api_version);
    let kind = if head.kind.is_empty() { expected } else { &head.kind };
    let version = if sent.is_empty() { own } else { sent };
    ApiError::bad_request(format!(
        "{kind} in version {version:?} cannot be handled as a {expected}: {why}"
    ))
}

fn unrecognized(def: &TypeDef, body: &[u8], error: &serde_json::Error) -> ApiError {
    ApiError::bad_request(format!(
        "the object provided is unrecognized (must be of type {}): couldn't get version/kind; json parse error: {} ({})",
        def.short_name(),
        syntax_error(body, error),
        summary(body),
    ))
}

/// The beginning of a body, as upstream quotes it.
fn summary(body: &[u8]) -> String {
    const MAX_SHOWN: usize = 30;
    match std::str::from_utf8(body) {
        _ if body.is_empty() => "<empty>".into(),
        Ok(text) if body.len() > MAX_SHOWN => {
            format!("{} ...", text.chars().take(MAX_SHOWN).collect::<String>())
        }
        Ok(text) => text.into(),
        Err(_) => format!("0x{}", crate::hex(&body[..body.len().min(MAX_SHOWN / 2)])),
    }
}

/// A syntax error in the wording of Go's `encoding/json`.
pub fn syntax_error(body: &[u8], error: &serde_json::Error) -> String {
    if error.is_eof() {
        return "unexpected end of JSON input".into();
    }
    let text = error.to_string();
    if text.starts_with("recursion limit") {
        return "exceeded max depth".into();
    }
    let context = [
        ("expected value", "looking for beginning of value"),
        ("expected ident", "in literal"),
        ("expected `:`", "after object key"),
        ("expected `,` or `}`", "after object key:value pair"),
        ("expected `,` or `]`", "after array element"),
        ("key must be a string", "looking for beginning of object key string"),
        ("trailing comma", "looking for beginning of value"),
        ("trailing characters", "after top-level value"),
        ("control character", "in string literal"),
        ("invalid escape", "in string escape code"),
        ("invalid number", "in numeric literal"),
    ]
    .iter()
    .find(|(ours, _)| text.starts_with(ours));
    match (context, offender(body, error)) {
        (Some((_, context)), Some(c)) => format!("invalid character {c:?} {context}"),
        _ => text,
    }
}

fn offender(body: &[u8], error: &serde_json::Error) -> Option<char> {
    let line = body.split(|&b| b == b'\n').nth(error.line().checked_sub(1)?)?;
    line.get(error.column().saturating_sub(1)).map(|&b| char::from(b))
}

/// The current path of the pass, and its errors.
struct Context<'s> {
    schema: &'s Schema,
    mode: FieldValidation,
    path: Vec<Segment<'s>>,
    strict: Vec<String>,
    /// Unknown and duplicate fields are dropped silently.
    quiet: bool,
    error: Option<String>,
    objects: usize,
}

enum Segment<'s> {
    Field(&'s str, TypeId),
    Key(String),
    Index(usize),
}

impl<'s> Context<'s> {
    fn new(schema: &'s Schema, mode: FieldValidation, strict: Vec<String>) -> Self {
        Context { schema, mode, path: Vec::new(), strict, quiet: false, error: None, objects: 0 }
    }

    /// Aborts the pass with a message for the client.
    fn fail<E: Error>(&mut self, text: String) -> E {
        self.error.get_or_insert(text);
        E::custom("content")
    }

    fn strict(&mut self, what: &str, name: &str) {
        if !self.quiet
            && self.mode != FieldValidation::Ignore
            && self.strict.len() < MAX_STRICT_ERRORS
        {
            let path = self.full_path();
            let dot = if path.is_empty() { "" } else { "." };
            let text = format!("{what} field \"{path}{dot}{name}\"");
            if !self.strict.contains(&text) {
                self.strict.push(text);
            }
        }
    }

    /// The current field path, such as `spec.containers[0].ports`.
    fn full_path(&self) -> String {
        let mut out = String::new();
        for segment in &self.path {
            let name = match segment {
                Segment::Index(i) => {
                    out.push_str(&format!("[{i}]"));
                    continue;
                }
                Segment::Field(name, _) => name,
                Segment::Key(name) => name.as_str(),
            };
            if !out.is_empty() {
                out.push('.');
            }
            out.push_str(name);
        }
        out
    }

    /// The location as Go's errors print it: `struct field Container.spec.containers.image`, or `value`.
    fn go_place(&self) -> String {
        let fields: Vec<(&str, TypeId)> = self
            .path
            .iter()
            .filter_map(|s| match s {
                Segment::Field(name, owner) => Some((*name, *owner)),
                _ => None,
            })
            .collect();
        match fields.last() {
            None => "value".into(),
            Some((_, owner)) => {
                let names: Vec<&str> = fields.iter().map(|(name, _)| *name).collect();
                format!("struct field {}.{}", self.schema.get(*owner).short_name(), names.join("."))
            }
        }
    }

    fn enter_object<E: Error>(&mut self) -> Result<(), E> {
        self.objects += 1;
        if self.objects > MAX_OBJECTS {
            Err(self.fail(format!("more than {MAX_OBJECTS} objects in one body")))
        } else {
            Ok(())
        }
    }

    fn push<E: Error>(&mut self, segment: Segment<'s>) -> Result<(), E> {
        self.path.push(segment);
        if self.path.len() > MAX_DEPTH {
            Err(self.fail("exceeded max depth".into()))
        } else {
            Ok(())
        }
    }
}

/// The next value to decode: its type and, inside a struct, its field.
struct Node<'a, 's> {
    cx: &'a mut Context<'s>,
    ty: &'a FieldType,
    field: Option<&'s Field>,
    /// A value of the wrong type is kept as is.
    lenient: bool,
}

impl<'de, 's> DeserializeSeed<'de> for Node<'_, 's> {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<Self::Value, D::Error> {
        source.deserialize_any(self)
    }
}

/// The name that Go gives a type in its errors.
fn go_type(schema: &Schema, ty: &FieldType, own: Option<&str>) -> String {
    match ty {
        FieldType::Scalar(s) => own.unwrap_or(s.go_name()).to_string(),
        FieldType::Struct(id) => schema.get(*id).go_name().to_string(),
        FieldType::List { item, .. } => format!("[]{}", go_type(schema, item, own)),
        FieldType::Map { value, .. } => match **value {
            FieldType::Scalar(Scalar::Quantity) => "v1.ResourceList".into(),
            _ => format!("map[string]{}", go_type(schema, value, own)),
        },
        FieldType::Any => "map[string]interface {}".into(),
        FieldType::Either(both) => go_type(schema, &both.0, own),
    }
}

/// The zero value, which Go decodes `null` in a list or map to.
fn zero(ty: &FieldType) -> Value {
    match ty {
        FieldType::Struct(_) => Value::Object(Map::new()),
        FieldType::Scalar(Scalar::Int32 | Scalar::Int64 | Scalar::Double) => 0.into(),
        FieldType::Scalar(Scalar::Bool) => false.into(),
        FieldType::Scalar(Scalar::String | Scalar::Bytes) => "".into(),
        FieldType::Scalar(Scalar::Quantity | Scalar::IntOrString) => "0".into(),
        _ => Value::Null,
    }
}

/// The value that `null` decodes to inside a list or map.
fn absent(ty: &FieldType, lenient: bool) -> Value {
    if lenient { Value::Null } else { zero(ty) }
}

impl<'s> Node<'_, 's> {
    /// Runs `read` without reporting unknown or duplicate fields.
    fn quietly<T>(self, read: impl FnOnce(Node<'_, 's>) -> T) -> T {
        let Node { cx, ty, field, lenient } = self;
        let before = std::mem::replace(&mut cx.quiet, true);
        let value = read(Node { cx: &mut *cx, ty, field, lenient });
        cx.quiet = before;
        value
    }

    fn mismatch<E: Error>(self, found: &str) -> E {
        let own = self.field.and_then(|f| f.go_name.as_deref());
        let place = self.cx.go_place();
        let ty = go_type(self.cx.schema, self.ty, own);
        self.cx.fail(format!("json: cannot unmarshal {found} into Go {place} of type {ty}"))
    }

    /// The error of Go types with a custom decoder, which lacks the field path.
    fn plain<E: Error>(self, found: &str, ty: &str) -> E {
        self.cx.fail(format!("json: cannot unmarshal {found} into Go value of type {ty}"))
    }

    fn not_fitting<E: Error>(self, found: &str) -> E {
        match self.ty {
            FieldType::Scalar(Scalar::Quantity) => {
                let text = scalar::normalize(Scalar::Quantity, "?").err().unwrap_or_default();
                self.cx.fail(text)
            }
            FieldType::Scalar(
                s @ (Scalar::Time | Scalar::MicroTime | Scalar::Duration | Scalar::IntOrString),
            ) => self.plain(found, s.go_name()),
            _ => self.mismatch(found),
        }
    }

    fn number<E: Error>(self, number: Number) -> Result<Option<Value>, E> {
        let FieldType::Scalar(scalar) = self.ty else {
            return match self.ty {
                FieldType::Any => Ok(Some(Value::Number(number))),
                _ if self.lenient => Ok(Some(Value::Number(number))),
                _ => Err(self.not_fitting("number")),
            };
        };
        let fits = match scalar {
            Scalar::Int32 | Scalar::IntOrString => {
                number.as_i64().is_some_and(|n| i32::try_from(n).is_ok())
            }
            Scalar::Int64 => number.is_i64(),
            Scalar::Double => true,
            Scalar::Quantity => return self.text(number.to_string()),
            _ => return Err(self.not_fitting("number")),
        };
        if fits {
            Ok(Some(Value::Number(number)))
        } else {
            Err(self.not_fitting(&format!("number {number}")))
        }
    }

    fn text<E: Error>(self, text: String) -> Result<Option<Value>, E> {
        match self.ty {
            FieldType::Any => Ok(Some(text.into())),
            FieldType::Scalar(Scalar::String | Scalar::IntOrString) => Ok(Some(text.into())),
            FieldType::Scalar(
                s @ (Scalar::Bytes
                | Scalar::Time
                | Scalar::MicroTime
                | Scalar::Duration
                | Scalar::Quantity),
            ) => scalar::normalize(*s, &text).map(|t| Some(t.into())).map_err(|e| self.cx.fail(e)),
            _ if self.lenient => Ok(Some(text.into())),
            _ => Err(self.not_fitting("string")),
        }
    }

    fn list<'de, A: SeqAccess<'de>>(
        self,
        mut items: A,
        item: &FieldType,
    ) -> Result<Option<Value>, A::Error> {
        let cx = self.cx;
        let mut out = Vec::with_capacity(items.size_hint().unwrap_or(0).min(1024));
        loop {
            cx.push(Segment::Index(out.len()))?;
            let node = Node { cx: &mut *cx, ty: item, field: self.field, lenient: self.lenient };
            let Some(value) = items.next_element_seed(node)? else { break };
            out.push(value.unwrap_or_else(|| absent(item, self.lenient)));
            cx.path.pop();
        }
        cx.path.pop();
        Ok(Some(Value::Array(out)))
    }

    fn map<'de, A: MapAccess<'de>>(
        self,
        mut entries: A,
        ty: &FieldType,
    ) -> Result<Option<Value>, A::Error> {
        let cx = self.cx;
        let mut out = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            if out.contains_key(&key) {
                cx.strict("duplicate", &key);
            }
            cx.push(Segment::Key(key))?;
            let node = Node { cx: &mut *cx, ty, field: self.field, lenient: self.lenient };
            let value = entries.next_value_seed(node)?.unwrap_or_else(|| absent(ty, self.lenient));
            if let Some(Segment::Key(key)) = cx.path.pop() {
                out.insert(key, value);
            }
        }
        Ok(Some(Value::Object(out)))
    }

    fn structure<'de, A: MapAccess<'de>>(
        self,
        mut entries: A,
        id: TypeId,
    ) -> Result<Option<Value>, A::Error> {
        let cx = self.cx;
        let schema = cx.schema;
        let def = schema.get(id);
        let fields = &def.fields;
        let mut out = Map::new();
        let mut seen = Seen::default();
        while let Some(found) = entries.next_key_seed(Key { fields })? {
            let position = match found {
                Ok(position) => position,
                Err(name) if def.preserve => {
                    if out.contains_key(&name) {
                        cx.strict("duplicate", &name);
                    }
                    cx.push(Segment::Key(name))?;
                    let ty = &FieldType::Any;
                    let node = Node { cx: &mut *cx, ty, field: None, lenient: true };
                    let value = entries.next_value_seed(node)?.unwrap_or(Value::Null);
                    if let Some(Segment::Key(name)) = cx.path.pop() {
                        out.insert(name, value);
                    }
                    continue;
                }
                Err(name) => {
                    cx.strict("unknown", &name);
                    entries.next_value::<IgnoredAny>()?;
                    continue;
                }
            };
            let field = fields.at(position);
            if seen.again(position) {
                cx.strict("duplicate", &field.name);
            }
            cx.push(Segment::Field(&field.name, id))?;
            let lenient = def.custom && schema.is_custom(&field.ty);
            let node = Node { cx: &mut *cx, ty: &field.ty, field: Some(field), lenient };
            let value = entries.next_value_seed(node)?;
            cx.path.pop();
            if lenient {
                out.insert(field.name.to_string(), value.unwrap_or(Value::Null));
                continue;
            }
            let value = value.unwrap_or(Value::Null);
            if is_kept(field, &value) {
                out.insert(field.name.to_string(), value)
            } else {
                out.remove(&*field.name)
            };
        }
        Ok(Some(Value::Object(out)))
    }
}

/// The positions of the fields seen so far.
#[derive(Default)]
struct Seen(Vec<u64>);

impl Seen {
    fn again(&mut self, position: usize) -> bool {
        let word = position / 64;
        let bit = 1u64 << (position % 64);
        if self.0.len() <= word {
            self.0.resize(word + 1, 0);
        }
        let again = self.0[word] & bit != 0;
        self.0[word] |= bit;
        again
    }
}

/// Decodes a struct's key to the field's position, or to its name if the field is unknown.
struct Key<'s> {
    fields: &'s super::Fields,
}

impl<'de> DeserializeSeed<'de> for Key<'_> {
    type Value = Result<usize, String>;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<Self::Value, D::Error> {
        source.deserialize_str(self)
    }
}

impl Visitor<'_> for Key<'_> {
    type Value = Result<usize, String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a field's name")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Self::Value, E> {
        Ok(self.fields.position(name).ok_or_else(|| name.to_string()))
    }
}

impl<'de> Visitor<'de> for Node<'_, '_> {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_none<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Self::Value, E> {
        match self.ty {
            FieldType::Any | FieldType::Scalar(Scalar::Bool) => Ok(Some(value.into())),
            FieldType::Either(both) => Node { ty: &both.1, ..self }.visit_bool(value),
            _ if self.lenient => Ok(Some(value.into())),
            _ => Err(self.not_fitting("bool")),
        }
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Self::Value, E> {
        self.number(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Self::Value, E> {
        self.number(value.into())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Self::Value, E> {
        match Number::from_f64(value) {
            Some(number) => self.number(number),
            None => Err(self.not_fitting("number")),
        }
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        self.text(text.to_string())
    }

    fn visit_string<E: Error>(self, text: String) -> Result<Self::Value, E> {
        self.text(text)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Self::Value, A::Error> {
        match self.ty {
            FieldType::List { item, .. } => self.list(items, item),
            FieldType::Either(both) => {
                let node = Node { ty: &both.1, ..self };
                node.quietly(|node| node.visit_seq(items))
            }
            FieldType::Any => self.list(items, &FieldType::Any),
            _ if self.lenient => self.list(items, &FieldType::Any),
            _ => Err(self.not_fitting("array")),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<Self::Value, A::Error> {
        if let FieldType::Either(both) = self.ty {
            return Node { ty: &both.0, ..self }.quietly(|node| node.visit_map(entries));
        }
        self.cx.enter_object()?;
        match self.ty {
            FieldType::Struct(id) => self.structure(entries, *id),
            FieldType::Map { value, .. } => self.map(entries, value),
            FieldType::Any => self.map(entries, &FieldType::Any),
            _ if self.lenient => self.map(entries, &FieldType::Any),
            _ => Err(self.not_fitting("object")),
        }
    }
}

#[cfg(test)]
mod tests;
