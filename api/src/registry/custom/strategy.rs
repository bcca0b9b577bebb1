//! The defaulting, validation and table cells of a custom kind.

use super::super::access::{carry_over, fields, get, items, name_cell, remove, text};
use super::super::age::{age_cell, since};
use super::super::rules::keep_all_but_status;
use super::super::{Column, Strategy, Target, metadata, names};
use crate::cel;
use crate::error::FieldError;
use crate::jsonpath::{Template, text_of};
use crate::registry::custom::details::selected;
use crate::schema::structural::{self, NIL_PATH, Node};
use jiff::Timestamp;
use serde_json::Value;
use std::sync::Arc;

/// The strategy of one version of a custom resource.
pub(super) struct Rules {
    pub node: Arc<Node>,
    /// `x-kubernetes-validations`
    pub cel: Option<cel::rules::Rules>,
    pub has_status: bool,
    pub cells: Vec<Cell>,
    pub selectable: Arc<[Template]>,
}

/// The JSON path and type of a printer column.
pub(super) struct Cell {
    path: Template,
    ty: String,
}

/// The columns of a version, and the cells after the name.
pub(super) fn columns(version: &Value) -> (Vec<Column>, Vec<Cell>) {
    const NAME_DESCRIPTION: &str = "Name must be unique within a namespace.";
    let mut columns = vec![column("Name", "string", "name", NAME_DESCRIPTION, 0)];
    let mut cells = Vec::new();
    for (_, entry) in items(version, "additionalPrinterColumns") {
        let path = format!("{{{}}}", text(entry, "jsonPath"));
        let Ok(path) = Template::parse(&path) else { continue };
        let priority = entry.get("priority").and_then(Value::as_i64).unwrap_or(0);
        let name = text(entry, "name");
        let ty = text(entry, "type");
        let described = match text(entry, "description") {
            "" => {
                "Custom resource definition column (in JSONPath format): ".to_owned()
                    + text(entry, "jsonPath")
            }
            own => own.to_owned(),
        };
        columns.push(column(name, ty, text(entry, "format"), &described, priority as i32));
        cells.push(Cell { path, ty: ty.into() });
    }
    if cells.is_empty() {
        const AGE_DESCRIPTION: &str = "CreationTimestamp is when the object was created.";
        columns.push(column("Age", "date", "", AGE_DESCRIPTION, 0));
    }
    (columns, cells)
}

fn column(name: &str, ty: &str, format: &str, description: &str, priority: i32) -> Column {
    Column {
        name: name.into(),
        ty: ty.into(),
        format: format.into(),
        description: description.into(),
        priority,
    }
}

impl Cell {
    fn of(&self, object: &Value, now: Timestamp) -> Value {
        let found = self.path.find(object).unwrap_or_default();
        let Some(value) = found.first() else { return Value::Null };
        match (self.ty.as_str(), value) {
            (_, Value::Null) => Value::Null,
            ("string", value) => text_of(value).into(),
            ("integer", Value::Number(n)) => match n.as_i64() {
                Some(whole) => whole.into(),
                None => n.as_f64().map_or(Value::Null, |n| (n as i64).into()),
            },
            ("number", Value::Number(_)) | ("boolean", Value::Bool(_)) => (*value).clone(),
            ("date", Value::String(time)) => match time.parse::<Timestamp>() {
                Ok(_) => since(time, now).into(),
                Err(_) => "<invalid>".into(),
            },
            _ => Value::Null,
        }
    }
}

/// Whether this error prevents the CEL rules from being evaluated.
fn blocks_rules(error: &FieldError) -> bool {
    use FieldError::{NotSupported, Required, TooLong, TooMany, TypeInvalid};
    matches!(
        error,
        NotSupported { .. }
            | Required { .. }
            | TooLong { .. }
            | TooMany { .. }
            | TypeInvalid { .. }
    )
}

impl Rules {
    /// Validates against the schema and its CEL rules. The rules run only on structurally valid objects.
    fn content(&self, new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
        errors.extend(self.node.validate(new, old));
        let Some(rules) = &self.cel else { return };
        if errors.iter().any(blocks_rules) {
            errors.push(FieldError::Invalid {
                path: NIL_PATH.into(),
                value: Value::Null,
                detail: "some validation rules were not checked because the object was invalid; \
                    correct the existing errors to complete validation"
                    .into(),
            });
            return;
        }
        let mut broken = rules.validate(new, old, &mut Vec::new());
        for path in broken.iter_mut().map(FieldError::path_mut).filter(|path| path.is_empty()) {
            *path = NIL_PATH.into();
        }
        errors.extend(broken);
    }
}

impl Strategy for Rules {
    fn default(&self, object: &mut Value) {
        structural::apply_defaults(&self.node, object);
        structural::drop_nulls(&self.node, object);
    }

    fn prepare_create(&self, object: &mut Value) {
        if self.has_status {
            remove(object, "status");
            // The schema's default applies, not what the client sent.
            structural::apply_defaults(&self.node, object);
        }
    }

    fn prepare_update(&self, target: Target, new: &mut Value, old: &Value) {
        if target == Target::Status {
            keep_all_but_status(new, old);
        } else if self.has_status {
            carry_over(new, old, "status");
            if get(new, "status").is_none() {
                structural::apply_defaults(&self.node, new);
            }
        }
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let found = metadata::validate(object, names::dns_subdomain);
        let mut errors = metadata::with_any_finalizers(found).0;
        self.content(object, None, &mut errors);
        errors
    }

    fn validate_update(&self, _target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let found = metadata::validate_update(new, old);
        let mut errors = metadata::with_any_finalizers(found).0;
        self.content(new, Some(old), &mut errors);
        errors
    }

    fn selectable_values(&self, object: &Value) -> Vec<String> {
        selected(&self.selectable, object)
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let mut row = vec![name_cell(object)];
        row.extend(self.cells.iter().map(|cell| cell.of(object, now)));
        if self.cells.is_empty() {
            row.push(age_cell(object, now));
        }
        row
    }

    fn desired_changed(&self, new: &Value, old: &Value) -> bool {
        let counts = |key: &str| key != "metadata" && !(self.has_status && key == "status");
        let keys = fields(new).chain(fields(old)).map(|(key, _)| key.as_str());
        keys.filter(|key| counts(key) && *key != "apiVersion")
            .any(|key| new.get(key) != old.get(key))
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::first(names::dns_subdomain(name))
    }
}
