//! Parses the webhooks of a configuration and matches requests against them.

use super::super::attributes::{Attributes, Operation};
use crate::outbound::webhook_client::{CallError, Target};
use rkube_api::ApiError;
use rkube_api::registry::Kind;
use rkube_api::selector::LabelSelector;
use rkube_store::Object;
use serde_json::Value;
use std::time::Duration;

/// A parsed admission webhook.
pub struct Hook {
    /// A unique ID made of the configuration name, the webhook name and its index.
    pub id: String,
    pub name: String,
    /// The webhook's endpoint.
    pub target: Result<Target, CallError>,
    /// Whether `failurePolicy` is `Ignore`.
    pub ignores_failure: bool,
    /// Whether it is called again if a later plugin changes the object.
    pub reinvocable: bool,
    /// Whether it has no side effects on a dry run.
    pub dry_run_safe: bool,
    pub timeout: Duration,
    /// The AdmissionReview versions that it accepts, in order of preference.
    pub versions: Vec<String>,
    /// The CEL match conditions, as name and expression.
    pub conditions: Vec<(String, String)>,
    rules: Vec<Rule>,
    equivalent: bool,
    namespaces: Result<LabelSelector, String>,
    objects: Result<LabelSelector, String>,
}

/// A `RuleWithOperations`: the operations and resources that a webhook or policy matches.
pub struct Rule {
    operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    resources: Vec<String>,
    scope: String,
}

fn words(value: &Value) -> Vec<String> {
    let list = value.as_array().into_iter().flatten();
    list.filter_map(|w| w.as_str().map(str::to_owned)).collect()
}

fn has(list: &[String], word: &str) -> bool {
    list.iter().any(|w| w == "*" || w == word)
}

impl Rule {
    pub fn parse(rule: &Value) -> Self {
        Rule {
            operations: words(&rule["operations"]),
            groups: words(&rule["apiGroups"]),
            versions: words(&rule["apiVersions"]),
            resources: words(&rule["resources"]),
            scope: rule["scope"].as_str().unwrap_or("*").to_owned(),
        }
    }

    /// Whether the rule matches this operation on the resource of `kind`.
    pub fn covers(&self, operation: Operation, kind: &Kind, a: &Attributes<'_>) -> bool {
        has(&self.operations, operation.as_str())
            && has(&self.groups, &kind.group)
            && has(&self.versions, &kind.version)
            && self.in_scope(a)
            && self.resources.iter().any(|r| covers_resource(r, &kind.plural, a.subresource))
    }

    fn in_scope(&self, a: &Attributes<'_>) -> bool {
        match self.scope.as_str() {
            // A Namespace counts as cluster-scoped.
            "Namespaced" => a.kind.namespaced,
            "Cluster" => !a.kind.namespaced,
            _ => true,
        }
    }
}

fn covers_resource(pattern: &str, plural: &str, subresource: &str) -> bool {
    let (main, sub) = pattern.split_once('/').unwrap_or((pattern, ""));
    (main == "*" || main == plural) && (sub == "*" || sub == subresource)
}

impl Hook {
    /// The webhooks of a stored configuration; empty if it cannot be parsed.
    pub fn all(object: &Object) -> Vec<Hook> {
        let config: Value = serde_json::from_slice(&object.json()).unwrap_or_default();
        let list = config["webhooks"].as_array().cloned().unwrap_or_default();
        let read = |(i, hook): (usize, &Value)| Hook::parse(&object.key.name, i, hook);
        list.iter().enumerate().map(read).collect()
    }

    fn parse(config: &str, index: usize, hook: &Value) -> Hook {
        let text = |key: &str| hook[key].as_str().unwrap_or("");
        let selector = |key: &str| LabelSelector::from_value(&hook[key]).map_err(|e| e.to_string());
        let seconds = hook["timeoutSeconds"].as_u64().unwrap_or(10);
        let conditions = hook["matchConditions"].as_array().into_iter().flatten();
        let word = |c: &Value, key: &str| c[key].as_str().unwrap_or("").to_owned();
        Hook {
            id: format!("{config}/{}/{index}", text("name")),
            name: text("name").into(),
            target: Target::parse(&hook["clientConfig"]),
            ignores_failure: text("failurePolicy") == "Ignore",
            reinvocable: text("reinvocationPolicy") == "IfNeeded",
            dry_run_safe: matches!(text("sideEffects"), "None" | "NoneOnDryRun"),
            timeout: Duration::from_secs(seconds.clamp(1, 30)),
            versions: words(&hook["admissionReviewVersions"]),
            conditions: conditions.map(|c| (word(c, "name"), word(c, "expression"))).collect(),
            rules: hook["rules"].as_array().into_iter().flatten().map(Rule::parse).collect(),
            equivalent: text("matchPolicy") != "Exact",
            namespaces: selector("namespaceSelector"),
            objects: selector("objectSelector"),
        }
    }

    /// The kind (API version) in which the request matches the webhook, or `None` if it does not match. `others`
    /// returns the equivalent kinds in other versions or groups.
    ///
    /// # Errors
    ///
    /// 500 for an invalid selector.
    pub fn matching_kind<'k>(
        &self,
        a: &Attributes<'k>,
        others: impl Fn() -> Vec<&'k Kind>,
        namespace_labels: Option<&Value>,
    ) -> Result<Option<&'k Kind>, ApiError> {
        let covers = |kind: &Kind| self.rules.iter().any(|r| r.covers(a.operation, kind, a));
        let kind = if covers(a.kind) {
            Some(a.kind)
        } else if self.equivalent {
            others().into_iter().find(|k| covers(k))
        } else {
            None
        };
        let Some(kind) = kind else { return Ok(None) };
        let fits = in_namespaces(readable(&self.namespaces)?, namespace_labels)
            && of_objects(readable(&self.objects)?, a);
        Ok(fits.then_some(kind))
    }

    /// Whether the webhook has a namespace selector that needs the namespace's labels.
    pub fn selects_namespaces(&self) -> bool {
        !matches!(&self.namespaces, Ok(selector) if selector.selects_everything())
    }
}

pub(in crate::admission) fn readable(
    selector: &Result<LabelSelector, String>,
) -> Result<&LabelSelector, ApiError> {
    selector.as_ref().map_err(ApiError::internal)
}

pub(in crate::admission) fn in_namespaces(
    selector: &LabelSelector,
    labels: Option<&Value>,
) -> bool {
    // A cluster-scoped object matches every namespace selector.
    selector.selects_everything() || labels.is_none_or(|l| matches(selector, l))
}

/// As in upstream, the selector matches if either the old or the new object does.
pub(in crate::admission) fn of_objects(selector: &LabelSelector, a: &Attributes<'_>) -> bool {
    let labelled = |v: &Value| v.is_object() && matches(selector, &v["metadata"]["labels"]);
    selector.selects_everything() || labelled(&a.object) || labelled(a.old)
}

fn matches(selector: &LabelSelector, labels: &Value) -> bool {
    let labels: std::collections::BTreeMap<String, String> = labels
        .as_object()
        .into_iter()
        .flatten()
        .map(|(k, v)| (k.clone(), v.as_str().unwrap_or("").to_owned()))
        .collect();
    selector.matches(&labels)
}

#[cfg(test)]
mod tests {
    use super::covers_resource;

    #[test]
    fn resource_patterns_match_resources_and_subresources() {
        for (pattern, plural, sub, covers) in [
            ("*", "pods", "", true),
            ("*", "pods", "status", false),
            ("*/*", "pods", "status", true),
            ("*/*", "pods", "", true),
            ("pods/*", "pods", "exec", true),
            ("pods", "pods", "", true),
            ("pods", "pods", "exec", false),
            ("*/scale", "deployments", "scale", true),
            ("*/scale", "deployments", "", false),
        ] {
            assert_eq!(covers_resource(pattern, plural, sub), covers, "{pattern} {plural}/{sub}");
        }
    }
}
