//! Field paths and the list of validation errors, like upstream's `field.Path` and `field.ErrorList`.

use super::access::{equivalent, get, items, len, text};
use crate::error::FieldError;
use serde_json::Value;
use std::collections::HashSet;
use std::fmt;

/// The path of a field. It borrows its parent and is formatted only on error, so validating a valid object allocates no
/// strings.
#[derive(Clone, Copy)]
pub(super) struct Path<'a> {
    parent: Option<&'a Path<'a>>,
    step: Step<'a>,
}

#[derive(Clone, Copy)]
enum Step<'a> {
    Field(&'a str),
    Index(usize),
    Key(&'a str),
}

impl<'a> Path<'a> {
    /// The path of a top-level field.
    pub const fn root(name: &'a str) -> Path<'a> {
        Path { parent: None, step: Step::Field(name) }
    }

    /// Appends a field name.
    pub fn field(&'a self, name: &'a str) -> Path<'a> {
        Path { parent: Some(self), step: Step::Field(name) }
    }

    /// Appends a list index.
    pub fn index(&'a self, index: usize) -> Path<'a> {
        Path { parent: Some(self), step: Step::Index(index) }
    }

    /// Appends a map key.
    pub fn key(&'a self, key: &'a str) -> Path<'a> {
        Path { parent: Some(self), step: Step::Key(key) }
    }
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(parent) = self.parent {
            parent.fmt(f)?;
        }
        match self.step {
            Step::Field(name) if self.parent.is_some() => write!(f, ".{name}"),
            Step::Field(name) => f.write_str(name),
            Step::Index(index) => write!(f, "[{index}]"),
            Step::Key(key) => write!(f, "[{key}]"),
        }
    }
}

/// Returns the validation messages for a name.
pub(super) type NameRule = fn(&str) -> Vec<String>;

/// Collects the field errors of an object.
#[derive(Default)]
pub(super) struct ErrorList(pub Vec<FieldError>);

impl ErrorList {
    pub fn required(&mut self, path: &Path<'_>, detail: &str) {
        self.0.push(FieldError::Required { path: path.to_string(), detail: detail.into() });
    }

    pub fn invalid(&mut self, path: &Path<'_>, value: impl Into<Value>, detail: impl Into<String>) {
        self.0.push(FieldError::Invalid {
            path: path.to_string(),
            value: value.into(),
            detail: detail.into(),
        });
    }

    /// Adds one `Invalid` error per message.
    pub fn each(&mut self, path: &Path<'_>, value: &str, messages: Vec<String>) {
        for message in messages {
            self.invalid(path, value, message);
        }
    }

    pub fn not_supported(&mut self, path: &Path<'_>, value: &str, supported: &[&str]) {
        self.0.push(FieldError::NotSupported {
            path: path.to_string(),
            value: value.into(),
            supported: supported.iter().map(|s| (*s).to_owned()).collect(),
        });
    }

    pub fn duplicate(&mut self, path: &Path<'_>, value: impl Into<Value>) {
        self.0.push(FieldError::Duplicate { path: path.to_string(), value: value.into() });
    }

    pub fn forbidden(&mut self, path: &Path<'_>, detail: impl Into<String>) {
        self.0.push(FieldError::Forbidden { path: path.to_string(), detail: detail.into() });
    }

    pub fn too_long(&mut self, path: &Path<'_>, max: usize) {
        self.0.push(FieldError::TooLong { path: path.to_string(), max });
    }

    pub fn too_many(&mut self, path: &Path<'_>, actual: usize, max: usize) {
        self.0.push(FieldError::TooMany { path: path.to_string(), actual, max });
    }

    pub fn not_found(&mut self, path: &Path<'_>, value: impl Into<Value>) {
        self.0.push(FieldError::NotFound { path: path.to_string(), value: value.into() });
    }

    /// Checks that a number is not negative.
    pub fn non_negative(&mut self, path: &Path<'_>, value: Option<i64>) {
        if let Some(value) = value.filter(|v| *v < 0) {
            self.invalid(path, value, "must be greater than or equal to 0");
        }
    }

    /// Checks that a number is between `low` and `high`, inclusive.
    pub fn within(&mut self, path: &Path<'_>, value: i64, low: i64, high: i64) {
        if value < low || value > high {
            self.invalid(path, value, format!("must be between {low} and {high}, inclusive"));
        }
    }

    /// A required enumeration. An empty string counts as missing.
    pub fn one_of(&mut self, path: &Path<'_>, value: &str, supported: &[&str]) {
        if value.is_empty() {
            self.required(path, "");
        } else if !supported.contains(&value) {
            self.not_supported(path, value, supported);
        }
    }

    /// Checks that these string or list fields are not empty.
    pub fn required_fields(&mut self, path: &Path<'_>, object: &Value, keys: &[&str]) {
        for key in keys.iter().filter(|key| text(object, key).is_empty() && len(object, key) == 0) {
            self.required(&path.field(key), "");
        }
    }

    /// Checks that a string field is set and satisfies `rule`.
    pub fn required_name(&mut self, path: &Path<'_>, object: &Value, key: &str, rule: NameRule) {
        match text(object, key) {
            "" => self.required(&path.field(key), ""),
            name => self.each(&path.field(key), name, rule(name)),
        }
    }

    /// Checks that a string field, if set, satisfies `rule`. An empty string counts as unset.
    pub fn optional_name(&mut self, path: &Path<'_>, object: &Value, key: &str, rule: NameRule) {
        if !text(object, key).is_empty() {
            self.required_name(path, object, key, rule);
        }
    }

    /// Checks that a string field, if set, is one of `values`. An empty string counts as unset.
    pub fn optional_enum(&mut self, path: &Path<'_>, object: &Value, key: &str, values: &[&str]) {
        if !text(object, key).is_empty() {
            self.one_of(&path.field(key), text(object, key), values);
        }
    }

    /// Checks that these fields are not set.
    pub fn forbidden_fields(&mut self, path: &Path<'_>, object: &Value, keys: &[&str], why: &str) {
        for key in keys.iter().filter(|key| get(object, key).is_some()) {
            self.forbidden(&path.field(key), why);
        }
    }

    /// Checks that a list field has no duplicate items.
    pub fn unique_items(&mut self, list: &Path<'_>, object: &Value, key: &str) {
        let mut seen = HashSet::new();
        for (index, item) in items(object, key).filter(|(_, item)| !seen.insert(*item)) {
            self.duplicate(&list.index(index), item.clone());
        }
    }

    /// Checks that a value has not changed.
    pub fn immutable(&mut self, path: &Path<'_>, new: Option<&Value>, old: Option<&Value>) {
        let unset = &Value::Null;
        let new = new.unwrap_or(unset);
        let old = old.unwrap_or(unset);
        if !equivalent(new, old) {
            self.invalid(path, new.clone(), "field is immutable");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_format_matches_upstream() {
        let spec = Path::root("spec");
        let containers = spec.field("containers");
        let first = containers.index(0);
        assert_eq!(first.field("image").to_string(), "spec.containers[0].image");
        assert_eq!(Path::root("data").key("a b").to_string(), "data[a b]");
    }
}
