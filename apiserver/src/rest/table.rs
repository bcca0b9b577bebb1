//! Tables: the columns and rows that `kubectl get` prints.

use crate::context::Cx;
use crate::object::partial;
use rkube_api::registry::Kind;
use rkube_api::{ApiError, FieldError};
use serde_json::{Value, json};

/// How much of its object a row includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncludeObject {
    /// Rows include no object.
    None,
    /// Rows include the object's metadata. This is the default.
    Metadata,
    /// The whole object.
    Object,
}

/// Parses the `includeObject` parameter.
///
/// # Errors
///
/// 422 for an unknown value.
pub fn include_object(cx: &Cx) -> Result<IncludeObject, ApiError> {
    match cx.query.get("includeObject").unwrap_or("") {
        "" | "Metadata" => Ok(IncludeObject::Metadata),
        "None" => Ok(IncludeObject::None),
        "Object" => Ok(IncludeObject::Object),
        other => Err(crate::context::invalid_option(
            "TableOptions",
            FieldError::NotSupported {
                path: "includeObject".into(),
                value: other.into(),
                supported: ["None", "Metadata", "Object"].map(String::from).into(),
            },
        )),
    }
}

/// Builds the column definitions of a kind.
pub fn columns(kind: &Kind) -> Value {
    let column = |c: &rkube_api::registry::Column| {
        json!({
            "name": c.name, "type": c.ty, "format": c.format,
            "description": c.description, "priority": c.priority,
        })
    };
    kind.columns.iter().map(column).collect()
}

/// Builds the table row of an object.
pub fn row(cx: &Cx, kind: &Kind, value: &Value, include: IncludeObject) -> Value {
    let cells = kind.strategy.cells(value, cx.now);
    let object = match include {
        IncludeObject::None => Value::Null,
        IncludeObject::Metadata => partial(value, cx.accepted.meta_version),
        IncludeObject::Object => value.clone(),
    };
    json!({"cells": cells, "object": object})
}

/// Builds a `Table` from columns and rows.
pub fn table(cx: &Cx, metadata: Value, columns: Value, rows: Vec<Value>) -> Value {
    json!({
        "kind": "Table", "apiVersion": format!("meta.k8s.io/{}", cx.accepted.meta_version),
        "metadata": metadata, "columnDefinitions": columns, "rows": rows,
    })
}

/// Builds a `Table` with a single row.
///
/// # Errors
/// 422 for an invalid `includeObject`.
pub fn of_one(cx: &Cx, kind: &Kind, value: &Value) -> Result<Value, ApiError> {
    let include = include_object(cx)?;
    let metadata =
        json!({"resourceVersion": value["metadata"]["resourceVersion"].as_str().unwrap_or("")});
    Ok(table(cx, metadata, columns(kind), vec![row(cx, kind, value, include)]))
}
