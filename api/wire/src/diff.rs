//! The fields in which two versions of an object differ.
//!
//! A [`Diff`] is meant for people: values are text, the server's bookkeeping is left out, the size is bounded, and the
//! values of a Secret never enter it.

use rkube_api::extensions::annotations::{self, Content};
use rkube_api::meta::LAST_APPLIED;
use rkube_api::terminal::escape;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The text that stands for a value of a Secret.
pub const HIDDEN: &str = "(hidden)";

/// Further fields are only counted.
const MAX_FIELDS: usize = 100;
/// The maximum characters of a value or a line.
const MAX_CHARS: usize = 200;
/// The maximum changed lines of one field.
const MAX_LINES: usize = 40;
/// Above this product of line counts, common lines between the first and the last change are not searched for.
const MAX_LINE_PAIRS: usize = 250_000;
/// The fields of `metadata` that the server maintains.
const SERVER_METADATA: [&str; 6] =
    ["managedFields", "resourceVersion", "generation", "uid", "creationTimestamp", "selfLink"];
/// The fields that can identify a list's items, in order of preference. They cover the merge keys of built-in kinds,
/// and work for custom kinds without a schema.
const ITEM_KEYS: [&str; 10] = [
    "name",
    "type",
    "mountPath",
    "devicePath",
    "containerPort",
    "port",
    "ip",
    "topologyKey",
    "key",
    "host",
];

/// One field that differs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldChange {
    /// For example `spec.template.spec.containers[web].image` or `data["nginx.conf"]`.
    pub path: String,
    /// The earlier value: a string as it is, anything else as JSON. `None` if the field was added or has `lines`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old: Option<String>,
    /// The later value. `None` if the field was removed or has `lines`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new: Option<String>,
    /// The changed lines of a multi-line string, each starting with `- ` or `+ `.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lines: Vec<String>,
}

impl FieldChange {
    /// Describes the change in one line, without `lines`. Control characters are escaped.
    pub fn summary(&self) -> String {
        let path = &self.path;
        escape(&match (self.old.as_deref(), self.new.as_deref()) {
            (Some(HIDDEN), Some(HIDDEN)) | (None, None) => format!("{path}: changed"),
            (Some(old), Some(new)) => format!("{path}: {old} -> {new}"),
            (None, Some(new)) => format!("{path}: added {new}"),
            (Some(old), None) => format!("{path}: removed {old}"),
        })
    }
}

/// The differences between two versions of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diff {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<FieldChange>,
    /// How many more fields differ.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub omitted: usize,
}

pub(crate) fn is_zero(count: &usize) -> bool {
    *count == 0
}

impl Diff {
    /// Compares two objects without their `status`. Pass `Value::Null` for an object that does not exist.
    pub fn between(old: &Value, new: &Value) -> Diff {
        compare(old, new, false)
    }

    /// Compares two objects, including their `status`.
    pub fn with_status(old: &Value, new: &Value) -> Diff {
        compare(old, new, true)
    }

    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// Renders the differences as lines that are safe to print on a terminal.
    pub fn render(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for field in &self.fields {
            lines.push(field.summary());
            lines.extend(field.lines.iter().map(|line| format!("  {}", escape(line))));
        }
        if self.omitted > 0 {
            lines.push(format!("... and {} more fields", self.omitted));
        }
        lines
    }
}

fn compare(old: &Value, new: &Value, with_status: bool) -> Diff {
    let is_secret = old["kind"] == "Secret" || new["kind"] == "Secret";
    let mut walk = Walk { diff: Diff::default(), is_secret, with_status };
    walk.value("", Some(old), Some(new));
    walk.diff
}

struct Walk {
    diff: Diff,
    is_secret: bool,
    with_status: bool,
}

impl Walk {
    fn value(&mut self, path: &str, old: Option<&Value>, new: Option<&Value>) {
        let old = old.filter(|v| !v.is_null());
        let new = new.filter(|v| !v.is_null());
        if old == new {
            return;
        }
        let present = || old.into_iter().chain(new);
        let keys: BTreeSet<&String> =
            present().filter_map(Value::as_object).flat_map(|map| map.keys()).collect();
        if present().all(Value::is_object) && !keys.is_empty() {
            for key in keys {
                if !self.is_noise(path, key) {
                    let old = old.and_then(|v| v.get(key));
                    let new = new.and_then(|v| v.get(key));
                    self.value(&join(path, key), old, new);
                }
            }
        } else if present().all(Value::is_array) && !self.is_hidden(path) {
            self.list(path, items(old), items(new));
        } else {
            self.leaf(path, old, new);
        }
    }

    fn is_noise(&self, path: &str, key: &str) -> bool {
        match path {
            "" => matches!(key, "apiVersion" | "kind") || key == "status" && !self.with_status,
            "metadata" => SERVER_METADATA.contains(&key),
            "metadata.annotations" => {
                key == LAST_APPLIED || annotations::content(key) == Content::VolatileStatus
            }
            _ => false,
        }
    }

    /// Some tools copy a Secret's data into an annotation.
    fn is_hidden(&self, path: &str) -> bool {
        let field = path.split(['.', '[']).next();
        let is_data = matches!(field, Some("" | "data" | "stringData"));
        self.is_secret && (is_data || path.starts_with("metadata.annotations"))
    }

    fn list(&mut self, path: &str, old: &[Value], new: &[Value]) {
        if !old.iter().chain(new).all(Value::is_object) {
            let whole = |items: &[Value]| (!items.is_empty()).then(|| Value::from(items));
            return self.leaf(path, whole(old).as_ref(), whole(new).as_ref());
        }
        let keyed = ITEM_KEYS.iter().find_map(|key| Some((ids(old, key)?, ids(new, key)?)));
        let Some((old_ids, new_ids)) = keyed else {
            let (start, old, new) = trim(old, new);
            for i in 0..old.len().max(new.len()) {
                self.item(&format!("{path}[{}]", start + i), old.get(i), new.get(i));
            }
            return;
        };
        let old: BTreeMap<&String, &Value> = old_ids.iter().zip(old).collect();
        let new: BTreeMap<&String, &Value> = new_ids.iter().zip(new).collect();
        for id in old_ids.iter().chain(new_ids.iter().filter(|id| !old.contains_key(id))) {
            self.item(&format!("{path}[{id}]"), old.get(id).copied(), new.get(id).copied());
        }
        // The order matters in some lists, such as init containers.
        let order = |ids: &[String]| -> Value {
            ids.iter().filter(|id| old.contains_key(id) && new.contains_key(id)).cloned().collect()
        };
        self.leaf(&format!("{path} (order)"), Some(&order(&old_ids)), Some(&order(&new_ids)));
    }

    /// An item that was added or removed is one change.
    fn item(&mut self, path: &str, old: Option<&Value>, new: Option<&Value>) {
        if old.is_some() && new.is_some() {
            self.value(path, old, new)
        } else {
            self.leaf(path, old, new)
        }
    }

    fn leaf(&mut self, path: &str, old: Option<&Value>, new: Option<&Value>) {
        if old == new {
            return;
        }
        if self.diff.fields.len() == MAX_FIELDS {
            self.diff.omitted += 1;
            return;
        }
        let mut field = FieldChange { path: shorten(path, 0), ..FieldChange::default() };
        let is_multiline = |value: &Value| value.as_str().is_some_and(|text| text.contains('\n'));
        if self.is_hidden(path) {
            field.old = old.map(|_| HIDDEN.into());
            field.new = new.map(|_| HIDDEN.into());
        } else if old.into_iter().chain(new).any(is_multiline) {
            let [old, new] = [old, new].map(|value| value.map(text).unwrap_or_default());
            field.lines = changed_lines(&old, &new);
        } else {
            let old = old.map(text);
            let new = new.map(text);
            let common = old.as_ref().zip(new.as_ref()).map_or(0, |(a, b)| common_chars(a, b));
            [field.old, field.new] = [old, new].map(|text| text.map(|text| shorten(&text, common)));
        }
        self.diff.fields.push(field);
    }
}

fn items(list: Option<&Value>) -> &[Value] {
    list.and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn join(path: &str, key: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    match (!key.is_empty() && key.chars().all(is_plain), path) {
        (true, "") => key.to_owned(),
        (true, _) => format!("{path}.{key}"),
        (false, _) => format!("{path}[{key:?}]"),
    }
}

/// Returns each item's value of `key`, if these values identify the items.
fn ids(items: &[Value], key: &str) -> Option<Vec<String>> {
    let id = |item: &Value| item.get(key).filter(|id| id.is_string() || id.is_number()).map(text);
    let ids: Vec<String> = items.iter().map(id).collect::<Option<_>>()?;
    let are_unique = ids.iter().collect::<BTreeSet<_>>().len() == ids.len();
    are_unique.then_some(ids)
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) if !text.is_empty() => text.clone(),
        other => other.to_string(),
    }
}

fn common_chars(a: &str, b: &str) -> usize {
    a.chars().zip(b.chars()).take_while(|(a, b)| a == b).count()
}

/// Cuts a text to [`MAX_CHARS`], so that the character at `position` remains.
fn shorten(text: &str, position: usize) -> String {
    let skipped = if position < MAX_CHARS { 0 } else { position - MAX_CHARS / 4 };
    let mut chars = text.chars().skip(skipped);
    let kept: String = chars.by_ref().take(MAX_CHARS).collect();
    let dots = |is_cut: bool| if is_cut { "..." } else { "" };
    format!("{}{kept}{}", dots(skipped > 0), dots(chars.next().is_some()))
}

/// Removes the common start and end. Also returns the length of the common start.
fn trim<'a, T: PartialEq>(old: &'a [T], new: &'a [T]) -> (usize, &'a [T], &'a [T]) {
    let start = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    let old = &old[start..];
    let new = &new[start..];
    let end = old.iter().rev().zip(new.iter().rev()).take_while(|(a, b)| a == b).count();
    (start, &old[..old.len() - end], &new[..new.len() - end])
}

/// The lines that are not part of a longest common subsequence.
fn changed_lines(old: &str, new: &str) -> Vec<String> {
    let [old, new] = [old, new].map(|text| text.split_inclusive('\n').collect::<Vec<_>>());
    let (_, old, new) = trim(&old, &new);
    // `common[i][j]` is the length of the longest common subsequence of `old[i..]` and `new[j..]`.
    let mut common = Vec::new();
    if old.len().saturating_mul(new.len()) <= MAX_LINE_PAIRS {
        common = vec![vec![0_u32; new.len() + 1]; old.len() + 1];
        for (i, j) in (0..old.len()).rev().flat_map(|i| (0..new.len()).rev().map(move |j| (i, j))) {
            common[i][j] = if old[i] == new[j] {
                common[i + 1][j + 1] + 1
            } else {
                common[i + 1][j].max(common[i][j + 1])
            };
        }
    }
    let length = |i: usize, j: usize| common.get(i).map_or(0, |row| row[j]);
    let mut i = 0;
    let mut j = 0;
    let mut changed = Vec::new();
    while i < old.len() || j < new.len() {
        if i < old.len() && old.get(i) == new.get(j) {
            i += 1;
            j += 1;
        } else if j == new.len() || i < old.len() && length(i + 1, j) >= length(i, j + 1) {
            changed.push(('-', old[i]));
            i += 1;
        } else {
            changed.push(('+', new[j]));
            j += 1;
        }
    }
    let show = |(sign, line): &(char, &str)| {
        format!("{sign} {}", shorten(line.strip_suffix('\n').unwrap_or(line), 0))
    };
    let mut lines: Vec<String> = changed.iter().take(MAX_LINES).map(show).collect();
    if changed.len() > MAX_LINES {
        lines.push(format!("... and {} more lines", changed.len() - MAX_LINES));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn rendered(old: Value, new: Value) -> Vec<String> {
        Diff::between(&old, &new).render()
    }

    #[test]
    fn items_are_matched_by_key_and_server_fields_are_left_out() {
        let old = json!({
            "metadata": {"resourceVersion": "1", "generation": 1},
            "spec": {"containers": [{"name": "a", "image": "a:1"}, {"name": "b", "args": ["x"]}]},
            "status": {"ready": 1},
        });
        let new = json!({
            "metadata": {"resourceVersion": "2", "annotations": {LAST_APPLIED: "{}", "a.b/c": ""}},
            "spec": {"containers": [{"name": "c"}, {"name": "b"}, {"name": "a", "image": "a:2"}]},
            "status": {"ready": 2},
        });
        assert_eq!(Diff::with_status(&old, &new).render().last().unwrap(), "status.ready: 1 -> 2");
        assert_eq!(
            rendered(old, new),
            [
                r#"metadata.annotations["a.b/c"]: added """#,
                "spec.containers[a].image: a:1 -> a:2",
                r#"spec.containers[b].args: removed ["x"]"#,
                r#"spec.containers[c]: added {"name":"c"}"#,
                r#"spec.containers (order): ["a","b"] -> ["b","a"]"#,
            ]
        );
    }

    #[test]
    fn items_without_a_key_are_matched_by_position() {
        let rules = |verbs: &[&str]| json!({"rules": verbs.iter().map(|v| json!({"verb": v})).collect::<Value>()});
        assert_eq!(
            rendered(rules(&["get", "list"]), rules(&["get", "watch", "list"])),
            [r#"rules[1]: added {"verb":"watch"}"#]
        );
    }

    #[test]
    fn values_of_a_secret_are_hidden() {
        let old =
            json!({"kind": "Secret", "data": {"a": "s3cret", "b": "s3cret", "same": "s3cret"}});
        let new = json!({
            "kind": "Secret", "metadata": {"annotations": {LAST_APPLIED: "s3cret"}},
            "data": {"a": "s3cret\n2", "same": "s3cret"}, "stringData": [{"name": "s3cret"}],
        });
        for diff in [Diff::between(&Value::Null, &new), Diff::between(&old, &Value::Null)] {
            assert!(!json!(diff).to_string().contains("s3cret"), "{diff:?}");
        }
        assert_eq!(
            rendered(old, new),
            ["data.a: changed", "data.b: removed (hidden)", "stringData: added (hidden)"]
        );
    }

    #[test]
    fn multiline_strings_show_changed_lines_with_control_characters_escaped() {
        let file = |text: &str| json!({"data": {"a.conf": text}});
        assert_eq!(
            rendered(file("a\nb\nc\nd\ne\n"), file("a\nB\x1b[2J\nc\ne\nf\n")),
            [r#"data["a.conf"]: changed"#, "  - b", r"  + B\u{1b}[2J", "  - d", "  + f"]
        );
    }

    #[test]
    fn output_is_bounded_and_keeps_the_first_difference() {
        let many: Value = (0..150).map(|i| (format!("k{i}"), i)).collect();
        assert_eq!(rendered(json!({}), many)[MAX_FIELDS], "... and 50 more fields");
        let lines = rendered(json!({"a": "x\n".repeat(900)}), json!({"a": "y\n".repeat(900)}));
        assert_eq!(lines[MAX_LINES + 1], "  ... and 1760 more lines");
        let long = |middle: &str| json!({"a": format!("{0}{middle}{0}", "é".repeat(5000))});
        let line = rendered(long("OLD"), long("NEW")).remove(0);
        assert!(line.contains("OLD") && line.contains("NEW") && line.len() < 1000, "{line}");
    }

    #[test]
    fn annotations_of_a_secret_are_hidden() {
        let secret = |value: &str| {
            let annotations = json!({"copy": value, "a.example/lines": format!("1\n{value}")});
            json!({"kind": "Secret", "metadata": {"annotations": annotations}})
        };
        let changed = [
            r#"metadata.annotations["a.example/lines"]: changed"#,
            "metadata.annotations.copy: changed",
        ];
        assert_eq!(Diff::between(&secret("one"), &secret("two")).render(), changed);
        let added = Diff::between(&Value::Null, &secret("one"));
        assert!(!format!("{added:?}").contains("\"one"), "{added:?}");
    }
}
