//! Tests of rule validation and evaluation, against upstream's messages.

use super::*;
use serde_json::json;

const PATH: &str = "spec.validation.openAPIV3Schema";

fn spec(extra: Json) -> Json {
    let mut spec = json!({"type": "object", "properties": {
        "x": {"type": "integer"}, "y": {"type": "integer"}, "name": {"type": "string"},
        "list": {"type": "array", "items": {"type": "string"}},
        "small": {"type": "array", "maxItems": 10, "items": {"type": "string", "maxLength": 20}},
        "in-use": {"type": "boolean"}, "when": {"type": "string", "format": "date-time"},
        "port": {"x-kubernetes-int-or-string": true}, "ratio": {"type": "number"},
        "namespace": {"type": "string"}, "const": {"type": "object", "properties": {
            "continue": {"type": "boolean"}}},
        "rows": {"type": "array", "x-kubernetes-list-type": "map",
            "x-kubernetes-list-map-keys": ["id"], "maxItems": 5,
            "items": {"type": "object", "properties": {"id": {"type": "string"}, "v": {"type": "integer"}}}},
    }});
    for (key, value) in extra.as_object().unwrap() {
        spec[key] = value.clone();
    }
    json!({"type": "object", "properties": {"spec": spec}})
}

fn with_rule(rule: Json) -> Json {
    spec(json!({"x-kubernetes-validations": [rule]}))
}

fn rule_errors(schema: &Json) -> Vec<String> {
    check(schema, PATH).iter().map(ToString::to_string).collect()
}

#[test]
fn invalid_rules_are_rejected_with_upstream_messages() {
    let at = format!("{PATH}.properties[spec].x-kubernetes-validations[0]");
    for (rule, words) in [
        (
            json!({"rule": "self.z == 100"}),
            "compilation failed: ERROR: <input>:1:5: undefined field 'z'\n | self.z == 100\n | ....^",
        ),
        (json!({"rule": "self.x = 100"}), "compilation failed: ERROR: <input>:1:8: Syntax error"),
        (json!({"rule": "self.x + 1"}), "cel expression must evaluate to a bool"),
        (json!({"rule": ""}), ".rule: Required value: rule is not specified"),
        (
            json!({"rule": "true", "message": "a\nb"}),
            ".message: Invalid value: \"a\\nb\": message must not contain line breaks",
        ),
        (json!({"rule": "true\n"}), ""),
        (
            json!({"rule": "true &&\ntrue"}),
            ".message: Required value: message must be specified if rule contains line breaks",
        ),
        (json!({"rule": "true", "reason": "No"}), ".reason: Unsupported value: \"No\""),
        (
            json!({"rule": "true", "fieldPath": ".no"}),
            ".fieldPath: Invalid value: \".no\": fieldPath must be a valid path",
        ),
        (
            json!({"rule": "true", "fieldPath": ".x", "messageExpression": "1"}),
            ".messageExpression: Invalid value: ",
        ),
        (
            json!({"rule": "self.list.all(a, self.list.all(b, a == b))"}),
            ".rule: Forbidden: estimated rule cost exceeds budget by factor of more than 100x (try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared)",
        ),
        (json!({"rule": "self.small.all(a, self.small.all(b, a == b))"}), ""),
        (
            json!({"rule": "true", "optionalOldSelf": true}),
            ".optionalOldSelf: Invalid value: true: may not be set if oldSelf is not used in rule",
        ),
        (json!({"rule": "self.x >= oldSelf.x"}), ""),
        (
            json!({"rule": "!oldSelf.hasValue() || oldSelf.value().x <= self.x", "optionalOldSelf": true}),
            "",
        ),
        (
            json!({"rule": "self.in__dash__use && self.when < timestamp('2030-01-01T00:00:00Z')"}),
            "",
        ),
    ] {
        let found = rule_errors(&with_rule(rule.clone()));
        if words.is_empty() {
            assert!(found.is_empty(), "{rule}: {found:?}");
        } else {
            // A rule over the per-rule limit also exceeds the total limit.
            let expected = if words.contains("more than 100x") { 3 } else { 1 };
            assert_eq!(found.len(), expected, "{rule}: {found:?}");
            assert!(found[0].starts_with(&at) && found[0].contains(words), "{rule}: {}", found[0]);
        }
    }
}

#[test]
fn old_self_is_rejected_in_uncorrelatable_lists() {
    let rule = json!([{"rule": "self == oldSelf"}]);
    let mut schema = spec(json!({}));
    schema["properties"]["spec"]["properties"]["small"]["items"]["x-kubernetes-validations"] =
        rule.clone();
    let words = "oldSelf cannot be used on the uncorrelatable portion of the schema within spec.validation.openAPIV3Schema.properties[spec].properties[small]";
    let found = rule_errors(&schema);
    assert!(found.len() == 1 && found[0].contains(words), "{found:?}");
    let mut schema = spec(json!({}));
    schema["properties"]["spec"]["properties"]["rows"]["items"]["x-kubernetes-validations"] = rule;
    assert_eq!(rule_errors(&schema), Vec::<String>::new());
}

#[test]
fn total_rule_cost_is_limited() {
    let rule =
        |n: usize| json!({"rule": format!("self.list.all(a, a.size() < {n})"), "message": "m"});
    let rules: Vec<Json> = (0..40).map(rule).collect();
    let found = rule_errors(&spec(json!({"x-kubernetes-validations": rules})));
    assert!(found.iter().any(|f| f.contains("contributed to estimated rule")), "{found:?}");
    assert!(found.last().unwrap().starts_with(&format!("{PATH}: Forbidden: ")), "{found:?}");
    let shallow = rule_errors(&with_rule(json!({"rule": "self.list.all(a, a.startsWith('abc'))"})));
    assert!(shallow.is_empty(), "{shallow:?}");
}

fn errors(rules: Json, new: Json, old: Option<Json>) -> (Vec<String>, Vec<String>) {
    let schema = spec(json!({"x-kubernetes-validations": rules}));
    let rules = Rules::compile(&schema).unwrap();
    let mut warnings = Vec::new();
    let old = old.map(|old| json!({"spec": old}));
    let errors = rules.validate(&json!({"spec": new}), old.as_ref(), &mut warnings);
    (errors.iter().map(ToString::to_string).collect(), warnings)
}

#[test]
fn objects_are_validated_against_rules() {
    for (rule, new, words) in [
        (json!({"rule": "self.x + self.y > 0"}), json!({"x": 1, "y": 0}), ""),
        (
            json!({"rule": "self.x + self.y > 0"}),
            json!({"x": 0, "y": 0}),
            "spec: Invalid value: \"object\": failed rule: self.x + self.y > 0",
        ),
        (
            json!({"rule": "self.x > 0", "message": " no "}),
            json!({"x": 0}),
            "spec: Invalid value: \"object\": no",
        ),
        (
            json!({"rule": "self.x > 0", "messageExpression": "'x is %d'.format([self.x])"}),
            json!({"x": 0}),
            "spec: Invalid value: \"object\": x is 0",
        ),
        (
            json!({"rule": "self.x > 0", "fieldPath": ".x", "reason": "FieldValueForbidden"}),
            json!({"x": 0}),
            "spec.x: Forbidden: failed rule: self.x > 0",
        ),
        (
            json!({"rule": "self.x > 0"}),
            json!({}),
            "spec: Invalid value: \"object\": no such key: x evaluating rule: self.x > 0",
        ),
        (
            json!({"rule": "self.port < 3"}),
            json!({"port": "a"}),
            "spec: Invalid value: \"object\": 'no such overload': call arguments did not match a supported operator, function or macro signature for rule: self.port < 3",
        ),
        (json!({"rule": "self.ratio == 1.0"}), json!({"ratio": 1}), ""),
        (
            json!({"rule": "self.when.getFullYear() == 2020"}),
            json!({"when": "2020-02-03T04:05:06Z"}),
            "",
        ),
        (json!({"rule": "self.in__dash__use"}), json!({"in-use": true}), ""),
        (json!({"rule": "self.namespace == self.__namespace__"}), json!({"namespace": "a"}), ""),
        (
            json!({"rule": "!has(self.const.continue) && !self.?const.continue.hasValue()"}),
            json!({"const": {}}),
            "",
        ),
        (
            json!({"rule": "self.?const.?continue.orValue(false)"}),
            json!({"const": {"continue": true}}),
            "",
        ),
        (
            json!({"rule": "type(self.port) == string ? self.port == 'a' : self.port == 1"}),
            json!({"port": 1}),
            "",
        ),
    ] {
        let (found, _) = errors(json!([rule]), new, None);
        let wanted: Vec<&str> = Some(words).filter(|w| !w.is_empty()).into_iter().collect();
        assert_eq!(found, wanted, "{rule}");
    }
}

#[test]
fn errors_show_scalar_values() {
    let schema = json!({"type": "object", "properties": {"n": {"type": "string",
        "x-kubernetes-validations": [{"rule": "self.size() < 2"}]}}});
    let found = Rules::compile(&schema).unwrap().validate(&json!({"n": "abc"}), None, &mut vec![]);
    assert_eq!(found[0].to_string(), "n: Invalid value: \"abc\": failed rule: self.size() < 2");
}

#[test]
fn updates_apply_transition_rules_and_ratcheting() {
    let grows = json!([{"rule": "self.x >= oldSelf.x"}]);
    assert!(errors(grows.clone(), json!({"x": 1}), None).0.is_empty());
    assert!(errors(grows.clone(), json!({"x": 2}), Some(json!({"x": 1}))).0.is_empty());
    assert_eq!(errors(grows, json!({"x": 0}), Some(json!({"x": 1}))).0.len(), 1);
    let optional = json!([{"rule": "oldSelf.hasValue() || self.x == 1", "optionalOldSelf": true}]);
    assert_eq!(errors(optional.clone(), json!({"x": 0}), None).0.len(), 1);
    assert!(errors(optional, json!({"x": 0}), Some(json!({"x": 0}))).0.is_empty());
    let plain = json!([{"rule": "self.x > 5"}]);
    let (found, warnings) = errors(plain.clone(), json!({"x": 1}), Some(json!({"x": 1})));
    assert!(found.is_empty() && warnings.len() == 1, "{found:?}");
    assert_eq!(errors(plain, json!({"x": 2}), Some(json!({"x": 1}))).0.len(), 1);
}

#[test]
fn old_self_is_matched_by_list_map_key() {
    let mut schema = spec(json!({}));
    schema["properties"]["spec"]["properties"]["rows"]["items"]["x-kubernetes-validations"] =
        json!([{"rule": "self.v >= oldSelf.v"}]);
    let rules = Rules::compile(&schema).unwrap();
    let rows = |rows: Json| json!({"spec": {"rows": rows}});
    let old = rows(json!([{"id": "a", "v": 1}, {"id": "b", "v": 5}]));
    let new = rows(json!([{"id": "b", "v": 4}, {"id": "c", "v": 0}]));
    let found = rules.validate(&new, Some(&old), &mut vec![]);
    assert_eq!(found.len(), 1);
    assert_eq!(found[0].path(), "spec.rows[0]");
}

#[test]
fn old_self_is_available_in_atomic_maps() {
    let name = json!({"type": "string", "x-kubernetes-validations": [{"rule": "self == oldSelf"}]});
    let schema = json!({"type": "object", "properties": {"owner": {
        "type": "object", "x-kubernetes-map-type": "atomic", "properties": {"name": name}}}});
    let owner = |name: &str| json!({"owner": {"name": name}});
    let rules = Rules::compile(&schema).unwrap();
    let found = rules.validate(&owner("b"), Some(&owner("a")), &mut vec![]);
    assert_eq!(found[0].path(), "owner.name");
    assert!(rules.validate(&owner("a"), Some(&owner("a")), &mut vec![]).is_empty());
}

#[test]
fn evaluation_stops_at_the_cost_limit() {
    let costly =
        json!({"rule": "self.list.all(a, self.list.all(b, a.size() >= 0 && b.size() >= 0))"});
    let list: Vec<String> = (0..1000).map(|i| i.to_string()).collect();
    let (found, _) = errors(json!([costly, {"rule": "false"}]), json!({"list": list}), None);
    let words = "'operation cancelled: actual cost limit exceeded': no further validation rules will be run due to call cost exceeds limit for rule:";
    assert!(found.len() == 1 && found[0].contains(words), "{found:?}");
}

#[test]
fn schema_without_rules_compiles_to_none() {
    assert!(Rules::compile(&spec(json!({}))).is_none());
    assert!(Rules::compile(&json!({})).is_none());
}
