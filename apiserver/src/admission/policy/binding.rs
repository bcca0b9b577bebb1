//! Parses admission policies and their bindings, matches requests against them, and resolves their parameters.

use super::super::attributes::Attributes;
use super::super::webhook::hook::{Rule, in_namespaces, of_objects, readable};
use crate::admission::PluginContext;
use crate::crd::versions;
use rkube_api::ApiError;
use rkube_api::cel::policy::{Mutating, Validating};
use rkube_api::object;
use rkube_api::registry::Kind;
use rkube_api::selector::LabelSelector;
use rkube_store::{Key, Object, Scope};
use serde_json::{Map, Value};
use std::sync::Arc;

/// The match constraints of a policy or binding.
pub struct Match {
    /// Each rule with its resource names. An empty list of names matches all objects.
    rules: Vec<(Rule, Vec<String>)>,
    excluded: Vec<(Rule, Vec<String>)>,
    equivalent: bool,
    namespaces: Result<LabelSelector, String>,
    objects: Result<LabelSelector, String>,
}

impl Match {
    fn parse(resources: &Value) -> Self {
        let rules = |key: &str| {
            let list = resources[key].as_array().into_iter().flatten();
            list.map(|rule| (Rule::parse(rule), names(rule))).collect()
        };
        // A missing selector matches everything.
        let selector = |key: &str| match &resources[key] {
            Value::Null => LabelSelector::from_value(&Value::Object(Map::new())),
            given => LabelSelector::from_value(given),
        };
        let selector = |key: &str| selector(key).map_err(|e| e.to_string());
        Match {
            rules: rules("resourceRules"),
            excluded: rules("excludeResourceRules"),
            equivalent: resources["matchPolicy"] != "Exact",
            namespaces: selector("namespaceSelector"),
            objects: selector("objectSelector"),
        }
    }

    /// The kind (API version) in which the request matches, or `None` if it does not match. An empty list of rules
    /// matches every request.
    ///
    /// # Errors
    ///
    /// 500 for an invalid selector.
    pub fn matching_kind<'k>(
        &self,
        a: &Attributes<'k>,
        others: &[&'k Kind],
        labels: Option<&Value>,
    ) -> Result<Option<&'k Kind>, ApiError> {
        let covers = |list: &[(Rule, Vec<String>)], kind: &Kind| {
            list.iter().any(|(rule, names)| {
                (names.is_empty() || names.contains(&a.name)) && rule.covers(a.operation, kind, a)
            })
        };
        let equivalent_kinds = if self.equivalent { others } else { &[] };
        let candidates = || std::iter::once(a.kind).chain(equivalent_kinds.iter().copied());
        let fits = in_namespaces(readable(&self.namespaces)?, labels)
            && of_objects(readable(&self.objects)?, a)
            && !candidates().any(|kind| covers(&self.excluded, kind));
        Ok(match (fits, self.rules.is_empty()) {
            (false, _) => None,
            (true, true) => Some(a.kind),
            (true, false) => candidates().find(|kind| covers(&self.rules, kind)),
        })
    }
}

fn names(rule: &Value) -> Vec<String> {
    let list = rule["resourceNames"].as_array().into_iter().flatten();
    list.filter_map(|n| n.as_str().map(str::to_owned)).collect()
}

/// The compiled CEL expressions of a policy.
pub enum Expressions {
    Validating(Validating),
    Mutating(Mutating),
}

/// A policy with its bindings.
pub struct Policy {
    pub name: String,
    pub matches: Match,
    pub expressions: Expressions,
    pub bindings: Vec<Binding>,
    pub fails_open: bool,
    /// The API version and kind from `paramKind`.
    param_kind: Option<(String, String)>,
}

pub struct Binding {
    pub name: String,
    pub matches: Match,
    pub actions: Vec<String>,
    param: Value,
}

fn json(object: &Object) -> Value {
    serde_json::from_slice(&object.json()).unwrap_or_default()
}

impl Policy {
    /// Parses the stored policies and returns those that have a binding.
    pub fn all(policies: &[&Object], bindings: &[&Object], mutating: bool) -> Vec<Policy> {
        let bindings: Vec<(String, Binding)> =
            bindings.iter().map(|b| Binding::parse(&json(b))).collect();
        let mut all: Vec<Policy> =
            policies.iter().map(|p| Policy::parse(&json(p), mutating)).collect();
        for (policy, binding) in bindings {
            if let Some(policy) = all.iter_mut().find(|p| p.name == policy) {
                policy.bindings.push(binding);
            }
        }
        all.retain(|policy| !policy.bindings.is_empty());
        all
    }

    fn parse(object: &Value, mutating: bool) -> Policy {
        let spec = &object["spec"];
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let kind = &spec["paramKind"];
        Policy {
            name: object::name(object).into(),
            matches: Match::parse(&spec["matchConstraints"]),
            expressions: if mutating {
                Expressions::Mutating(Mutating::parse(spec))
            } else {
                Expressions::Validating(Validating::parse(spec))
            },
            bindings: Vec::new(),
            fails_open: spec["failurePolicy"] == "Ignore",
            param_kind: kind.is_object().then(|| (text(&kind["apiVersion"]), text(&kind["kind"]))),
        }
    }

    /// The parameters of a binding, or a single null if it takes none.
    ///
    /// # Errors
    ///
    /// The reason, and whether the policy (`true`) or the binding is misconfigured.
    pub async fn params(
        &self,
        context: &PluginContext,
        binding: &Binding,
        a: &Attributes<'_>,
    ) -> Result<Vec<Value>, (bool, String)> {
        let Some((version, name)) = &self.param_kind else { return Ok(vec![Value::Null]) };
        if binding.param.is_null() {
            return Ok(vec![Value::Null]);
        }
        let (group, short) = version.split_once('/').unwrap_or(("", version));
        let snapshot = context.served.refresh(&context.storage);
        let kind = snapshot.registry.kind(group, short, name).ok_or_else(|| {
            let what = format!("{version}, Kind={name}");
            (true, format!("failed to find resource referenced by paramKind: '{what}'"))
        })?;
        let found = binding.collect(context, kind, a).await.map_err(|why| (false, why))?;
        if found.is_empty() && binding.param["parameterNotFoundAction"] == "Deny" {
            let why = "no params found for policy binding with `Deny` parameterNotFoundAction";
            return Err((false, why.into()));
        }
        Ok(found)
    }
}

impl Binding {
    fn parse(object: &Value) -> (String, Binding) {
        let spec = &object["spec"];
        let actions = spec["validationActions"].as_array().into_iter().flatten();
        let binding = Binding {
            name: object::name(object).into(),
            matches: Match::parse(&spec["matchResources"]),
            actions: actions.filter_map(|a| a.as_str().map(str::to_owned)).collect(),
            param: spec["paramRef"].clone(),
        };
        (spec["policyName"].as_str().unwrap_or_default().into(), binding)
    }

    async fn collect(
        &self,
        context: &PluginContext,
        kind: &Kind,
        a: &Attributes<'_>,
    ) -> Result<Vec<Value>, String> {
        let text = |key: &str| self.param[key].as_str().unwrap_or_default();
        let namespace = match (kind.namespaced, text("namespace")) {
            (false, "") => "",
            (false, _) => {
                let why =
                    "paramRef.namespace must not be provided for a cluster-scoped `paramKind`";
                return Err(why.into());
            }
            (true, "") if a.namespace.is_empty() => {
                let why = "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources";
                return Err(why.into());
            }
            (true, "") => &a.namespace,
            (true, given) => given,
        };
        let resource = kind.store_resource();
        let view = context.storage.view();
        if !text("name").is_empty() {
            let key = Key::new(&resource, namespace, text("name"));
            return in_version(context, kind, view.get(&key).into_iter().collect()).await;
        }
        let selector = LabelSelector::from_value(&self.param["selector"]);
        let selector = selector.map_err(|e| e.to_string())?;
        let scope = if kind.namespaced {
            Scope::namespace(&resource, namespace)
        } else {
            Scope::all(&resource)
        };
        let mut all = in_version(context, kind, view.range(&scope, None).collect()).await?;
        all.retain(|value| labelled(&selector, value));
        Ok(all)
    }
}

/// Converts stored parameter objects to the version of `kind`.
async fn in_version(
    context: &PluginContext,
    kind: &Kind,
    objects: Vec<Arc<Object>>,
) -> Result<Vec<Value>, String> {
    let objects =
        versions::to_served(&context.webhooks, kind, objects).await.map_err(|e| e.message)?;
    let values = objects.iter().map(|object| json(object));
    Ok(match &kind.stored_as {
        Some(conversion) => values.map(conversion.from_stored).collect(),
        None => values.collect(),
    })
}

fn labelled(selector: &LabelSelector, value: &Value) -> bool {
    in_namespaces(selector, Some(&value["metadata"]["labels"]))
}
