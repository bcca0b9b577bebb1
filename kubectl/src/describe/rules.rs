//! Formats RBAC rules as kubectl's table: split into one resource or path each, merged where only their verbs differ,
//! and sorted by Go's string form.

use rkube_api::object::{list, text};
use serde_json::Value;

/// One resource or path, and its allowed verbs.
#[derive(Clone, Debug, Default, PartialEq)]
struct SimpleRule {
    group: Option<String>,
    resource: Option<String>,
    name: Option<String>,
    url: Option<String>,
    verbs: Vec<String>,
}

impl SimpleRule {
    fn same_resource(&self, other: &SimpleRule) -> bool {
        let identity = |a: &SimpleRule| (a.group.clone(), a.resource.clone(), a.name.clone());
        self.url.is_none() && other.url.is_none() && identity(self) == identity(other)
    }

    /// Go's string form of a rule, by which kubectl sorts.
    fn sort_key(&self) -> String {
        let one = |v: &Option<String>| v.clone().unwrap_or_default();
        format!(
            "&PolicyRule{{Verbs:[{}],APIGroups:[{}],Resources:[{}],ResourceNames:[{}],NonResourceURLs:[{}],}}",
            self.verbs.join(" "),
            one(&self.group),
            one(&self.resource),
            one(&self.name),
            one(&self.url)
        )
    }

    fn row(&self) -> String {
        let bracketed = |v: &Option<String>| format!("[{}]", v.as_deref().unwrap_or(""));
        let resource = match (self.resource.as_deref(), self.group.as_deref()) {
            (Some(resource), None | Some("")) => resource.to_owned(),
            (Some(resource), Some(group)) => match resource.split_once('/') {
                Some((resource, sub)) => format!("{resource}.{group}/{sub}"),
                None => format!("{resource}.{group}"),
            },
            (None, _) => String::new(),
        };
        let verbs = self.verbs.join(" ");
        format!("{resource}\t{}\t{}\t[{verbs}]", bracketed(&self.url), bracketed(&self.name))
    }
}

fn simple_rules(rule: &Value) -> Vec<SimpleRule> {
    let texts = |v: &Value| list(v).iter().map(|t| text(t).to_owned()).collect::<Vec<_>>();
    let verbs = texts(&rule["verbs"]);
    let mut names: Vec<Option<String>> =
        texts(&rule["resourceNames"]).into_iter().map(Some).collect();
    if names.is_empty() {
        names.push(None);
    }
    let mut found = Vec::new();
    for group in texts(&rule["apiGroups"]) {
        for resource in texts(&rule["resources"]) {
            for name in &names {
                found.push(SimpleRule {
                    group: Some(group.clone()),
                    resource: Some(resource.clone()),
                    name: name.clone(),
                    url: None,
                    verbs: verbs.clone(),
                });
            }
        }
    }
    let urls = texts(&rule["nonResourceURLs"]).into_iter();
    found.extend(urls.map(|url| SimpleRule {
        url: Some(url),
        verbs: verbs.clone(),
        ..SimpleRule::default()
    }));
    found
}

/// Returns tab-separated table rows: resource, non-resource URL, resource name and verbs.
pub fn rows<'a>(rules: impl IntoIterator<Item = &'a Value>) -> Vec<String> {
    let mut all: Vec<SimpleRule> = Vec::new();
    for rule in rules.into_iter().flat_map(simple_rules) {
        match all.iter_mut().find(|known| known.same_resource(&rule)) {
            Some(known) => known.verbs.extend(rule.verbs),
            None => all.push(rule),
        }
    }
    all.sort_by_key(SimpleRule::sort_key);
    all.iter().map(SimpleRule::row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn rules_are_ordered_like_kubectl() {
        let rules = [
            json!({"verbs": ["get"], "nonResourceURLs": ["/api", "/api/*"]}),
            json!({"verbs": ["get", "list"], "apiGroups": ["", "apps"], "resources": ["b", "a"]}),
            json!({"verbs": ["watch"], "apiGroups": [""], "resources": ["a"]}),
            json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}),
            json!({"verbs": ["get"], "apiGroups": [""], "resources": ["a"], "resourceNames": ["n", "m"]}),
        ];
        assert_eq!(
            rows(&rules),
            [
                "*.*\t[]\t[]\t[*]",
                "a\t[]\t[]\t[get list watch]",
                "b\t[]\t[]\t[get list]",
                "a.apps\t[]\t[]\t[get list]",
                "b.apps\t[]\t[]\t[get list]",
                "\t[/api/*]\t[]\t[get]",
                "\t[/api]\t[]\t[get]",
                "a\t[]\t[m]\t[get]",
                "a\t[]\t[n]\t[get]",
            ]
        );
    }
}
