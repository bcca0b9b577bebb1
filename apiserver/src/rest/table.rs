//! Tables: the columns and rows that `kubectl get` prints.

use crate::context::Cx;
use crate::object::{packed_with_metadata, partial};
use rkube_api::registry::Kind;
use rkube_api::{ApiError, FieldError, json_text};
use rkube_store::Object;
use serde_json::{Value, json};
use std::sync::Arc;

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

/// Serializes a `Table` whose rows include the metadata, which is copied as it is stored. Parsing and writing the
/// managed fields would take longer than all the rest.
///
/// # Errors
///
/// 500 if a stored object is not valid JSON.
pub fn json_with_metadata(
    cx: &Cx,
    kind: &Kind,
    metadata: Value,
    objects: &[Arc<Object>],
) -> Result<String, ApiError> {
    const END: &str = "]}";
    // `rows` is the last key.
    let mut text = json_text::to_string(&table(cx, metadata, columns(kind), Vec::new()));
    text.truncate(text.len() - END.len());
    let version = cx.accepted.meta_version;
    let types = format!(r#""kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/{version}""#);
    for (index, object) in objects.iter().enumerate() {
        let (value, metadata) = packed_with_metadata(kind, object)?;
        let cells = Value::from(kind.strategy.cells(&value, cx.now)).to_string();
        let start = if index == 0 { r#"{"cells":"# } else { r#",{"cells":"# };
        text.extend([start, &cells, r#","object":{"#, &types, r#","metadata":"#, &metadata, "}}"]);
    }
    Ok(text + END)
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
