//! Finds the existing labels that a selector without matches most likely means.

use crate::cache::Format;
use crate::cluster::Cluster;
use crate::collection::Item;
use crate::nearest::nearest;
use rkube_api::kinds;
use rkube_api::object::text;
use serde_json::{Map, Value};

/// The labels of the pods that an object stands for.
pub fn of_pods(object: &Value) -> &Value {
    let spec = &object["spec"];
    match text(&object["kind"]) {
        "Pod" => &object["metadata"]["labels"],
        "CronJob" => &spec["jobTemplate"]["spec"]["template"]["metadata"]["labels"],
        _ => &spec["template"]["metadata"]["labels"],
    }
}

/// The workloads of a namespace, and the pods that belong to none of them. `None` unless all can be listed.
pub fn workloads<'a>(cluster: &Cluster<'a>, namespace: &str) -> Option<Vec<&'a Value>> {
    let lists = [
        kinds::DEPLOYMENT,
        kinds::STATEFUL_SET,
        kinds::DAEMON_SET,
        kinds::REPLICATION_CONTROLLER,
        kinds::CRON_JOB,
        kinds::JOB,
    ]
    .map(|kind| cluster.list(kind, namespace));
    let pods = cluster.items(kinds::POD, namespace, Format::Metadata)?;
    let mut found = Vec::new();
    for items in lists {
        found.extend(items?);
    }
    let others = pods.iter().filter(|pod| pod.controller["apiVersion"] != "apps/v1");
    found.extend(others.map(Item::value));
    Some(found)
}

/// Formats labels: `app=web,tier=front`.
pub fn labels_text(labels: &Value) -> String {
    let pairs = labels.as_object().into_iter().flatten();
    Vec::from_iter(pairs.map(|(key, value)| format!("{key}={}", text(value)))).join(",")
}

/// Whether two words differ by a slip of the keyboard. `v1` and `v2` do not, and neither do `db` and `db-primary`.
pub fn is_typo(wanted: &str, existing: &str) -> bool {
    let letters = |word: &str| word.replace(|c: char| c.is_ascii_digit(), "");
    nearest(wanted, [existing]).is_some()
        && strsim::osa_distance(&wanted.to_lowercase(), &existing.to_lowercase()) <= 2
        && letters(wanted) != letters(existing)
}

/// A selector that has been changed so that it matches certain labels.
#[derive(Clone, Debug, PartialEq)]
pub struct Correction {
    pub selector: Value,
    /// The number of labels that had a misspelled key or value.
    typos: usize,
    /// The number of labels that had an unrelated value, or were dropped.
    others: usize,
}

impl Correction {
    /// Corrects `selector` for `labels`. `None` if it already matches, or if the two have nothing in common.
    pub fn of(selector: &Value, labels: &Value) -> Option<Self> {
        let wanted = selector.as_object()?;
        let existing = labels.as_object()?;
        let mut corrected = Map::new();
        let mut typos = 0;
        let mut others = 0;
        let mut similar = 0;
        for (key, value) in wanted {
            // `app` and `app.kubernetes.io/name` are confused as often as misspelled keys.
            let is_meant = |(other, has): &(&String, &Value)| {
                let is_flag = matches!(text(value), "" | "true" | "false");
                *has == value && !wanted.contains_key(*other) && (!is_flag || is_typo(key, other))
            };
            let label = match (existing.get_key_value(key), existing.iter().find(is_meant)) {
                (Some(label), _) if label.1 == value => Some(label),
                (Some(label), _) if is_typo(text(value), text(label.1)) => {
                    typos += 1;
                    Some(label)
                }
                (None, Some(label)) => {
                    typos += 1;
                    Some(label)
                }
                (label, _) => {
                    let is_similar =
                        label.is_some_and(|(_, has)| nearest(text(value), [text(has)]).is_some());
                    others += 1;
                    similar += usize::from(is_similar);
                    label
                }
            };
            corrected.extend(label.map(|(key, value)| (key.clone(), value.clone())));
        }
        let is_related = others < wanted.len() || similar > 0;
        (is_related && typos + others > 0).then(|| Correction {
            selector: corrected.into(),
            typos,
            others,
        })
    }

    /// The smallest correction for any of the candidates, with that candidate.
    pub fn nearest<'a>(
        selector: &Value,
        candidates: impl IntoIterator<Item = &'a Value>,
        labels: fn(&Value) -> &Value,
    ) -> Option<(Self, &'a Value)> {
        let all = candidates.into_iter();
        let all = all.filter_map(|object| Some((Self::of(selector, labels(object))?, object)));
        all.min_by_key(|(correction, _)| (correction.others, correction.typos))
    }

    /// Whether the selector was only misspelled.
    pub fn is_typo(&self) -> bool {
        self.others == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn corrected(selector: Value) -> Option<(String, bool)> {
        let labels = json!({"app": "web", "version": "v1", "public": "true"});
        let correction = Correction::of(&selector, &labels)?;
        Some((labels_text(&correction.selector), correction.is_typo()))
    }

    #[test]
    fn misspelled_values_and_keys_are_typos() {
        for selector in [json!({"app": "wbe"}), json!({"App": "web"}), json!({"run": "web"})] {
            assert_eq!(corrected(selector), Some(("app=web".into(), true)));
        }
    }

    #[test]
    fn other_versions_and_surplus_labels_are_not_typos() {
        let other_version = corrected(json!({"app": "web", "version": "v2"}));
        assert_eq!(other_version, Some(("app=web,version=v1".into(), false)));
        assert_eq!(corrected(json!({"app": "web", "a": "b"})), Some(("app=web".into(), false)));
        assert_eq!(corrected(json!({"app": "web-app"})), Some(("app=web".into(), false)));
    }

    #[test]
    fn matching_and_unrelated_selectors_are_not_corrected() {
        for selector in [json!({"app": "web"}), json!({"app": "db"}), json!({"client": "true"})] {
            assert_eq!(corrected(selector), None);
        }
    }
}
