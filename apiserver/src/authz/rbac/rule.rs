//! An RBAC `PolicyRule`: which requests it allows and which other rules it covers.

use crate::authz::Attributes;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A `PolicyRule`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// Verbs such as `get`, or `*`.
    pub verbs: Vec<String>,
    /// API groups, or `*`.
    pub groups: Vec<String>,
    /// `pods`, `pods/log`, `*/scale`, or `*`.
    pub resources: Vec<String>,
    /// The resource names that the rule is limited to; all if empty.
    pub names: Vec<String>,
    /// Non-resource URLs, optionally with a trailing `*`.
    pub urls: Vec<String>,
}

fn has(list: &[String], word: &str) -> bool {
    list.iter().any(|w| w == word)
}

fn has_all(list: &[String], words: &[String]) -> bool {
    words.iter().all(|w| has(list, w))
}

fn url_covers(pattern: &str, url: &str) -> bool {
    pattern == url || pattern.ends_with('*') && url.starts_with(pattern.trim_end_matches('*'))
}

impl Rule {
    /// The two rules that together allow everything: all resources and all non-resource URLs.
    pub fn all() -> [Rule; 2] {
        let any = || vec!["*".to_owned()];
        [
            Rule { verbs: any(), groups: any(), resources: any(), ..Rule::default() },
            Rule { verbs: any(), urls: any(), ..Rule::default() },
        ]
    }

    pub fn parse(rule: &Value) -> Self {
        let words = |key: &str| {
            let list = rule[key].as_array().into_iter().flatten();
            list.filter_map(|w| w.as_str().map(str::to_owned)).collect()
        };
        Rule {
            verbs: words("verbs"),
            groups: words("apiGroups"),
            resources: words("resources"),
            names: words("resourceNames"),
            urls: words("nonResourceURLs"),
        }
    }

    /// Parses the rules of a Role or ClusterRole.
    pub fn parse_all(role: &Value) -> Vec<Self> {
        role["rules"].as_array().into_iter().flatten().map(Rule::parse).collect()
    }

    pub fn to_value(&self) -> Value {
        let mut rule = json!({"verbs": self.verbs});
        let rest = [
            ("apiGroups", &self.groups),
            ("resources", &self.resources),
            ("resourceNames", &self.names),
            ("nonResourceURLs", &self.urls),
        ];
        for (key, list) in rest {
            if !list.is_empty() {
                rule[key] = json!(list);
            }
        }
        rule
    }

    /// Whether the rule allows a request.
    pub fn allows(&self, request: &Attributes<'_>) -> bool {
        if !(has(&self.verbs, "*") || has(&self.verbs, request.verb)) {
            return false;
        }
        if !request.is_resource {
            return self.urls.iter().any(|u| u == "*" || url_covers(u, request.path));
        }
        (has(&self.groups, "*") || has(&self.groups, request.group))
            && self
                .resources
                .iter()
                .any(|r| resource_matches(r, request.resource, request.subresource))
            && (self.names.is_empty() || has(&self.names, request.name))
    }

    /// Whether this rule allows everything that `other` does. `other` must have at most one value per field.
    fn covers(&self, other: &Rule) -> bool {
        let verbs = has(&self.verbs, "*") || has_all(&self.verbs, &other.verbs);
        let groups = has(&self.groups, "*") || has_all(&self.groups, &other.groups);
        let resource = |path: &String| {
            has(&self.resources, path)
                || path.split_once('/').is_some_and(|(_, sub)| {
                    self.resources.iter().any(|r| r.strip_prefix("*/") == Some(sub))
                })
        };
        let resources = has(&self.resources, "*") || other.resources.iter().all(resource);
        let names =
            self.names.is_empty() || !other.names.is_empty() && has_all(&self.names, &other.names);
        let urls =
            other.urls.iter().all(|url| self.urls.iter().any(|pattern| url_covers(pattern, url)));
        verbs && groups && resources && names && urls
    }

    /// Splits the rule into equivalent rules with at most one value per field.
    fn broken_down(&self) -> Vec<Rule> {
        let mut parts = Vec::new();
        let no_name = [String::new()];
        let names = if self.names.is_empty() { &no_name[..] } else { &self.names[..] };
        for group in &self.groups {
            for resource in &self.resources {
                for verb in &self.verbs {
                    parts.extend(names.iter().map(|name| Rule {
                        verbs: vec![verb.clone()],
                        groups: vec![group.clone()],
                        resources: vec![resource.clone()],
                        names: Some(name.clone()).filter(|n| !n.is_empty()).into_iter().collect(),
                        urls: Vec::new(),
                    }));
                }
            }
        }
        for url in &self.urls {
            parts.extend(self.verbs.iter().map(|verb| Rule {
                verbs: vec![verb.clone()],
                urls: vec![url.clone()],
                ..Rule::default()
            }));
        }
        parts
    }

    /// Upstream's compact format: `{APIGroups:[""], Resources:["pods"], Verbs:["get"]}`.
    fn compact(&self) -> String {
        let parts = [
            ("APIGroups", &self.groups),
            ("Resources", &self.resources),
            ("NonResourceURLs", &self.urls),
            ("ResourceNames", &self.names),
            ("Verbs", &self.verbs),
        ];
        let parts = parts.iter().filter(|(_, list)| !list.is_empty());
        let parts: Vec<String> = parts.map(|(key, l)| format!("{key}:{}", quoted(l))).collect();
        format!("{{{}}}", parts.join(", "))
    }
}

/// Formats a list like Go's `%q`.
pub fn quoted(list: &[String]) -> String {
    let words: Vec<String> = list.iter().map(|w| format!("{w:?}")).collect();
    format!("[{}]", words.join(" "))
}

fn resource_matches(pattern: &str, resource: &str, subresource: &str) -> bool {
    if pattern == "*" {
        return true;
    }
    match pattern.split_once('/') {
        None => subresource.is_empty() && pattern == resource,
        Some((of, sub)) => sub == subresource && !sub.is_empty() && (of == "*" || of == resource),
    }
}

/// The parts of `wanted` that `held` does not cover, in upstream's compact format. Verbs of the same resource are
/// merged.
pub fn missing(held: &[Rule], requested: &[Rule]) -> BTreeSet<String> {
    let parts = requested.iter().flat_map(Rule::broken_down);
    let mut missing: Vec<Rule> = Vec::new();
    for part in parts.filter(|part| !held.iter().any(|rule| rule.covers(part))) {
        let same = |m: &&mut Rule| {
            part.urls.is_empty()
                && (&m.groups, &m.resources, &m.names)
                    == (&part.groups, &part.resources, &part.names)
        };
        match missing.iter_mut().find(same) {
            Some(rule) if has_all(&rule.verbs, &part.verbs) => {}
            Some(rule) => rule.verbs.extend(part.verbs),
            None => missing.push(part),
        }
    }
    missing.iter().map(Rule::compact).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(value: Value) -> Rule {
        Rule::parse(&value)
    }

    fn attributes<'a>(verb: &'a str, full: &'a str, name: &'a str) -> Attributes<'a> {
        if full.starts_with('/') {
            return Attributes { path: full, verb, ..Attributes::default() };
        }
        let (path, group) = full.split_once('@').unwrap_or((full, ""));
        let (resource, subresource) = path.split_once('/').unwrap_or((path, ""));
        Attributes {
            is_resource: true,
            verb,
            group,
            resource,
            subresource,
            name,
            ..Attributes::default()
        }
    }

    #[test]
    fn rules_match_verbs_resources_names_and_urls() {
        let pods = json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]});
        let named = json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["get"], "resourceNames": ["a"]});
        let all = json!({"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]});
        let scale = json!({"apiGroups": ["*"], "resources": ["*/scale"], "verbs": ["get"]});
        let logs = json!({"apiGroups": [""], "resources": ["pods/*"], "verbs": ["get"]});
        let health = json!({"nonResourceURLs": ["/healthz", "/healthz/*"], "verbs": ["get"]});
        let every_url = json!({"nonResourceURLs": ["*"], "verbs": ["*"]});
        let table = [
            (&pods, "get", "pods", "x", true),
            (&pods, "list", "pods", "", false),
            (&pods, "get", "pods/log", "x", false),
            (&pods, "get", "pods@apps", "x", false),
            (&pods, "get", "/pods", "", false),
            (&named, "get", "pods", "a", true),
            (&named, "get", "pods", "b", false),
            (&named, "get", "pods", "", false),
            (&all, "delete", "pods/log@apps", "", true),
            (&all, "get", "/healthz", "", false),
            (&scale, "get", "deployments/scale@apps", "", true),
            (&scale, "get", "deployments@apps", "", false),
            (&scale, "get", "deployments/status@apps", "", false),
            // Upstream does not support this pattern.
            (&logs, "get", "pods/log", "", false),
            (&health, "get", "/healthz", "", true),
            (&health, "get", "/healthz/ping", "", true),
            (&health, "get", "/healthzz", "", false),
            (&health, "post", "/healthz", "", false),
            (&health, "get", "healthz", "", false),
            (&every_url, "post", "/anything", "", true),
            (&every_url, "get", "pods", "", false),
        ];
        for (text, verb, full, name, allowed) in table {
            let got = rule(text.clone()).allows(&attributes(verb, full, name));
            assert_eq!(got, allowed, "{text} {verb} {full} {name}");
        }
    }

    #[test]
    fn held_rules_cover_only_narrower_rules() {
        let pods = |verbs: &[&str], names: &[&str]| {
            rule(
                json!({"apiGroups": [""], "resources": ["pods"], "verbs": verbs, "resourceNames": names}),
            )
        };
        let of = |resource: &str| {
            rule(json!({"apiGroups": ["apps"], "resources": [resource], "verbs": ["get"]}))
        };
        let url = |url: &str| rule(json!({"nonResourceURLs": [url], "verbs": ["get"]}));
        let table = [
            (vec![pods(&["get", "list"], &[])], pods(&["get"], &[]), true),
            (vec![pods(&["get"], &[])], pods(&["get", "list"], &[]), false),
            // Several rules can cover one rule together.
            (vec![pods(&["get"], &[]), pods(&["list"], &[])], pods(&["get", "list"], &[]), true),
            (vec![pods(&["*"], &[])], pods(&["get"], &["a"]), true),
            (vec![pods(&["get"], &["a"])], pods(&["get"], &[]), false),
            (vec![pods(&["get"], &["a"])], pods(&["get"], &["a", "b"]), false),
            (vec![pods(&["get", "list", "watch"], &[])], pods(&["*"], &[]), false),
            (vec![of("*/scale")], of("deployments/scale"), true),
            (vec![of("*/scale")], of("deployments"), false),
            (vec![of("deployments")], of("*"), false),
            (vec![of("*")], of("deployments/scale"), true),
            (Rule::all().to_vec(), of("*"), true),
            (vec![url("/a/*")], url("/a/b"), true),
            (vec![url("/a/b")], url("/a/*"), false),
            (vec![Rule::all()[0].clone()], url("/a"), false),
        ];
        for (held, wanted, covered) in table {
            let gap = missing(&held, std::slice::from_ref(&wanted));
            assert_eq!(gap.is_empty(), covered, "{held:?} {wanted:?} {gap:?}");
        }
        let gap = missing(&[pods(&["get"], &[])], &[pods(&["get", "list", "watch"], &[])]);
        let words = r#"{APIGroups:[""], Resources:["pods"], Verbs:["list" "watch"]}"#;
        assert_eq!(gap.into_iter().collect::<Vec<_>>(), [words]);
    }
}
