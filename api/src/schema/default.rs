//! Defaults that the table states: they depend on nothing but the field itself.

use super::{FieldType, Schema, TypeDef, TypeId};
use crate::quantity::Quantity;
use serde_json::Value;

/// Fills absent fields that have a static default, in every structure that the value holds.
pub fn apply_defaults(schema: &Schema, id: TypeId, value: &mut Value) {
    let Value::Object(map) = value else { return };
    let def: &TypeDef = schema.get(id);
    for (name, value) in map.iter_mut().filter(|(_, v)| v.is_object() || v.is_array()) {
        match def.fields.get(name) {
            Some(field) if field.milli => round_up(value),
            Some(field) => descend(schema, &field.ty, value),
            None => {}
        }
    }
    for (name, field) in def.fields.iter() {
        if let Some(default) = &field.default
            && map.get(name).is_none_or(Value::is_null)
        {
            map.insert(name.to_string(), default.clone());
        }
    }
}

/// Brings amounts to whole thousandths.
fn round_up(amounts: &mut Value) {
    for amount in amounts.as_object_mut().into_iter().flat_map(|map| map.values_mut()) {
        if let Ok(exact) = Quantity::from_value(amount)
            && !exact.is_milli()
        {
            *amount = exact.rounded_to_milli().to_string().into();
        }
    }
}

fn descend(schema: &Schema, ty: &FieldType, value: &mut Value) {
    match (ty, value) {
        (FieldType::Struct(id), value) => apply_defaults(schema, *id, value),
        (FieldType::List { item, .. }, Value::Array(items)) if has_structs(item) => {
            items.iter_mut().for_each(|v| descend(schema, item, v));
        }
        (FieldType::Map { value: item, .. }, Value::Object(map)) if has_structs(item) => {
            map.values_mut().for_each(|v| descend(schema, item, v));
        }
        _ => {}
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
    fn fills_only_what_is_absent() {
        let mut pod = json!({"spec": {"containers": [
            {"name": "a", "ports": [{"containerPort": 1}, {"containerPort": 2, "protocol": "UDP"}]},
        ]}});
        let schema = builtin();
        apply_defaults(schema, schema.id("core.v1.Pod").unwrap(), &mut pod);
        assert_eq!(
            pod["spec"]["containers"][0]["ports"],
            json!([{"containerPort": 1, "protocol": "TCP"}, {"containerPort": 2, "protocol": "UDP"}])
        );
        assert_eq!(pod.as_object().unwrap().len(), 1, "no structure appears from nothing");
    }

    #[test]
    fn resources_are_whole_thousandths() {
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
