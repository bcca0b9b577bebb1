//! Serializes server-generated objects with their keys in the order of the Go structs. Clients that compare text expect
//! that order in a `Status`. Stored objects have their keys in alphabetical order.

use crate::object::text;
use serde::{Serialize, Serializer};
use serde_json::Value;
use std::collections::HashMap;
use std::sync::LazyLock;

/// The keys of each kind after `kind` and `apiVersion`. Nested keys are in braces.
const KINDS: &[(&str, &str)] = &[
    // The response of `/version` has no kind.
    ("", "major minor gitVersion gitCommit gitTreeState buildDate goVersion compiler platform"),
    (
        "Status",
        "metadata { selfLink resourceVersion continue remainingItemCount } status message reason
         details { name group kind uid causes { reason message field } retryAfterSeconds } code",
    ),
    (
        "Table",
        "metadata { selfLink resourceVersion continue remainingItemCount }
         columnDefinitions { name type format description priority }
         rows { cells conditions object { kind apiVersion metadata } }",
    ),
    (
        "Scale",
        "metadata { name namespace uid resourceVersion creationTimestamp } spec
         status { replicas selector }",
    ),
    ("APIVersions", "versions serverAddressByClientCIDRs { clientCIDR serverAddress }"),
    (
        "APIGroupList",
        "groups { name versions { groupVersion version } preferredVersion { groupVersion version } }",
    ),
    (
        "APIGroup",
        "name versions { groupVersion version } preferredVersion { groupVersion version }",
    ),
    (
        "APIResourceList",
        "groupVersion resources { name singularName namespaced group version kind verbs shortNames
         categories storageVersionHash }",
    ),
    (
        "APIGroupDiscoveryList",
        "metadata items { metadata versions { version resources { resource
         responseKind { group version kind } scope singularResource verbs shortNames categories
         subresources { subresource responseKind { group version kind } acceptedTypes verbs } }
         freshness } }",
    ),
    ("SelfSubjectReview", "metadata status { userInfo { username uid groups extra } }"),
    (
        "TokenReview",
        "metadata spec { token audiences }
         status { authenticated user { username uid groups extra } audiences error }",
    ),
    (
        "TokenRequest",
        "metadata spec { audiences expirationSeconds boundObjectRef { kind apiVersion name uid } }
         status { token expirationTimestamp }",
    ),
    ("SubjectAccessReview", ACCESS),
    ("LocalSubjectAccessReview", ACCESS),
    ("SelfSubjectAccessReview", ACCESS),
    (
        "SelfSubjectRulesReview",
        "metadata spec status { resourceRules { verbs apiGroups resources resourceNames }
         nonResourceRules { verbs nonResourceURLs } incomplete evaluationError }",
    ),
];

const ACCESS: &str = "metadata spec { resourceAttributes { namespace verb group version resource
    subresource name fieldSelector labelSelector } nonResourceAttributes { path verb } user groups
    extra uid } status { allowed denied reason evaluationError }";

/// Serializes a value. Kinds that are not listed here keep alphabetical order.
pub fn to_string(value: &Value) -> String {
    static ORDERS: LazyLock<HashMap<&str, Order>> = LazyLock::new(|| {
        let every = ["kind", "apiVersion"].into_iter();
        let order =
            |keys: &'static str| Order::read(&mut every.clone().chain(keys.split_whitespace()));
        KINDS.iter().map(|(kind, keys)| (*kind, order(keys))).collect()
    });
    match ORDERS.get(text(&value["kind"])) {
        // Serialization cannot fail: keys are strings and numbers are finite.
        Some(order) => serde_json::to_string(&Ordered { value, order }).unwrap_or_default(),
        None => value.to_string(),
    }
}

/// Keys in order, each with the order of its value. Unlisted keys follow alphabetically.
#[derive(Default)]
struct Order(Vec<(&'static str, Order)>);

static NONE: Order = Order(Vec::new());

impl Order {
    /// Parses keys up to the closing brace.
    fn read(words: &mut dyn Iterator<Item = &'static str>) -> Self {
        let mut keys: Vec<(&str, Order)> = Vec::new();
        while let Some(word) = words.next().filter(|word| *word != "}") {
            if word == "{"
                && let Some((_, inner)) = keys.last_mut()
            {
                *inner = Order::read(words);
            } else {
                keys.push((word, Order::default()));
            }
        }
        Order(keys)
    }

    fn names(&self, key: &str) -> bool {
        self.0.iter().any(|(name, _)| *name == key)
    }
}

/// A value that is serialized in a given key order. A list's items share the order.
struct Ordered<'a> {
    value: &'a Value,
    order: &'a Order,
}

impl Serialize for Ordered<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let order = self.order;
        match self.value {
            value if order.0.is_empty() => value.serialize(serializer),
            Value::Array(items) => {
                serializer.collect_seq(items.iter().map(|value| Ordered { value, order }))
            }
            Value::Object(map) => {
                let named = order.0.iter().filter_map(|(key, order)| {
                    map.get(*key).map(|value| (*key, Ordered { value, order }))
                });
                let others = map.iter().filter(|(key, _)| !order.names(key));
                let others =
                    others.map(|(key, value)| (key.as_str(), Ordered { value, order: &NONE }));
                serializer.collect_map(named.chain(others))
            }
            leaf => leaf.serialize(serializer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ApiError, FieldError};
    use serde_json::json;

    #[test]
    fn status_has_upstream_key_order() {
        let cause = FieldError::Required { path: "spec".into(), detail: String::new() };
        let mut error = ApiError::invalid("apps", "Deployment", "a", &[cause]);
        error.uid = "u".into();
        error.retry_after_seconds = Some(1);
        assert_eq!(
            to_string(&error.to_status()),
            r#"{"kind":"Status","apiVersion":"v1","metadata":{},"status":"Failure","message":"Deployment.apps \"a\" is invalid: spec: Required value","reason":"Invalid","details":{"name":"a","group":"apps","kind":"Deployment","uid":"u","causes":[{"reason":"FieldValueRequired","message":"Required value","field":"spec"}],"retryAfterSeconds":1},"code":422}"#
        );
    }

    #[test]
    fn all_keys_are_kept_and_unknown_keys_come_last() {
        let table = json!({"kind": "Table", "z": 1, "a": {"d": 1, "c": [{}]}, "metadata": {"x": 1},
            "rows": [{"object": {"metadata": {"b": 1, "a": 2}, "kind": "K"}, "cells": [1, "b"]}]});
        let text = to_string(&table);
        assert_eq!(
            text,
            r#"{"kind":"Table","metadata":{"x":1},"rows":[{"cells":[1,"b"],"object":{"kind":"K","metadata":{"a":2,"b":1}}}],"a":{"c":[{}],"d":1},"z":1}"#
        );
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), table);
        let pod = json!({"kind": "Pod", "apiVersion": "v1"});
        assert_eq!(to_string(&pod), pod.to_string());
    }
}
