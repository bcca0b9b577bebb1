//! Label and field selectors: parsing with upstream's errors, matching, and the canonical text.

use crate::error::ApiError;
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use rkube_primitives::names;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;

/// A selector parse error, with upstream's message. As an [`ApiError`] it is a 400.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SelectorError(pub String);

impl From<SelectorError> for ApiError {
    fn from(error: SelectorError) -> Self {
        ApiError::bad_request(error.0)
    }
}

/// A set of labels that a selector can be matched against.
pub trait Labels {
    /// The label's value.
    fn label(&self, key: &str) -> Option<&str>;
}

impl Labels for BTreeMap<String, String> {
    fn label(&self, key: &str) -> Option<&str> {
        self.get(key).map(String::as_str)
    }
}

impl Labels for Option<BTreeMap<String, String>> {
    fn label(&self, key: &str) -> Option<&str> {
        self.as_ref()?.label(key)
    }
}

impl Labels for serde_json::Map<String, Value> {
    fn label(&self, key: &str) -> Option<&str> {
        self.get(key)?.as_str()
    }
}

impl Labels for Value {
    fn label(&self, key: &str) -> Option<&str> {
        self.get(key)?.as_str()
    }
}

impl<A: AsRef<str>, B: AsRef<str>> Labels for [(A, B)] {
    fn label(&self, key: &str) -> Option<&str> {
        self.iter().find(|(k, _)| k.as_ref() == key).map(|(_, v)| v.as_ref())
    }
}

/// The operator of a requirement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operator {
    /// `a in (x,y)`
    In,
    /// `a notin (x,y)`: also true where the label is missing.
    NotIn,
    /// `a=x`
    Equals,
    /// `a==x`
    DoubleEquals,
    /// `a!=x`: also true where the label is missing.
    NotEquals,
    /// `a`
    Exists,
    /// `!a`
    DoesNotExist,
    /// `a>1`, integers only.
    GreaterThan,
    /// `a<1`, integers only.
    LessThan,
}

impl Operator {
    /// Parses the `operator` of a match expression. `Gt` and `Lt` are valid only in node selectors.
    pub fn of_word(word: &str) -> Option<Self> {
        Some(match word {
            "In" => Operator::In,
            "NotIn" => Operator::NotIn,
            "Exists" => Operator::Exists,
            "DoesNotExist" => Operator::DoesNotExist,
            "Gt" => Operator::GreaterThan,
            "Lt" => Operator::LessThan,
            _ => return None,
        })
    }
}

/// A requirement on one label.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Requirement {
    pub key: String,
    pub operator: Operator,
    /// Sorted, without duplicates.
    pub values: Vec<String>,
}

impl Requirement {
    /// Creates a requirement after validating the key, the number of values and their syntax.
    pub fn new(
        key: &str,
        operator: Operator,
        mut values: Vec<String>,
    ) -> Result<Self, SelectorError> {
        check_key(key, "key")?;
        let wrong = match operator {
            Operator::In | Operator::NotIn if values.is_empty() => {
                "for 'in', 'notin' operators, values set can't be empty"
            }
            Operator::Equals | Operator::DoubleEquals | Operator::NotEquals
                if values.len() != 1 =>
            {
                "exact-match compatibility requires one single value"
            }
            Operator::Exists | Operator::DoesNotExist if !values.is_empty() => {
                "values set must be empty for exists and does not exist"
            }
            Operator::GreaterThan | Operator::LessThan if values.len() != 1 => {
                "for 'Gt', 'Lt' operators, exactly one value is required"
            }
            Operator::GreaterThan | Operator::LessThan if values[0].parse::<i64>().is_err() => {
                return Err(SelectorError(format!(
                    "values[0]: Invalid value: {:?}: for 'Gt', 'Lt' operators, the value must be an integer",
                    values[0]
                )));
            }
            _ => "",
        };
        if !wrong.is_empty() {
            return Err(SelectorError(format!(
                "values: Invalid value: {}: {wrong}",
                Value::from(values)
            )));
        }
        for (i, value) in values.iter().enumerate() {
            if let Some(detail) = label_value_error(value) {
                return Err(SelectorError(format!(
                    "values[{i}][{key}]: Invalid value: {value:?}: {detail}"
                )));
            }
        }
        values.sort();
        values.dedup();
        Ok(Requirement { key: key.into(), operator, values })
    }

    /// Whether a label's value (`None` if the label is absent) satisfies the requirement.
    pub fn matches(&self, value: Option<&str>) -> bool {
        let has = |v: &str| self.values.iter().any(|x| x == v);
        match (self.operator, value) {
            (Operator::In | Operator::Equals | Operator::DoubleEquals, v) => v.is_some_and(has),
            (Operator::NotIn | Operator::NotEquals, v) => !v.is_some_and(has),
            (Operator::Exists, v) => v.is_some(),
            (Operator::DoesNotExist, v) => v.is_none(),
            (Operator::GreaterThan, v) => self.compare(v).is_some_and(|(a, b)| a > b),
            (Operator::LessThan, v) => self.compare(v).is_some_and(|(a, b)| a < b),
        }
    }

    fn compare(&self, value: Option<&str>) -> Option<(i64, i64)> {
        Some((value?.parse().ok()?, self.values.first()?.parse().ok()?))
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = &self.key;
        let values = self.values.join(",");
        match self.operator {
            Operator::In => write!(f, "{key} in ({values})"),
            Operator::NotIn => write!(f, "{key} notin ({values})"),
            Operator::Equals => write!(f, "{key}={values}"),
            Operator::DoubleEquals => write!(f, "{key}=={values}"),
            Operator::NotEquals => write!(f, "{key}!={values}"),
            Operator::Exists => write!(f, "{key}"),
            Operator::DoesNotExist => write!(f, "!{key}"),
            Operator::GreaterThan => write!(f, "{key}>{values}"),
            Operator::LessThan => write!(f, "{key}<{values}"),
        }
    }
}

/// Label requirements that must all match. Without requirements it selects everything, unless it is
/// [`LabelSelector::nothing`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LabelSelector {
    requirements: Vec<Requirement>,
    nothing: bool,
}

impl LabelSelector {
    /// Selects everything.
    pub fn everything() -> Self {
        Self::default()
    }

    /// Selects nothing, like an absent `metav1.LabelSelector`.
    pub fn nothing() -> Self {
        LabelSelector { requirements: Vec::new(), nothing: true }
    }

    /// Parses the syntax of URLs and command lines: `a=b,c!=d,e in (x,y),f notin (z),g,!h,i>1`.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        Ok(Self::of(Parser { tokens: lex(text), next: 0 }.selector()?))
    }

    /// Builds a selector from a map of exact values, as in `spec.selector` of a Service.
    pub fn from_map<'a>(labels: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        Self::of(labels.into_iter().map(|(k, v)| equals(k, v)).collect())
    }

    /// Converts a `metav1.LabelSelector` in JSON. Null or missing selects nothing; `{}` selects everything.
    pub fn from_value(selector: &Value) -> Result<Self, SelectorError> {
        if selector.is_null() {
            return Ok(Self::nothing());
        }
        let typed: meta::LabelSelector = serde::Deserialize::deserialize(selector)
            .map_err(|e| SelectorError(format!("invalid label selector: {e}")))?;
        Self::from_typed(&typed)
    }

    /// Converts a typed `metav1.LabelSelector`.
    pub fn from_typed(selector: &meta::LabelSelector) -> Result<Self, SelectorError> {
        let mut requirements = Vec::new();
        for (key, value) in selector.match_labels.iter().flatten() {
            requirements.push(Requirement::new(key, Operator::Equals, vec![value.clone()])?);
        }
        for e in selector.match_expressions.iter().flatten() {
            let known = Operator::of_word(&e.operator)
                .filter(|o| !matches!(o, Operator::GreaterThan | Operator::LessThan));
            let operator = known.ok_or_else(|| {
                SelectorError(format!("{:?} is not a valid label selector operator", e.operator))
            })?;
            let values = e.values.clone().unwrap_or_default();
            requirements.push(Requirement::new(&e.key, operator, values)?);
        }
        Ok(Self::of(requirements))
    }

    fn of(mut requirements: Vec<Requirement>) -> Self {
        requirements.sort_by(|a, b| a.key.cmp(&b.key));
        LabelSelector { requirements, nothing: false }
    }

    /// Adds a requirement.
    pub fn and(mut self, requirement: Requirement) -> Self {
        self.requirements.push(requirement);
        LabelSelector { nothing: self.nothing, ..Self::of(self.requirements) }
    }

    /// The requirements, sorted by key.
    pub fn requirements(&self) -> &[Requirement] {
        &self.requirements
    }

    /// Whether the selector matches every object.
    pub fn selects_everything(&self) -> bool {
        self.requirements.is_empty() && !self.nothing
    }

    /// Whether an object with these labels is selected.
    pub fn matches<L: Labels + ?Sized>(&self, labels: &L) -> bool {
        !self.nothing && self.requirements.iter().all(|r| r.matches(labels.label(&r.key)))
    }
}

impl fmt::Display for LabelSelector {
    /// Writes upstream's canonical form: the requirements sorted by key and joined by commas.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, requirement) in self.requirements.iter().enumerate() {
            if i > 0 {
                f.write_str(",")?;
            }
            requirement.fmt(f)?;
        }
        Ok(())
    }
}

fn equals(key: &str, value: &str) -> Requirement {
    Requirement { key: key.into(), operator: Operator::Equals, values: vec![value.into()] }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Token {
    Word,
    In,
    NotIn,
    Open,
    Close,
    Comma,
    Not,
    Equals,
    DoubleEquals,
    NotEquals,
    Greater,
    Less,
    End,
    Unknown,
}

/// Splits the text into tokens; the last is always `End`.
fn lex(text: &str) -> Vec<(Token, &str)> {
    let special = |c: char| "=!(),><".contains(c);
    let blank = |c: char| " \t\r\n".contains(c);
    let mut tokens = Vec::new();
    let mut rest = text.trim_start_matches(blank);
    while let Some(first) = rest.chars().next() {
        let (token, length) = if special(first) {
            symbol(rest)
        } else {
            let length = rest.find(|c| special(c) || blank(c)).unwrap_or(rest.len());
            let token = match &rest[..length] {
                "in" => Token::In,
                "notin" => Token::NotIn,
                _ => Token::Word,
            };
            (token, length)
        };
        tokens.push((token, &rest[..length]));
        rest = rest[length..].trim_start_matches(blank);
    }
    tokens.push((Token::End, ""));
    tokens
}

/// The longest operator at the start of a text that starts with a special character.
fn symbol(rest: &str) -> (Token, usize) {
    match rest.as_bytes() {
        [b'=', b'=', ..] => (Token::DoubleEquals, 2),
        [b'!', b'=', ..] => (Token::NotEquals, 2),
        [b'=', ..] => (Token::Equals, 1),
        [b'!', ..] => (Token::Not, 1),
        [b'(', ..] => (Token::Open, 1),
        [b')', ..] => (Token::Close, 1),
        [b',', ..] => (Token::Comma, 1),
        [b'>', ..] => (Token::Greater, 1),
        [b'<', ..] => (Token::Less, 1),
        _ => (Token::Unknown, 1),
    }
}

/// A recursive descent parser. `in` and `notin` are ordinary words where a value is expected.
struct Parser<'a> {
    tokens: Vec<(Token, &'a str)>,
    next: usize,
}

fn found(text: &str, expected: &str) -> SelectorError {
    SelectorError(format!("found '{text}', expected: {expected}"))
}

impl<'a> Parser<'a> {
    /// Returns the next token, treating a keyword as an ordinary word.
    fn peek(&self) -> (Token, &'a str) {
        match self.tokens[self.next.min(self.tokens.len() - 1)] {
            (Token::In | Token::NotIn, text) => (Token::Word, text),
            other => other,
        }
    }

    fn take(&mut self) -> (Token, &'a str) {
        let token = self.peek();
        self.next += 1;
        token
    }

    fn take_operator(&mut self) -> (Token, &'a str) {
        let token = self.tokens[self.next.min(self.tokens.len() - 1)];
        self.next += 1;
        token
    }

    fn selector(mut self) -> Result<Vec<Requirement>, SelectorError> {
        let mut requirements = Vec::new();
        loop {
            match self.peek() {
                (Token::Word | Token::Not, _) => {}
                (Token::End, _) => return Ok(requirements),
                (_, text) => return Err(found(text, "!, identifier, or 'end of string'")),
            }
            let requirement = self
                .requirement()
                .map_err(|e| SelectorError(format!("unable to parse requirement: {e}")))?;
            requirements.push(requirement);
            match self.take() {
                (Token::End, _) => return Ok(requirements),
                (Token::Comma, _) => match self.peek() {
                    (Token::Word | Token::Not, _) => {}
                    (_, text) => return Err(found(text, "identifier after ','")),
                },
                (_, text) => return Err(found(text, "',' or 'end of string'")),
            }
        }
    }

    fn requirement(&mut self) -> Result<Requirement, SelectorError> {
        let (mut token, mut key) = self.take();
        let negated = token == Token::Not;
        if negated {
            (token, key) = self.take();
        }
        if token != Token::Word {
            return Err(found(key, "identifier"));
        }
        check_key(key, "<nil>")?;
        if negated {
            return Requirement::new(key, Operator::DoesNotExist, Vec::new());
        }
        if matches!(self.peek().0, Token::End | Token::Comma) {
            return Requirement::new(key, Operator::Exists, Vec::new());
        }
        let operator = match self.take_operator() {
            (Token::In, _) => Operator::In,
            (Token::NotIn, _) => Operator::NotIn,
            (Token::Equals, _) => Operator::Equals,
            (Token::DoubleEquals, _) => Operator::DoubleEquals,
            (Token::NotEquals, _) => Operator::NotEquals,
            (Token::Greater, _) => Operator::GreaterThan,
            (Token::Less, _) => Operator::LessThan,
            (_, text) => return Err(found(text, "in, notin, =, ==, !=, gt, lt")),
        };
        let values = match operator {
            Operator::In | Operator::NotIn => self.values()?,
            _ => vec![self.exact_value()?],
        };
        Requirement::new(key, operator, values)
    }

    fn exact_value(&mut self) -> Result<String, SelectorError> {
        if matches!(self.peek().0, Token::End | Token::Comma) {
            return Ok(String::new());
        }
        match self.take() {
            (Token::Word, text) => Ok(text.into()),
            (_, text) => Err(found(text, "identifier")),
        }
    }

    /// Parses a list such as `(x,,y)`. Values may be empty.
    fn values(&mut self) -> Result<Vec<String>, SelectorError> {
        match self.take() {
            (Token::Open, _) => {}
            (_, text) => return Err(SelectorError(format!("found '{text}' expected: '('"))),
        }
        let mut values = Vec::new();
        let mut pending = true;
        loop {
            match self.take() {
                (Token::Word, text) if pending => {
                    values.push(text.to_string());
                    pending = false;
                }
                (Token::Comma, _) => {
                    if pending {
                        values.push(String::new());
                    }
                    pending = true;
                }
                (Token::Close, _) => {
                    if pending {
                        values.push(String::new());
                    }
                    return Ok(values);
                }
                (_, text) if pending => return Err(found(text, "',', ')' or identifier")),
                (_, text) => return Err(found(text, "',' or ')'")),
            }
        }
    }
}

fn check_key(key: &str, path: &str) -> Result<(), SelectorError> {
    match qualified_name_error(key) {
        Some(detail) => Err(SelectorError(format!("{path}: Invalid value: {key:?}: {detail}"))),
        None => Ok(()),
    }
}

/// Validates a qualified name (`[prefix/]name`). Returns upstream's messages joined by `; `.
pub fn qualified_name_error(name: &str) -> Option<String> {
    let errors = names::label_key(name);
    if errors.is_empty() { None } else { Some(errors.join("; ")) }
}

/// Validates a label value. Returns the first of upstream's messages.
pub fn label_value_error(value: &str) -> Option<String> {
    names::label_value(value).into_iter().next()
}

/// One comparison of a field selector.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FieldTerm {
    /// The field's label: `metadata.name`, `spec.nodeName`.
    pub field: String,
    /// The value that the field is compared with.
    pub value: String,
    /// True for `=` and `==`, false for `!=`.
    pub equal: bool,
}

/// Comparisons of an object's fields that must all match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct FieldSelector {
    terms: Vec<FieldTerm>,
}

impl FieldSelector {
    /// Parses the syntax of URLs: `a=b,c!=d,e==f`, with the escapes `\\`, `\,` and `\=` in values.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        let mut terms = Vec::new();
        for part in split_unescaped(text).into_iter().filter(|p| !p.is_empty()) {
            let Some((field, operator, value)) = split_term(part) else {
                return Err(SelectorError(format!(
                    "invalid selector: '{text}'; can't understand '{part}'"
                )));
            };
            terms.push(FieldTerm {
                field: field.into(),
                value: unescape(value)?,
                equal: operator != "!=",
            });
        }
        terms.sort();
        Ok(FieldSelector { terms })
    }

    /// The comparisons, sorted.
    pub fn terms(&self) -> &[FieldTerm] {
        &self.terms
    }

    /// Whether the selector matches every object.
    pub fn selects_everything(&self) -> bool {
        self.terms.is_empty()
    }

    /// The exact value that the selector requires for this field, if any.
    pub fn exact(&self, field: &str) -> Option<&str> {
        self.terms.iter().find(|t| t.equal && t.field == field).map(|t| t.value.as_str())
    }

    /// Fails with 400 for the first field that the kind does not support.
    pub fn check(&self, supported: impl Fn(&str) -> bool) -> Result<(), ApiError> {
        match self.terms.iter().find(|t| !supported(&t.field)) {
            Some(term) => {
                Err(ApiError::bad_request(format!("field label not supported: {}", term.field)))
            }
            None => Ok(()),
        }
    }

    /// Whether an object is selected. A field for which `field` returns `None` counts as empty.
    pub fn matches<'v>(&self, field: impl Fn(&str) -> Option<&'v str>) -> bool {
        self.terms.iter().all(|t| (field(&t.field).unwrap_or("") == t.value) == t.equal)
    }
}

impl fmt::Display for FieldSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, term) in self.terms.iter().enumerate() {
            let comma = if i > 0 { "," } else { "" };
            let operator = if term.equal { "=" } else { "!=" };
            write!(f, "{comma}{}{operator}{}", term.field, escape(&term.value))?;
        }
        Ok(())
    }
}

/// Splits at unescaped commas.
fn split_unescaped(text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut escaped = false;
    for (i, c) in text.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            ',' => {
                parts.push(&text[start..i]);
                start = i + 1;
            }
            _ => {}
        }
    }
    parts.push(&text[start..]);
    parts
}

/// Splits a term at its first operator into field, operator and value.
fn split_term(term: &str) -> Option<(&str, &'static str, &str)> {
    let at = term.find(['=', '!'])?;
    let operator = ["!=", "==", "="].into_iter().find(|op| term[at..].starts_with(op))?;
    Some((&term[..at], operator, &term[at + operator.len()..]))
}

fn unescape(value: &str) -> Result<String, SelectorError> {
    let mut out = String::with_capacity(value.len());
    let mut chars = value.chars();
    while let Some(c) = chars.next() {
        match (c, if c == '\\' { chars.next() } else { None }) {
            ('\\', Some(next @ ('\\' | ',' | '='))) => out.push(next),
            ('\\', next) => {
                return Err(SelectorError(format!(
                    "invalid field selector: invalid escape sequence: \\{}",
                    next.map(String::from).unwrap_or_default()
                )));
            }
            (',' | '=', _) => {
                return Err(SelectorError(format!(
                    "invalid field selector: unescaped character in value: {c}"
                )));
            }
            (c, _) => out.push(c),
        }
    }
    Ok(out)
}

fn escape(value: &str) -> String {
    let mut out = String::with_capacity(value.len());
    for c in value.chars() {
        if matches!(c, '\\' | ',' | '=') {
            out.push('\\');
        }
        out.push(c);
    }
    out
}

#[cfg(test)]
mod tests;
