//! A configuration value with its field path, so that every error names its field.

use rkube_api::error::FieldError;
use serde_json::{Map, Value};

/// A value and its path.
#[derive(Clone, Debug)]
pub(super) struct Field<'v> {
    pub value: &'v Value,
    pub path: String,
}

type Read<T> = Result<T, FieldError>;

impl<'v> Field<'v> {
    /// The whole document.
    pub fn root(value: &'v Value) -> Self {
        Field { value, path: String::new() }
    }

    /// An `Invalid` error for this field.
    pub fn invalid(&self, detail: impl Into<String>) -> FieldError {
        let path = self.path.clone();
        let value = self.value.clone();
        FieldError::Invalid { path, value, detail: detail.into() }
    }

    /// A `Forbidden` error for this field.
    pub fn forbidden(&self, detail: impl Into<String>) -> FieldError {
        FieldError::Forbidden { path: self.path.clone(), detail: detail.into() }
    }

    /// Rejects unknown fields.
    pub fn only(&self, known: &[&str]) -> Read<()> {
        match self.map()?.keys().find(|name| !known.contains(&name.as_str())) {
            Some(name) => {
                let detail = format!("unknown field; supported fields: {}", known.join(", "));
                Err(FieldError::Forbidden { path: self.path_of(name), detail })
            }
            None => Ok(()),
        }
    }

    /// The field of that name, unless it is missing or null.
    pub fn get(&self, name: &str) -> Option<Field<'v>> {
        let value = self.value.get(name).filter(|value| !value.is_null())?;
        Some(Field { value, path: self.path_of(name) })
    }

    /// Like `get`, but a missing field is an error.
    pub fn required(&self, name: &str) -> Read<Field<'v>> {
        let missing = || FieldError::Required { path: self.path_of(name), detail: String::new() };
        self.get(name).ok_or_else(missing)
    }

    /// The items of a list; empty if the field is missing.
    pub fn items(&self, name: &str) -> Read<Vec<Field<'v>>> {
        let Some(list) = self.get(name) else { return Ok(Vec::new()) };
        let items = list.value.as_array().ok_or_else(|| list.invalid("must be a list"))?;
        let item = |(i, value)| Field { value, path: format!("{}[{i}]", list.path) };
        Ok(items.iter().enumerate().map(item).collect())
    }

    /// The value as a non-empty string.
    pub fn text(&self) -> Read<&'v str> {
        let text = self.value.as_str().filter(|text| !text.is_empty());
        text.ok_or_else(|| self.invalid("must be a non-empty string"))
    }

    /// The integer field of that name, if it is set.
    pub fn number(&self, name: &str, range: std::ops::RangeInclusive<i64>) -> Read<Option<i64>> {
        let Some(field) = self.get(name) else { return Ok(None) };
        let number = field.value.as_i64().filter(|number| range.contains(number));
        let wrong = || {
            let first = range.start();
            let last = range.end();
            field.invalid(format!("must be an integer from {first} to {last}"))
        };
        number.ok_or_else(wrong).map(Some)
    }

    /// A boolean field; false if it is missing.
    pub fn flag(&self, name: &str) -> Read<bool> {
        let Some(field) = self.get(name) else { return Ok(false) };
        field.value.as_bool().ok_or_else(|| field.invalid("must be true or false"))
    }

    fn map(&self) -> Read<&'v Map<String, Value>> {
        self.value.as_object().ok_or_else(|| self.invalid("must be a map"))
    }

    fn path_of(&self, name: &str) -> String {
        if self.path.is_empty() { name.into() } else { format!("{}.{name}", self.path) }
    }
}
