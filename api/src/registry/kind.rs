//! What is known of a kind: names, scope, columns, selectable fields, subresources, rules.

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
    /// `v1`
    pub version: String,
    /// `Pod`
    pub kind: String,
    /// `pods`
    pub plural: String,
    /// `pod`
    pub singular: String,
    /// `po`
    pub short_names: Vec<String>,
    /// `all`
    pub categories: Vec<String>,
    /// Lives in a namespace.
    pub namespaced: bool,
    /// The verbs that discovery names.
    pub verbs: Vec<String>,
    /// The type's name in the schema: `core.v1.Pod`.
    pub type_name: String,
    /// Columns of the printed table, in order.
    pub columns: Vec<Column>,
    /// Fields that `fieldSelector` knows, beside `metadata.name` and `metadata.namespace`.
    pub selectable_fields: Vec<String>,
    /// What hangs below an object.
    pub subresources: Vec<Subresource>,
    /// `spec` and `status` have different writers: the main resource ignores `status`.
    pub has_status: bool,
    /// The fields that a write to the object itself does not change.
    pub main_ignores: &'static [&'static str],
    /// The fields that a write to `/status` does not change.
    pub status_ignores: &'static [&'static str],
    /// `metadata.generation` counts changes of the spec.
    pub has_generation: bool,
    /// The objects are kept in another kind's form, which this one is a view of.
    pub stored_as: Option<Conversion>,
    /// What clients are warned of whenever they use the kind.
    pub deprecation: Option<String>,
    /// A deletion that doesn't say what becomes of dependents leaves them behind.
    pub orphans: bool,
    /// The objects are never kept: the server makes them on request from what it knows.
    pub computed: bool,
    /// A PUT of an object that is not there creates it.
    pub created_by_update: bool,
    /// A PUT must say which revision it replaces.
    pub needs_revision: bool,
    /// A DELETE answers with the object instead of its name alone.
    pub comes_back_deleted: bool,
    /// What does not happen to an object because nothing acts on the kind yet.
    pub idle: Option<&'static str>,
    /// Hands over what the kind and all types that it refers to are for, if that is known.
    pub describe: Option<fn(&mut SchemaGenerator)>,
    /// What a CustomResourceDefinition says beside that, if one made the kind.
    pub custom: Option<Box<Custom>>,
    /// The rules.
    pub strategy: Box<dyn Strategy>,
}

impl Kind {
    /// `v1` or `apps/v1`.
    pub fn api_version(&self) -> String {
        crate::meta::api_version(&self.group, &self.version)
    }

    /// The resource in the store's keys: `pods`, `deployments.apps`. A kind that is stored as
    /// another one has the other's.
    pub fn store_resource(&self) -> String {
        let group = self.stored_as.as_ref().map_or(self.group.as_str(), |c| &c.group);
        if group.is_empty() { self.plural.clone() } else { format!("{}.{group}", self.plural) }
    }

    /// The types that the kind's own is one of.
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

    /// What to tell who makes an object; None if something acts on it.
    pub fn idle_warning(&self) -> Option<String> {
        let (kind, what) = (&self.kind, self.idle?);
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
        // Custom resources have their own rules for this.
        let built_in = self.schema().id(&self.type_name).filter(|_| self.custom.is_none());
        let Some(id) = built_in.filter(|_| !errors.is_empty()) else { return errors };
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

/// How a kind's objects are kept in another kind's form.
#[derive(Clone)]
pub struct Conversion {
    /// Group of the kind that is stored.
    pub group: String,
    /// Version of the kind that is stored.
    pub version: String,
    /// From this kind's form to the stored one.
    pub to_stored: fn(Value) -> Value,
    /// From the stored form to this kind's.
    pub from_stored: fn(Value) -> Value,
}

/// A path below an object.
#[derive(Clone, Debug)]
pub struct Subresource {
    /// `status`, `scale`, `log`
    pub name: String,
    /// The verbs that discovery names.
    pub verbs: Vec<String>,
    /// Group, version and kind of what it takes and gives; the parent's own if None.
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
    /// What it shows.
    pub description: String,
    /// Above 0: only with `-o wide`.
    pub priority: i32,
}

/// What of an object is written: the whole, or one subresource.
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
    /// `certificatesigningrequests/approval`: the conditions of who approves.
    Approval,
}

impl Target {
    /// The subresource through which it is written; empty for the object itself.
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

/// The rules of a kind that a table of types can't state. All methods are pure.
///
/// A write runs them in this order: `default` (after the table's defaults), `prepare_*`,
/// `identify` (of a new object), admission, `validate*`.
pub trait Strategy: Send + Sync {
    /// Fills what depends on other fields.
    fn default(&self, _object: &mut Value) {}

    /// Clears what a client may not set at creation and sets what the server owns.
    fn prepare_create(&self, _object: &mut Value) {}

    /// Sets what is made of the object's name and uid, which are known by then.
    fn identify(&self, _object: &mut Value) {}

    /// The same as `prepare_create` for an update: carries over what `target` may not change.
    fn prepare_update(&self, _target: Target, _new: &mut Value, _old: &Value) {}

    /// All faults of a new object, those of its metadata among them.
    fn validate(&self, _object: &Value) -> Vec<FieldError> {
        Vec::new()
    }

    /// All faults of a change, immutable fields among them; includes those of `validate`.
    fn validate_update(&self, _target: Target, new: &Value, _old: &Value) -> Vec<FieldError> {
        self.validate(new)
    }

    /// Texts for the `Warning` header.
    fn warnings(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// The values of the kind's selectable fields, in the order of [`Kind::selectable_fields`].
    fn selectable_values(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// The cells of the object's row, in the order of [`Kind::columns`].
    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value>;

    /// Whether a change is one of what is desired, so that `metadata.generation` counts it.
    fn desired_changed(&self, new: &Value, old: &Value) -> bool {
        index::differ_beside_status(new, old)
    }

    /// Whether a name is good for this kind, with what is wrong if not. `validate` asks it.
    fn validate_name(&self, _name: &str) -> Option<String> {
        None
    }
}
