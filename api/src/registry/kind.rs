//! The description of a kind: names, scope, columns, selectable fields, subresources and strategy.

use super::access::carry_over;
use super::custom::Custom;
use crate::error::FieldError;
use crate::registry::index;
use crate::schema::{Schema, apply_defaults};
use jiff::Timestamp;
use schemars::SchemaGenerator;
use serde_json::Value;

/// A kind that the API serves.
pub struct Kind {
    /// Empty for the core group.
    pub group: String,
    /// The API version, such as `v1`.
    pub version: String,
    /// The kind's name, such as `Pod`.
    pub kind: String,
    /// The resource name, such as `pods`.
    pub plural: String,
    /// The singular resource name, such as `pod`.
    pub singular: String,
    /// Short names, such as `po`.
    pub short_names: Vec<String>,
    /// Categories, such as `all`.
    pub categories: Vec<String>,
    pub namespaced: bool,
    /// The verbs listed in discovery.
    pub verbs: Vec<String>,
    /// The type's name in the schema: `core.v1.Pod`.
    pub type_name: String,
    /// Columns of the printed table, in order.
    pub columns: Vec<Column>,
    /// The fields that `fieldSelector` supports besides `metadata.name` and `metadata.namespace`.
    pub selectable_fields: Vec<String>,
    pub subresources: Vec<Subresource>,
    /// Whether the kind has a `/status` subresource. Writes to the main resource then ignore `status`.
    pub has_status: bool,
    /// The fields that a write to the object itself does not change.
    pub main_ignores: &'static [&'static str],
    /// The fields that a write to `/status` does not change.
    pub status_ignores: &'static [&'static str],
    /// Whether `metadata.generation` counts changes of the spec.
    pub has_generation: bool,
    /// Set if this kind is a view of objects that are stored as another kind.
    pub stored_as: Option<Conversion>,
    /// The deprecation warning that clients receive.
    pub deprecation: Option<String>,
    /// A deletion without a propagation policy orphans dependents.
    pub orphans: bool,
    /// The objects are not stored but computed on request.
    pub computed: bool,
    /// A PUT of a missing object creates it.
    pub created_by_update: bool,
    /// A PUT must specify `resourceVersion`.
    pub needs_revision: bool,
    /// A DELETE responds with the object instead of a `Status`.
    pub returns_deleted_object: bool,
    /// For a kind that has no controller yet, the action that does not happen.
    pub idle: Option<&'static str>,
    /// Adds the descriptions of the kind and its referenced types to a generator, if there are any.
    pub describe: Option<fn(&mut SchemaGenerator)>,
    /// Set if a CustomResourceDefinition defines the kind.
    pub custom: Option<Box<Custom>>,
    /// Defaulting, validation and table cells.
    pub strategy: Box<dyn Strategy>,
}

impl Kind {
    /// `v1` or `apps/v1`.
    pub fn api_version(&self) -> String {
        crate::meta::api_version(&self.group, &self.version)
    }

    /// The resource name in store keys, such as `pods` or `deployments.apps`. A kind that is stored as another kind
    /// uses that kind's name.
    pub fn store_resource(&self) -> String {
        let group = self.stored_as.as_ref().map_or(self.group.as_str(), |c| &c.group);
        if group.is_empty() { self.plural.clone() } else { format!("{}.{group}", self.plural) }
    }

    /// The schema that contains the kind's type.
    pub fn schema(&self) -> &Schema {
        match &self.custom {
            Some(custom) => &custom.schema,
            None => crate::schema::builtin(),
        }
    }

    /// The kind of a list of these objects.
    pub fn list_kind(&self) -> String {
        match &self.custom {
            Some(custom) => custom.list_kind.clone(),
            None => format!("{}List", self.kind),
        }
    }

    /// The warning on create for a kind without a controller.
    pub fn idle_warning(&self) -> Option<String> {
        let kind = &self.kind;
        let what = self.idle?;
        Some(format!(
            "this server has no controller for a {kind} yet: it is stored, but nothing will {what}"
        ))
    }

    /// The fields that a write to `target` neither changes nor owns.
    pub fn ignored_fields(&self, target: Target) -> &'static [&'static str] {
        match target {
            Target::Status => self.status_ignores,
            Target::Approval => &["spec", "status.certificate"],
            Target::Resize | Target::EphemeralContainers => &["metadata", "status"],
            Target::Main | Target::Finalize => self.main_ignores,
        }
    }

    /// Restores the parts of the metadata that a write to `target` does not change.
    pub fn restore_ignored_metadata(&self, target: Target, new: &mut Value, old: &Value) {
        for path in self.ignored_fields(target) {
            let keys: &[&str] = match path.strip_prefix("metadata") {
                Some("") => &["labels", "annotations", "finalizers", "ownerReferences"],
                Some(key) => &[&key[1..]],
                None => &[],
            };
            keys.iter().for_each(|key| carry_over(&mut new["metadata"], &old["metadata"], key));
        }
    }

    /// Validates an update, and tolerates the errors that the stored object already has: an earlier
    /// release may have stored it with fewer defaults and checks, and it must remain updatable.
    pub fn validate_update(&self, target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let errors = self.strategy.validate_update(target, new, old);
        if errors.is_empty() {
            return errors;
        }
        // Custom resources use validation ratcheting instead.
        if self.custom.is_some() {
            return errors;
        }
        let Some(id) = self.schema().id(&self.type_name) else { return errors };
        let mut old = old.clone();
        apply_defaults(self.schema(), id, &mut old);
        self.strategy.default(&mut old);
        let mut existing = self.strategy.validate(&old);
        existing.extend(self.strategy.validate_update(target, &old, &old));
        let mut errors = self.strategy.validate_update(target, new, &old);
        errors.retain(|error| !existing.contains(error));
        errors
    }

    /// The subresource with this name.
    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources.iter().find(|s| s.name == name)
    }
}

/// Converts between a kind and the kind that it is stored as.
#[derive(Clone)]
pub struct Conversion {
    /// Group of the kind that is stored.
    pub group: String,
    /// Version of the kind that is stored.
    pub version: String,
    /// Converts from this kind to the stored kind.
    pub to_stored: fn(Value) -> Value,
    /// Converts from the stored kind to this kind.
    pub from_stored: fn(Value) -> Value,
}

/// A subresource of a kind.
#[derive(Clone, Debug)]
pub struct Subresource {
    /// The name, such as `status`, `scale` or `log`.
    pub name: String,
    /// The verbs listed in discovery.
    pub verbs: Vec<String>,
    /// The group, version and kind of requests and responses; the parent's if None.
    pub kind: Option<(String, String, String)>,
}

/// A column of the printed table.
#[derive(Clone, Debug)]
pub struct Column {
    /// The heading.
    pub name: String,
    /// `string`, `integer`, `date`
    pub ty: String,
    /// `name` for the column that identifies the row.
    pub format: String,
    /// The column's description.
    pub description: String,
    /// A column with a priority above 0 is shown only with `-o wide`.
    pub priority: i32,
}

/// The part of an object that a request writes: the main resource or a subresource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The object itself.
    Main,
    /// `/status`
    Status,
    /// `namespaces/finalize`: the finalizers of a namespace's spec.
    Finalize,
    /// `pods/ephemeralcontainers`: containers that are added to a running pod.
    EphemeralContainers,
    /// `pods/resize`: the resources of a running pod's containers.
    Resize,
    /// `certificatesigningrequests/approval`: the approver's conditions.
    Approval,
}

impl Target {
    /// The name of the subresource; empty for the main resource.
    pub fn subresource(self) -> &'static str {
        match self {
            Target::Main => "",
            Target::Status => "status",
            Target::Finalize => "finalize",
            Target::EphemeralContainers => "ephemeralcontainers",
            Target::Resize => "resize",
            Target::Approval => "approval",
        }
    }
}

/// The behaviour of a kind that the type table cannot express. All methods are pure.
///
/// A write calls them in this order: `default` (after the table's defaults), `prepare_*`, `identify` (on create),
/// admission, `validate*`.
pub trait Strategy: Send + Sync {
    /// Sets the defaults that depend on other fields.
    fn default(&self, _object: &mut Value) {}

    /// On create, clears the fields that a client may not set and sets those that the server owns.
    fn prepare_create(&self, _object: &mut Value) {}

    /// Sets the fields derived from the object's name and UID, which are assigned by then.
    fn identify(&self, _object: &mut Value) {}

    /// Like `prepare_create`, for an update: restores what `target` may not change.
    fn prepare_update(&self, _target: Target, _new: &mut Value, _old: &Value) {}

    /// Validates a new object, including its metadata.
    fn validate(&self, _object: &Value) -> Vec<FieldError> {
        Vec::new()
    }

    /// Validates an update, including immutable fields and the checks of `validate`.
    fn validate_update(&self, _target: Target, new: &Value, _old: &Value) -> Vec<FieldError> {
        self.validate(new)
    }

    /// The messages for `Warning` headers.
    fn warnings(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// The values of the kind's selectable fields, in the order of [`Kind::selectable_fields`].
    fn selectable_values(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// The cells of the object's row, in the order of [`Kind::columns`].
    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value>;

    /// Whether the desired state changed, which increments `metadata.generation`.
    fn desired_changed(&self, new: &Value, old: &Value) -> bool {
        index::differ_except_status(new, old)
    }

    /// The error message if a name is invalid for this kind. `validate` applies the same rule.
    fn validate_name(&self, _name: &str) -> Option<String> {
        None
    }
}
