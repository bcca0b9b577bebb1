//! Type-checks a ValidatingAdmissionPolicy's expressions against the kinds that it matches, for `status.typeChecking`.
//! Type errors are only warnings, because the expression may be valid for other matching kinds.

use super::admission::{Names, custom_type, kind_type};
use crate::registry::builtin;
use rkube_cel::{ObjectTable, Program, Type};
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;

/// The maximum number of kinds checked per resource rule.
const MAX_KINDS: usize = 10;

type Gvk = (String, String, String);

/// A version of a custom kind.
#[derive(Clone, Debug)]
pub struct Custom {
    gvk: Gvk,
    plural: String,
    declared: Json,
}

impl Custom {
    /// The served versions of these CustomResourceDefinitions.
    pub fn all(definitions: &[Json]) -> Vec<Custom> {
        definitions.iter().flat_map(Custom::of).collect()
    }

    fn of(definition: &Json) -> Vec<Custom> {
        let text = |value: &Json| value.as_str().unwrap_or_default().to_owned();
        let spec = &definition["spec"];
        let names = &definition["spec"]["names"];
        let versions = spec["versions"].as_array().into_iter().flatten();
        let served = versions.filter(|version| version["served"] == true).map(|version| Custom {
            gvk: (text(&spec["group"]), text(&version["name"]), text(&names["kind"])),
            plural: text(&names["plural"]),
            declared: version["schema"]["openAPIV3Schema"].clone(),
        });
        served.collect()
    }
}

/// Whether a policy's spec refers to an API group that is not built in.
pub fn names_custom_kinds(spec: &Json) -> bool {
    let known = |group: &str| builtin().kinds.iter().any(|kind| kind.group == group);
    let rules = spec["matchConstraints"]["resourceRules"].as_array().into_iter().flatten();
    let mut groups = rules.flat_map(|rule| rule["apiGroups"].as_array().into_iter().flatten());
    let params = spec["paramKind"]["apiVersion"].as_str().and_then(|v| v.split_once('/'));
    groups.any(|g| g.as_str().is_some_and(|g| g != "*" && !known(g)))
        || params.is_some_and(|(group, _)| !known(group))
}

/// The `expressionWarnings` of a policy's spec, given all custom kinds.
pub fn warnings(spec: &Json, customs: &[Custom]) -> Vec<Json> {
    let kinds = matched_kinds(spec, customs);
    let mut all = Vec::new();
    for (i, validation) in spec["validations"].as_array().into_iter().flatten().enumerate() {
        for field in ["expression", "messageExpression"] {
            let Some(text) = validation[field].as_str().filter(|t| !t.is_empty()) else { continue };
            let found: Vec<String> =
                kinds.iter().filter_map(|kind| warning(spec, kind, customs, text)).collect();
            if !found.is_empty() {
                all.push(json!({
                    "fieldRef": format!("spec.validations[{i}].{field}"),
                    "warning": found.join("\n"),
                }));
            }
        }
    }
    all
}

/// The type errors of an expression for objects of this kind.
fn warning(spec: &Json, gvk: &Gvk, customs: &[Custom], text: &str) -> Option<String> {
    let (group, version, kind) = gvk;
    let mut custom = ObjectTable::default();
    let text_of = |value: &Json| value.as_str().unwrap_or_default().to_owned();
    let mut names = Names {
        object: type_of(gvk, customs, &mut custom),
        params: params(&spec["paramKind"], customs, &mut custom),
        ..Names::default()
    };
    names.custom = custom;
    let variables = spec["variables"].as_array().into_iter().flatten();
    let variables: Vec<(String, String)> =
        variables.map(|v| (text_of(&v["name"]), text_of(&v["expression"]))).collect();
    names.declare(&variables);
    let error = Program::compile(&names.env(), text).err()?;
    Some(format!("{group}/{version}, Kind={kind}: {error}\n"))
}

/// The type of a kind's objects. The object types of a custom kind are added to `table`.
fn type_of(gvk: &Gvk, customs: &[Custom], table: &mut ObjectTable) -> Option<Type> {
    let (group, version, kind) = gvk;
    kind_type(group, version, kind).or_else(|| {
        let custom = customs.iter().find(|custom| custom.gvk == *gvk)?;
        custom_type(&custom.declared, &format!("{group}/{version}.{kind}"), table)
    })
}

/// The type of `params`; `dyn` for an unknown kind.
fn params(kind: &Json, customs: &[Custom], table: &mut ObjectTable) -> Option<Type> {
    let version = kind["apiVersion"].as_str()?;
    let (group, version) = version.split_once('/').unwrap_or(("", version));
    let gvk = (group.to_owned(), version.to_owned(), kind["kind"].as_str()?.to_owned());
    Some(type_of(&gvk, customs, table).unwrap_or(Type::Dyn))
}

/// The kinds that the rules match without a wildcard.
fn matched_kinds(spec: &Json, customs: &[Custom]) -> BTreeSet<Gvk> {
    let mut kinds = BTreeSet::new();
    let rules = spec["matchConstraints"]["resourceRules"].as_array();
    for rule in rules.into_iter().flatten() {
        let words = |key: &str| -> Vec<&str> {
            let list = rule[key].as_array().into_iter().flatten();
            let mut words: Vec<&str> = list.filter_map(Json::as_str).collect();
            words.sort_unstable();
            words
        };
        let groups = words("apiGroups");
        let versions = words("apiVersions");
        if groups.iter().chain(&versions).any(|word| word.contains('*')) {
            continue;
        }
        let mut resources = words("resources");
        resources.retain(|resource| !resource.contains(['*', '/']));
        let named = groups.iter().flat_map(|g| versions.iter().map(move |v| (g, v)));
        let found = named.flat_map(|(group, version)| {
            resources.iter().filter_map(move |r| named_kind((group, version, r), customs))
        });
        kinds.extend(found.take(MAX_KINDS));
    }
    kinds
}

fn named_kind((group, version, plural): (&str, &str, &str), customs: &[Custom]) -> Option<Gvk> {
    if let Some(kind) = builtin().resource(group, version, plural) {
        return Some((kind.group.clone(), kind.version.clone(), kind.kind.clone()));
    }
    let meant = |c: &&Custom| c.plural == plural && c.gvk.0 == group && c.gvk.1 == version;
    customs.iter().find(meant).map(|custom| custom.gvk.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(expression: &str) -> Json {
        json!({
            "matchConstraints": {"resourceRules": [{"apiGroups": ["apps"], "apiVersions": ["v1"],
                "operations": ["CREATE"], "resources": ["deployments", "deployments/status"]}]},
            "variables": [{"name": "n", "expression": "object.spec.replicas"}],
            "validations": [{"expression": expression}],
        })
    }

    #[test]
    fn undefined_fields_produce_warnings() {
        assert_eq!(
            warnings(&spec("object.replicas > 1"), &[]),
            [json!({"fieldRef": "spec.validations[0].expression",
                "warning": "apps/v1, Kind=Deployment: ERROR: <input>:1:7: undefined field 'replicas'\n | object.replicas > 1\n | ......^\n"})]
        );
        let wrong = warnings(&spec("variables.n > '0'"), &[]);
        assert!(wrong[0]["warning"].as_str().unwrap().contains("found no matching overload"));
        for right in [
            "object.spec.replicas > 1 && object.metadata.name == 'a'",
            "object.spec.template.spec.containers.all(c, has(c.image) && c.ports.all(p, p.containerPort > 0))",
            "variables.n > 0 && object.metadata.labels['a'] == 'b'",
            "has(object.spec.strategy.rollingUpdate) && object.spec.strategy.rollingUpdate.maxSurge == 1",
        ] {
            assert_eq!(warnings(&spec(right), &[]), Vec::<Json>::new(), "{right}");
        }
    }

    #[test]
    fn custom_kinds_are_type_checked_against_their_schema() {
        let definition = json!({"spec": {"group": "a.io", "names": {"plural": "foos", "kind": "Foo"},
            "versions": [{"name": "v1", "served": true, "schema": {"openAPIV3Schema": {
                "type": "object", "properties": {"spec": {"type": "object", "properties": {
                    "size": {"type": "integer"}}}}}}}]}});
        let customs = Custom::all(&[definition]);
        let spec = |expression: &str| {
            json!({
                "paramKind": {"apiVersion": "a.io/v1", "kind": "Foo"},
                "matchConstraints": {"resourceRules": [{"apiGroups": ["a.io"],
                    "apiVersions": ["v1"], "operations": ["*"], "resources": ["foos"]}]},
                "validations": [{"expression": expression}],
            })
        };
        assert!(names_custom_kinds(&spec("true")));
        let right = "object.spec.size < params.spec.size && object.metadata.labels['a'] == 'b'";
        assert_eq!(warnings(&spec(right), &customs), Vec::<Json>::new());
        for (wrong, why) in [
            (
                "object.spec.sise > 1",
                "a.io/v1, Kind=Foo: ERROR: <input>:1:12: undefined field 'sise'",
            ),
            ("params.size > 1", "undefined field 'size'"),
            ("object.spec.size == 'big'", "found no matching overload"),
        ] {
            let found = warnings(&spec(wrong), &customs);
            let text = found[0]["warning"].as_str().unwrap();
            assert!(text.contains(why), "{text}");
        }
        assert!(
            warnings(&spec("object.spec.sise > 1"), &[]).is_empty(),
            "an unknown kind is not checked"
        );
    }

    #[test]
    fn wildcard_rules_are_not_checked() {
        let mut spec = spec("object.nothing");
        spec["matchConstraints"]["resourceRules"][0]["apiGroups"] = json!(["*"]);
        assert!(warnings(&spec, &[]).is_empty());
    }
}
