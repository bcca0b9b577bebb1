//! Describes an object of any kind by listing its fields, with their names split into words.

use super::Page;
use rkube_api::object::text;
use rkube_api::text::capitalized;
use rkube_cli::printers::text::plain;
use serde_json::Value;

/// Describes an object whose kind has no dedicated describer.
pub fn object(page: &mut Page, object: &Value, events: Option<&[Value]>) {
    let metadata = &object["metadata"];
    page.field(0, "Name", text(&metadata["name"]));
    page.field(0, "Namespace", text(&metadata["namespace"]));
    page.labels("Labels", &metadata["labels"]);
    page.annotations("Annotations", &metadata["annotations"]);
    let mut rest = object.clone();
    if let Some(metadata) = rest["metadata"].as_object_mut() {
        for shown in ["name", "namespace", "labels", "annotations", "managedFields"] {
            metadata.remove(shown);
        }
    }
    fields(page, 0, &rest);
    page.events(events);
}

fn fields(page: &mut Page, level: usize, value: &Value) {
    let mut entries: Vec<_> = value.as_object().into_iter().flatten().collect();
    entries.sort_by(|a, b| a.0.cmp(b.0));
    for (key, value) in entries {
        let title = words(key);
        match value {
            Value::Object(_) => {
                page.line(level, format!("{title}:"));
                fields(page, level + 1, value);
            }
            Value::Array(items) => {
                page.line(level, format!("{title}:"));
                for item in items {
                    match item {
                        Value::Object(_) | Value::Array(_) => fields(page, level + 1, item),
                        leaf => page.line(level + 1, plain(leaf)),
                    }
                }
            }
            leaf => page.field(level, &title, plain(leaf)),
        }
    }
}

/// `leaseDurationSeconds` becomes `Lease Duration Seconds`, and `apiVersion` becomes `API Version`. As in kubectl, the
/// last of several capitals begins the next word (`nonResourceURLs`). Keys with characters other than letters and `-`
/// are unchanged.
fn words(key: &str) -> String {
    if key.chars().any(|c| !c.is_alphabetic() && c != '-') {
        return key.to_owned();
    }
    let mut runs: Vec<Vec<char>> = Vec::new();
    for c in key.chars() {
        let case_of = |c: char| (c.is_uppercase(), c.is_lowercase());
        match runs.last_mut() {
            Some(run) if run.last().is_some_and(|last| case_of(*last) == case_of(c)) => run.push(c),
            _ => runs.push(vec![c]),
        }
    }
    for next in 1..runs.len() {
        if runs[next - 1][0].is_uppercase()
            && runs[next][0].is_lowercase()
            && let Some(capital) = runs[next - 1].pop()
        {
            runs[next].insert(0, capital);
        }
    }
    let title = |run: Vec<char>| {
        let word: String = run.iter().collect();
        match word.to_uppercase() {
            known if ["API", "URL", "UID", "OSB", "GUID"].contains(&known.as_str()) => known,
            _ => capitalized(&word),
        }
    };
    let titles = runs.into_iter().filter(|run| !run.is_empty()).map(title);
    titles.collect::<Vec<String>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::words;

    #[test]
    fn field_names_are_split_into_words() {
        assert_eq!(words("leaseDurationSeconds"), "Lease Duration Seconds");
        assert_eq!(words("apiVersion"), "API Version");
        assert_eq!(words("uid"), "UID");
        assert_eq!(words("nonResourceURLs"), "Non Resource UR Ls");
        assert_eq!(words("clusterIP"), "Cluster IP");
        assert_eq!(words("x-kubernetes"), "X - Kubernetes");
        assert_eq!(words("v1.x"), "v1.x");
    }
}
