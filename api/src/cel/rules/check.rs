//! Validates the CEL rules of a CustomResourceDefinition, with upstream's messages and field paths.

use super::EXTENSION;
use super::rule::{compile, compile_message, env};
use super::shape::{Shape, embedded, shape};
use crate::error::FieldError;
use crate::object::list;
use rkube_cel::{ObjectTable, ObjectTypes};
use serde_json::{Value as Json, json};
use std::sync::Arc;

/// The name of the type of `self` at the root.
pub const ROOT_TYPE: &str = "selfType";
/// The cost limit of one rule, summed over all values that it is evaluated for.
const RULE_COST_LIMIT: u64 = 10_000_000;
/// The cost limit of all rules of a schema.
const TOTAL_COST_LIMIT: u64 = 100_000_000;
/// How many of the most expensive rules are reported when the total exceeds the limit.
const MAX_REPORTED_RULES: usize = 4;
/// The maximum size of a request, in bytes.
const MAX_REQUEST_BYTES: u64 = 3 * 1024 * 1024;
const REASONS: [&str; 4] =
    ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];

struct Check {
    errors: Vec<FieldError>,
    /// Cost and path of each expression.
    costs: Vec<(u64, String)>,
    table: Arc<dyn ObjectTypes>,
}

/// A node of the schema, with its context.
#[derive(Clone)]
struct SchemaNode<'s> {
    schema: &'s Json,
    shape: Option<Arc<Shape>>,
    path: String,
    /// The maximum number of occurrences in one object; `None` if unbounded.
    cardinality: Option<u64>,
    /// The path of the enclosing list that prevents correlation with `oldSelf`.
    uncorrelatable: Option<String>,
}

/// Validates all rules of a schema. `path` is the schema's field path, such as
/// `spec.versions[0].schema.openAPIV3Schema`.
pub fn check(schema: &Json, path: &str) -> Vec<FieldError> {
    let mut table = ObjectTable::default();
    let shape = shape(schema, true, ROOT_TYPE, &mut table);
    let mut check = Check { errors: Vec::new(), costs: Vec::new(), table: Arc::new(table) };
    check.place(&SchemaNode {
        schema,
        shape,
        path: path.into(),
        cardinality: Some(1),
        uncorrelatable: None,
    });
    check.total(path);
    check.errors
}

impl<'s> SchemaNode<'s> {
    fn below(&self, schema: &'s Json, shape: Option<&Arc<Shape>>, path: String) -> SchemaNode<'s> {
        SchemaNode { schema, shape: shape.cloned(), path, ..self.clone() }
    }

    /// Multiplies the cardinality by `maxItems` or `maxProperties`.
    fn times(mut self, most: &Json) -> Self {
        let most = most.as_i64().map(|n| u64::try_from(n).unwrap_or(0));
        self.cardinality = self.cardinality.zip(most).map(|(a, b)| a.saturating_mul(b));
        self
    }

    /// Marks values below `path` as uncorrelatable with the old object.
    fn without_old(mut self, path: &str) -> Self {
        self.uncorrelatable.get_or_insert_with(|| path.into());
        self
    }
}

impl Check {
    fn invalid(&mut self, path: String, value: impl Into<Json>, detail: impl Into<String>) {
        let value = value.into();
        let detail = detail.into();
        self.errors.push(FieldError::Invalid { path, value, detail });
    }

    fn place(&mut self, place: &SchemaNode<'_>) {
        self.rules(place);
        let SchemaNode { schema, shape, path, .. } = place;
        let element = shape.as_ref().and_then(|s| s.element());
        if let Some(properties) = schema["properties"].as_object() {
            for (name, below) in properties {
                let shape = shape.as_ref().and_then(|s| s.property(name));
                let at = format!("{path}.properties[{name}]");
                self.place(&place.below(below, shape, at));
            }
        }
        if schema["additionalProperties"].is_object() {
            let at = format!("{path}.additionalProperties");
            let below = place.below(&schema["additionalProperties"], element, at);
            self.place(&below.times(&schema["maxProperties"]));
        }
        if schema["items"].is_object() {
            let below = place.below(&schema["items"], element, format!("{path}.items"));
            let below = below.times(&schema["maxItems"]);
            let is_map = schema["x-kubernetes-list-type"] == "map";
            self.place(&if is_map { below } else { below.without_old(path) });
        }
        for (i, below) in list(&schema["allOf"]).iter().enumerate() {
            self.place(&place.below(below, shape.as_ref(), format!("{path}.allOf[{i}]")));
        }
    }

    fn rules(&mut self, place: &SchemaNode<'_>) {
        let rules = place.schema[EXTENSION].as_array().into_iter().flatten();
        for (i, rule) in rules.enumerate() {
            let path = format!("{}.{EXTENSION}[{i}]", place.path);
            let before = self.errors.len();
            self.form(place, rule, &path);
            let text = rule["rule"].as_str().unwrap_or_default();
            if text.trim().is_empty() || self.errors.len() > before {
                continue;
            }
            match &place.shape {
                Some(shape) => self.rule(place, &Arc::clone(shape), rule, &path),
                None => {
                    let detail = "rule declared on schema that does not support validation rules";
                    let ty = place.schema["type"].as_str().unwrap_or_default();
                    let unknown = place.schema["x-kubernetes-preserve-unknown-fields"] == true;
                    let detail = format!(
                        "{detail} type: '{ty}' x-kubernetes-preserve-unknown-fields: '{unknown}'"
                    );
                    self.invalid(format!("{path}.rule"), shown(rule), detail);
                }
            }
        }
    }

    /// Validates a rule's fields without compiling it.
    fn form(&mut self, place: &SchemaNode<'_>, rule: &Json, path: &str) {
        let text = |key: &str| rule[key].as_str().unwrap_or_default();
        let blank =
            |key: &str| rule[key].as_str().is_some_and(|t| !t.is_empty() && t.trim().is_empty());
        let at = |key: &str| format!("{path}.{key}");
        if text("rule").trim().is_empty() {
            let detail = "rule is not specified".into();
            self.errors.push(FieldError::Required { path: at("rule"), detail });
        }
        if blank("message") {
            self.invalid(at("message"), text("message"), "message must be non-empty if specified");
        } else if text("message").trim().contains('\n') {
            self.invalid(at("message"), text("message"), "message must not contain line breaks");
        } else if text("rule").trim().contains('\n') && text("message").is_empty() {
            let detail = "message must be specified if rule contains line breaks".into();
            self.errors.push(FieldError::Required { path: at("message"), detail });
        }
        if blank("messageExpression") {
            let detail = "messageExpression must be non-empty if specified".into();
            self.errors.push(FieldError::Required { path: at("messageExpression"), detail });
        }
        if let Some(reason) = rule["reason"].as_str().filter(|r| !REASONS.contains(r)) {
            self.errors.push(FieldError::NotSupported {
                path: at("reason"),
                value: reason.into(),
                supported: REASONS.map(String::from).into(),
            });
        }
        if blank("fieldPath") {
            let detail = "fieldPath must be non-empty if specified";
            self.invalid(at("fieldPath"), text("fieldPath"), detail);
        } else if text("fieldPath").contains('\n') {
            let detail = "fieldPath must not contain line breaks";
            self.invalid(at("fieldPath"), text("fieldPath"), detail);
        } else if !text("fieldPath").is_empty() && !is_path(place.schema, text("fieldPath")) {
            let detail = "fieldPath must be a valid path";
            self.invalid(at("fieldPath"), text("fieldPath"), detail);
        }
    }

    fn rule(&mut self, place: &SchemaNode<'_>, shape: &Shape, rule: &Json, path: &str) {
        let optional_old = rule["optionalOldSelf"] == true;
        let env = env(shape, &self.table, optional_old);
        let at = format!("{path}.rule");
        let text = rule["rule"].as_str().unwrap_or_default();
        match compile(&env, text) {
            Err(why) => self.invalid(at, shown(rule), why),
            Ok(program) => {
                let cost = place.cost(program.estimate(&env).max, shape);
                self.cost("estimated rule cost", cost, &at);
                let uses_old = program.mentions("oldSelf");
                if let Some(within) = place.uncorrelatable.as_ref()
                    && uses_old
                {
                    let detail = format!(
                        "oldSelf cannot be used on the uncorrelatable portion of the schema within {within}"
                    );
                    self.invalid(at, text, detail);
                }
                if optional_old && !uses_old {
                    let detail = "may not be set if oldSelf is not used in rule";
                    self.invalid(format!("{path}.optionalOldSelf"), true, detail);
                }
            }
        }
        let Some(message) = rule["messageExpression"].as_str().filter(|m| !m.is_empty()) else {
            return;
        };
        let at = format!("{path}.messageExpression");
        match compile_message(&env, message) {
            Err(why) => self.invalid(at, shown(rule), why),
            // As upstream, the cost is counted once, not multiplied by the cardinality.
            Ok(program) => {
                let cost = program.estimate(&env).max;
                self.cost("estimated messageExpression cost", cost, &at);
            }
        }
    }

    fn cost(&mut self, what: &str, cost: u64, path: &str) {
        if cost > RULE_COST_LIMIT {
            let detail = exceeds(what, cost, RULE_COST_LIMIT);
            self.errors.push(FieldError::Forbidden { path: path.into(), detail });
        }
        self.costs.push((cost, path.into()));
    }

    fn total(&mut self, path: &str) {
        let total = self.costs.iter().fold(0u64, |sum, (cost, _)| sum.saturating_add(*cost));
        if total <= TOTAL_COST_LIMIT {
            return;
        }
        self.costs.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
        let named = self.costs.iter().take(MAX_REPORTED_RULES).filter(|(cost, _)| *cost > 0);
        let detail = "contributed to estimated rule & messageExpression cost total exceeding cost limit for entire OpenAPIv3 schema";
        let named = named
            .map(|(_, path)| FieldError::Forbidden { path: path.clone(), detail: detail.into() });
        self.errors.extend(named);
        let what = "x-kubernetes-validations estimated rule & messageExpression cost total for entire OpenAPIv3 schema";
        let detail = exceeds(what, total, TOTAL_COST_LIMIT);
        self.errors.push(FieldError::Forbidden { path: path.into(), detail });
    }
}

impl SchemaNode<'_> {
    /// The cost of an expression over all occurrences of this node.
    fn cost(&self, once: u64, shape: &Shape) -> u64 {
        let most = self.cardinality.unwrap_or(MAX_REQUEST_BYTES / (shape.declared.min_size + 1));
        once.saturating_mul(most)
    }
}

fn exceeds(what: &str, cost: u64, limit: u64) -> String {
    let factor = cost as f64 / limit as f64;
    let factor = if factor > 100.0 {
        "more than 100x".into()
    } else if factor < 1.5 {
        format!("{factor:.6}x")
    } else {
        format!("{factor:.1}x")
    };
    format!(
        "{what} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared)"
    )
}

/// A rule as upstream's errors print it: all fields of its internal type.
fn shown(rule: &Json) -> Json {
    let or = |key: &str, none: Json| rule.get(key).cloned().unwrap_or(none);
    json!({
        "Rule": or("rule", "".into()), "Message": or("message", "".into()),
        "MessageExpression": or("messageExpression", "".into()),
        "Reason": or("reason", Json::Null), "FieldPath": or("fieldPath", "".into()),
        "OptionalOldSelf": or("optionalOldSelf", Json::Null),
    })
}

/// Whether a `fieldPath` such as `.a.b` or `.a['b.c']` refers to a field of the schema.
fn is_path(schema: &Json, path: &str) -> bool {
    let mut at = schema;
    let mut rest = path;
    while !rest.is_empty() {
        let (name, after) = if let Some(quoted) = rest.strip_prefix("['") {
            let Some((name, after)) = quoted.split_once("']") else { return false };
            (name, after)
        } else if let Some(plain) = rest.strip_prefix('.') {
            plain.split_at(plain.find(['.', '[']).unwrap_or(plain.len()))
        } else {
            return false;
        };
        let next = match (&at["properties"], &at["additionalProperties"]) {
            (Json::Object(properties), _) => properties.get(name),
            (_, values @ Json::Object(_)) => Some(values),
            _ => None,
        };
        let Some(next) = next else { return false };
        at = next;
        rest = after;
    }
    // An embedded resource has metadata even if the schema does not declare it.
    !(embedded(at) && at.is_null())
}
