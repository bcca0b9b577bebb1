//! Fills absent fields with the defaults from the type table and with Go's zero values.

use super::{Field, FieldType, Schema, TypeId};
use crate::quantity::Quantity;
use serde_json::Value;

/// Sets absent fields that have a static default, and those that upstream always serializes, such
/// as `resources: {}`. Webhooks' JSON patches and CEL expressions rely on them.
pub fn apply_defaults(schema: &Schema, id: TypeId, value: &mut Value) {
    for_each_struct(schema, &FieldType::Struct(id), value, &|name, field, map| {
        let implicit = || field.implicit().filter(|value| !value.is_null());
        if let Some(default) = field.default.as_ref().or_else(implicit)
            && map.get(name).is_none_or(Value::is_null)
        {
            map.insert(name.to_string(), default.clone());
        }
        if field.milli {
            map.get_mut(name).into_iter().for_each(round_up);
        }
    });
}

/// Converts a stored object to the JSON that upstream applies a patch to.
pub fn make_explicit(schema: &Schema, id: TypeId, value: &mut Value) {
    for_each_struct(schema, &FieldType::Struct(id), value, &|name, field, map| {
        if let Some(implicit) = field.implicit()
            && !map.contains_key(name)
        {
            map.insert(name.to_string(), implicit.clone());
        }
    });
}

/// Calls `visit` for every field of every struct in a value, parents first.
fn for_each_struct(
    schema: &Schema,
    ty: &FieldType,
    value: &mut Value,
    visit: &impl Fn(&str, &Field, &mut serde_json::Map<String, Value>),
) {
    match (ty, value) {
        (FieldType::Struct(id), Value::Object(map)) => {
            let fields = &schema.get(*id).fields;
            fields.iter().for_each(|(name, field)| visit(name, field, map));
            for (name, value) in map.iter_mut().filter(|(_, v)| v.is_object() || v.is_array()) {
                if let Some(field) = fields.get(name) {
                    for_each_struct(schema, &field.ty, value, visit);
                }
            }
        }
        (FieldType::List { item, .. }, Value::Array(items)) if has_structs(item) => {
            items.iter_mut().for_each(|v| for_each_struct(schema, item, v, visit));
        }
        (FieldType::Map { value: item, .. }, Value::Object(map)) if has_structs(item) => {
            map.values_mut().for_each(|v| for_each_struct(schema, item, v, visit));
        }
        _ => {}
    }
}

/// Rounds quantities up to whole thousandths.
fn round_up(amounts: &mut Value) {
    for amount in amounts.as_object_mut().into_iter().flat_map(|map| map.values_mut()) {
        if let Ok(exact) = Quantity::from_value(amount)
            && !exact.is_milli()
        {
            *amount = exact.rounded_to_milli().to_string().into();
        }
    }
}

fn has_structs(ty: &FieldType) -> bool {
    match ty {
        FieldType::Struct(_) => true,
        FieldType::List { item, .. } => has_structs(item),
        FieldType::Map { value, .. } => has_structs(value),
        FieldType::Scalar(_) | FieldType::Any | FieldType::Either(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::builtin;
    use serde_json::json;

    #[test]
    fn defaults_fill_only_absent_fields() {
        let mut pod = json!({"spec": {"containers": [
            {"name": "a", "ports": [{"containerPort": 1}, {"containerPort": 2, "protocol": "UDP"}]},
        ]}});
        let schema = builtin();
        apply_defaults(schema, schema.id("core.v1.Pod").unwrap(), &mut pod);
        assert_eq!(
            pod["spec"]["containers"][0]["ports"],
            json!([{"containerPort": 1, "protocol": "TCP"}, {"containerPort": 2, "protocol": "UDP"}])
        );
        assert_eq!(pod["spec"]["containers"][0]["resources"], json!({}), "a struct in Go");
        assert_eq!(pod["spec"].get("affinity"), None, "a pointer in Go");
    }

    #[test]
    fn resource_quantities_are_rounded_to_milli_units() {
        let schema = builtin();
        let round = |name: &str, mut value: Value| {
            apply_defaults(schema, schema.id(name).unwrap(), &mut value);
            value
        };
        for (sent, kept) in [
            ("1500u", "2m"),
            ("1n", "1m"),
            ("100e-6", "1e-3"),
            ("250m", "250m"),
            ("1Gi", "1Gi"),
            ("1.5", "1.5"),
        ] {
            let limits = round("core.v1.ResourceRequirements", json!({"limits": {"cpu": sent}}));
            assert_eq!(limits, json!({"limits": {"cpu": kept}}), "{sent}");
        }
        // Other quantities are kept exactly.
        for (name, exact) in [
            ("core.v1.EmptyDirVolumeSource", json!({"sizeLimit": "1500u"})),
            ("node.v1.Overhead", json!({"podFixed": {"cpu": "1500u"}})),
        ] {
            assert_eq!(round(name, exact.clone()), exact, "{name}");
        }
    }
}
