//! The keys of `x-rkube`.
//!
//! Most are printed even if they are empty. An empty value stems from a variable that is not set, and the planner must
//! reject it, or a guard would vanish.

use super::Merge::Replace;
use super::Presence::{Explicit, Optional, RequiredExplicit};
use super::Type::{Bool, Bytes, Duration, Int, List, Map, Object, String, Text};
use super::{Field, Type};

const STRINGS: Type = List(&String, Replace);
const POSITIVE: Type = Int(1, u32::MAX as i64);

const AUTH: Type =
    Object(&[Field("headers", STRINGS, Optional), Field("url", String, RequiredExplicit)]);

const RATE_LIMIT: Type = Object(&[
    Field("burst", POSITIVE, Optional),
    Field("per", Duration, Explicit),
    Field("requests", POSITIVE, RequiredExplicit),
]);

/// An object with the keys of a route, and further ones.
macro_rules! route {
    ($($further:expr),*) => {
        Object(&[
            Field("allow", STRINGS, Explicit),
            Field("auth", AUTH, Explicit),
            Field("compress", Bool, Explicit),
            Field("domains", STRINGS, Optional),
            Field("headers", Map(&Text), Optional),
            Field("https", Bool, Explicit),
            Field("max_body", Bytes, Explicit),
            Field("path", String, Explicit),
            Field("port", Int(1, 65535), Optional),
            Field("protocol", String, Explicit),
            Field("rate_limit", RATE_LIMIT, Explicit),
            Field("redirect", String, Explicit),
            Field("sticky", Bool, Explicit),
            Field("strip_path", Bool, Optional),
            Field("users", STRINGS, Explicit),
            $($further),*
        ])
    };
}

const ROUTE: Type = route![Field("public", Bool, Optional)];

pub const SERVICE: Type = route![
    Field("any_node", Bool, Optional),
    Field("routes", List(&ROUTE, Replace), Optional),
    Field("schedule", String, Explicit),
    Field("share_ports", Bool, Optional),
    Field("timeout", Duration, Explicit),
    Field("timezone", String, Optional)
];

pub const VOLUME: Type =
    Object(&[Field("class", String, Optional), Field("size", String, Optional)]);

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;
    use std::collections::BTreeSet;

    /// Asserts that a part of the JSON schema has the keys of an object.
    fn compare(own: &Type, part: &Value, schema: &Value) {
        let part =
            part["$ref"].as_str().map_or(part, |target| schema.pointer(&target[1..]).unwrap());
        match own {
            List(item, _) => compare(item, &part["items"], schema),
            Object(fields) => {
                let properties = part["properties"].as_object().unwrap();
                let keys = BTreeSet::from_iter(properties.keys().map(|key| key.as_str()));
                assert_eq!(keys, fields.iter().map(|Field(key, ..)| *key).collect());
                assert_eq!(part["additionalProperties"], false);
                for Field(key, inner, _) in *fields {
                    compare(inner, &properties[*key], schema);
                }
            }
            _ => {}
        }
    }

    #[test]
    fn schema_for_editors_has_the_same_keys() {
        let schema: Value =
            serde_json::from_str(include_str!("../../../../docs/x-rkube.schema.json")).unwrap();
        compare(&SERVICE, &schema["definitions"]["service"], &schema);
        compare(&VOLUME, &schema["definitions"]["volume"], &schema);
    }
}
