//! The generic [`Strategy`] of most kinds. It does the common work and calls the hooks that an entry sets.

use super::access::carry_over;
use super::age::age_cell;
use super::field::{ErrorList, NameRule};
use super::{Column, Strategy, Target, access, index, metadata, names};
use crate::error::FieldError;
use crate::meta::metadata_str;
use crate::object;
use jiff::Timestamp;
use serde_json::{Map, Value};

/// A kind's hooks. Those left at their default do nothing kind-specific.
///
/// The columns `Name`, `Age` and `Created At` are filled in automatically; `cells` returns the others.
#[derive(Clone, Copy)]
pub(super) struct Rules {
    /// Validates `metadata.name`.
    pub name: NameRule,
    /// Sets the defaults that depend on other fields.
    pub default: fn(&mut Value),
    /// The initial status, if the kind has one.
    pub status: fn(&Value) -> Value,
    /// Resets the server-owned fields on create.
    pub create: fn(&mut Value),
    /// Sets the fields derived from the object's name and UID.
    pub identify: fn(&mut Value),
    /// Prepares an update of the main resource.
    pub update: fn(&mut Value, &Value),
    /// Prepares an update of the status.
    pub update_status: fn(&mut Value, &Value),
    /// Validates an object, except its metadata.
    pub check: fn(&mut ErrorList, &Value),
    /// Validates an update of the main resource (new, old), after `check`.
    pub check_change: fn(&mut ErrorList, &Value, &Value),
    /// Validates an update of the status (new, old).
    pub check_status: fn(&mut ErrorList, &Value, &Value),
    /// The cells of the other columns, in order.
    pub cells: fn(&Value, Timestamp) -> Vec<Value>,
    /// The suffix of the `Name` cell.
    pub name_suffix: fn(&Value) -> &'static str,
    /// The values of the kind's selectable fields.
    pub selectable: fn(&Value) -> Vec<String>,
    /// The messages for `Warning` headers.
    pub warnings: fn(&Value) -> Vec<String>,
    /// Whether the desired state changed.
    pub desired_changed: fn(&Value, &Value) -> bool,
}

impl Default for Rules {
    fn default() -> Self {
        Rules {
            name: names::dns_subdomain,
            default: |_| {},
            status: |_| Map::new().into(),
            create: |_| {},
            identify: |_| {},
            update: |_, _| {},
            update_status: |_, _| {},
            check: |_, _| {},
            check_change: |_, _, _| {},
            check_status: |_, _, _| {},
            cells: |_, _| Vec::new(),
            name_suffix: |_| "",
            selectable: |_| Vec::new(),
            warnings: |_| Vec::new(),
            desired_changed: index::differ_except_status,
        }
    }
}

/// The source of a column's cell.
enum Source {
    Name,
    Age,
    Created,
    Own,
}

/// [`Rules`] together with the parts of the entry that they need.
pub(super) struct Applied {
    rules: Rules,
    has_status: bool,
    sources: Vec<Source>,
}

impl Applied {
    pub fn new(rules: Rules, has_status: bool, columns: &[Column]) -> Self {
        let source = |column: &Column| match column.name.as_str() {
            "Name" => Source::Name,
            "Age" => Source::Age,
            "Created At" => Source::Created,
            _ => Source::Own,
        };
        Applied { rules, has_status, sources: columns.iter().map(source).collect() }
    }
}

impl Strategy for Applied {
    fn default(&self, object: &mut Value) {
        (self.rules.default)(object);
    }

    fn prepare_create(&self, object: &mut Value) {
        if self.has_status {
            object["status"] = (self.rules.status)(object);
        }
        (self.rules.create)(object);
    }

    fn identify(&self, object: &mut Value) {
        (self.rules.identify)(object);
    }

    fn prepare_update(&self, target: Target, new: &mut Value, old: &Value) {
        if target == Target::Status {
            keep_all_but_status(new, old);
            return (self.rules.update_status)(new, old);
        }
        if self.has_status {
            carry_over(new, old, "status");
        }
        (self.rules.update)(new, old);
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate(object, self.rules.name);
        (self.rules.check)(&mut errors, object);
        errors.0
    }

    fn validate_update(&self, target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate_update(new, old);
        if target == Target::Status {
            (self.rules.check_status)(&mut errors, new, old);
        } else {
            (self.rules.check)(&mut errors, new);
            (self.rules.check_change)(&mut errors, new, old);
        }
        errors.0
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        (self.rules.warnings)(object)
    }

    fn selectable_values(&self, object: &Value) -> Vec<String> {
        (self.rules.selectable)(object)
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let mut own = (self.rules.cells)(object, now).into_iter();
        let cell = |source: &Source| match source {
            Source::Name => {
                let suffix = (self.rules.name_suffix)(object);
                format!("{}{suffix}", object::name(object)).into()
            }
            Source::Age => age_cell(object, now),
            Source::Created => metadata_str(object, "creationTimestamp").into(),
            Source::Own => own.next().unwrap_or_default(),
        };
        self.sources.iter().map(cell).collect()
    }

    fn desired_changed(&self, new: &Value, old: &Value) -> bool {
        (self.rules.desired_changed)(new, old)
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::first((self.rules.name)(name))
    }
}

/// Restores everything that a write to `/status` does not change, except for the metadata.
pub(super) fn keep_all_but_status(new: &mut Value, old: &Value) {
    let keys: Vec<String> = access::fields(new)
        .chain(access::fields(old))
        .map(|(key, _)| key.clone())
        .filter(|key| !matches!(key.as_str(), "apiVersion" | "kind" | "metadata" | "status"))
        .collect();
    for key in keys {
        carry_over(new, old, &key);
    }
}

/// The spec of an object, null if it has none.
pub(super) fn spec(object: &Value) -> &Value {
    object.get("spec").unwrap_or(&Value::Null)
}

/// The status of an object, null if it has none.
pub(super) fn status(object: &Value) -> &Value {
    object.get("status").unwrap_or(&Value::Null)
}

/// The warning for a name that is used in pod hostnames but is not a DNS label.
pub(super) fn name_warning(object: &Value) -> Option<String> {
    let wrong = names::first(names::dns_label(object::name(object)))?;
    Some(format!(
        "metadata.name: this is used in Pod names and hostnames, which can result in surprising behavior; a DNS label is recommended: [{wrong}]"
    ))
}

/// The status of the condition of type `kind`: `True`, `False` or `Unknown`; empty if it is absent.
pub(super) fn condition<'a>(object: &'a Value, kind: &str) -> &'a str {
    crate::object::text(&crate::object::condition(object, kind)["status"])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::builder::define_own;
    use serde_json::json;

    fn kind() -> crate::registry::Kind {
        define_own("a.b", "v1", "Thing", "things")
            .columns(&[("Name", "string", 0), ("Size", "string", 0), ("Age", "string", 0)])
            .status()
            .rules(Rules {
                cells: |object, _| vec![spec(object)["size"].clone()],
                check: |errors, object| {
                    if spec(object)["size"].is_null() {
                        errors.required(&crate::registry::field::Path::root("spec"), "");
                    }
                },
                ..Rules::default()
            })
    }

    #[test]
    fn common_cells_are_filled_in_column_order() {
        let object = json!({"metadata": {"name": "x", "creationTimestamp": "1970-01-01T00:00:00Z"},
            "spec": {"size": 7}});
        let cells = kind().strategy.cells(&object, Timestamp::UNIX_EPOCH);
        assert_eq!(cells, [json!("x"), json!(7), json!("0s")]);
    }

    #[test]
    fn status_is_cleared_on_create_and_written_only_by_its_subresource() {
        let rules = &kind().strategy;
        let mut new = json!({"metadata": {"name": "x"}, "spec": {"size": 1}, "status": {"a": 1}});
        rules.prepare_create(&mut new);
        assert_eq!(new["status"], json!({}));
        let mut other = json!({"spec": {"size": 2}, "status": {"a": 2}});
        rules.prepare_update(Target::Status, &mut other, &new);
        assert_eq!(other, json!({"spec": {"size": 1}, "status": {"a": 2}}));
        let mut other = json!({"spec": {"size": 2}, "status": {"a": 2}});
        rules.prepare_update(Target::Main, &mut other, &new);
        assert_eq!(other, json!({"spec": {"size": 2}, "status": {}}));
    }

    #[test]
    fn errors_include_metadata_errors() {
        let errors = kind().strategy.validate(&json!({"metadata": {"name": "X"}}));
        let paths: Vec<&str> = errors.iter().map(FieldError::path).collect();
        assert_eq!(paths, ["metadata.name", "spec"]);
    }
}
