//! The attributes of a request that admission plugins can read and mutate.

use crate::context::Cx;
use crate::identity::Identity;
use parking_lot::Mutex;
use rkube_api::meta::metadata_str;
use rkube_api::object;
use rkube_api::patch::managed;
use rkube_api::registry::Kind;
use rkube_api::schema::TypeId;
use rkube_api::{ApiError, GroupVersionKind};
use rkube_store::{Precondition, Write};
use serde_json::{Value, json};

/// The admission operation of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A new object, or something posted to a subresource (a binding, an eviction).
    Create,
    /// An update by PUT or PATCH.
    Update,
    /// A deletion.
    Delete,
    /// A streaming connection: exec, attach, port-forward or proxy.
    Connect,
}

impl Operation {
    /// The name of the operation in webhook rules and AdmissionReviews.
    pub fn as_str(self) -> &'static str {
        match self {
            Operation::Create => "CREATE",
            Operation::Update => "UPDATE",
            Operation::Delete => "DELETE",
            Operation::Connect => "CONNECT",
        }
    }
}

/// The attributes of a request that admission plugins see.
pub struct Attributes<'a> {
    /// The request: query, headers, time, warnings.
    pub cx: &'a Cx,
    pub operation: Operation,
    /// The kind of the requested resource.
    pub kind: &'a Kind,
    /// The kind of [`Attributes::object`]. It differs from the resource's kind only for some subresources.
    pub object_kind: GroupVersionKind,
    /// The schema type of [`Attributes::object`], or `None` if the schema has no type for it.
    pub object_type: Option<TypeId>,
    /// `status`, `scale`, `binding`, …; empty for the object itself.
    pub subresource: &'a str,
    /// Empty for cluster-scoped objects. For a Namespace, its own name.
    pub namespace: String,
    /// The object's name. Empty until it is generated from `generateName`.
    pub name: String,
    /// The new object; null on delete. Its managed fields are packed, so use [`Attributes::plain_object`] to pass it to
    /// webhooks and policies.
    pub object: Value,
    /// The stored object; null on create. Its managed fields are packed.
    pub old: &'a Value,
    /// `CreateOptions`, `UpdateOptions`, `PatchOptions` or `DeleteOptions` with its kind; null on a
    /// connect.
    pub options: Value,
    /// Whether the result will not be persisted.
    pub dry_run: bool,
    /// The reinvocation state that mutating plugins share.
    pub reinvocation: Reinvocation,
    /// Filled by validating plugins, for a create or an update of the object or its status.
    pub guard: Mutex<Guard>,
}

/// What the command that writes the object must include, so that a plugin's decision still holds then. If a precondition
/// fails, the handler repeats the validating phase.
#[derive(Default)]
pub struct Guard {
    pub preconditions: Vec<Precondition>,
    pub writes: Vec<Write>,
}

/// The reinvocation state of mutating admission. A plugin that changes the object can request a second pass, so that
/// earlier plugins see the change. There is never a third pass.
#[derive(Default)]
pub struct Reinvocation {
    /// Whether this is the second pass.
    pub second: bool,
    /// Whether a second pass was requested.
    pub wanted: bool,
    /// The webhooks and policies with `reinvocationPolicy: IfNeeded`, in call order.
    pub reinvocable: Vec<String>,
    /// The webhooks and policies that must be reinvoked, because the object changed after their call.
    pub again: Vec<String>,
    /// The object as the last webhook or policy returned it.
    pub last_output: Value,
}

impl Reinvocation {
    /// Records that a webhook or policy changed the object, so that all earlier ones are reinvoked.
    pub fn changed(&mut self) {
        self.wanted = true;
        self.require();
    }

    /// Marks every reinvocable webhook and policy called so far for reinvocation.
    pub fn require(&mut self) {
        for id in std::mem::take(&mut self.reinvocable) {
            if !self.again.contains(&id) {
                self.again.push(id);
            }
        }
    }

    /// Whether a webhook or policy is called in this pass.
    pub fn is_due(&self, id: &str) -> bool {
        !self.second || self.again.iter().any(|a| a == id)
    }
}

static NONE: Value = Value::Null;

impl<'a> Attributes<'a> {
    /// Builds the attributes of a request whose object has the kind of the resource itself.
    pub fn of(
        cx: &'a Cx,
        kind: &'a Kind,
        object_type: Option<TypeId>,
        (operation, subresource): (Operation, &'a str),
        object: Value,
        dry_run: bool,
    ) -> Self {
        let object_kind = GroupVersionKind {
            group: kind.group.clone(),
            version: kind.version.clone(),
            kind: kind.kind.clone(),
        };
        let named = if cx.info.name.is_empty() || !cx.info.named {
            object::name(&object)
        } else {
            cx.info.name.as_str()
        };
        let name = named.to_owned();
        let is_namespace = kind.group.is_empty() && kind.plural == "namespaces";
        let namespace = if is_namespace { name.clone() } else { cx.info.namespace.clone() };
        Attributes {
            cx,
            operation,
            kind,
            object_kind,
            object_type,
            subresource,
            namespace,
            name,
            object,
            old: &NONE,
            options: options(cx, operation, dry_run),
            dry_run,
            reinvocation: Reinvocation::default(),
            guard: Mutex::default(),
        }
    }

    /// Sets the stored object.
    pub fn with_old(self, old: &'a Value) -> Self {
        Attributes { old, ..self }
    }

    /// Sets the kind of the object, for subresources that take a different kind.
    pub fn with_object_kind(self, object_kind: GroupVersionKind, id: Option<TypeId>) -> Self {
        Attributes { object_kind, object_type: id, ..self }
    }

    /// Takes the guard that the validating phase has left.
    pub fn take_guard(&mut self) -> Guard {
        std::mem::take(self.guard.get_mut())
    }

    /// The requesting user.
    pub fn identity(&self) -> &'a Identity {
        &self.cx.identity
    }

    /// The object as a client would see it.
    pub fn plain_object(&self) -> Value {
        plain(&self.object)
    }

    /// The old object as a client would see it.
    pub fn plain_old(&self) -> Value {
        plain(self.old)
    }

    /// Whether the request is for this group and resource, and not for a subresource.
    pub fn is_main(&self, group: &str, plural: &str) -> bool {
        self.subresource.is_empty() && self.kind.plural == plural && self.kind.group == group
    }

    /// Builds a 403 error for the resource, with the message of upstream's `admission.NewForbidden`.
    pub fn forbidden(&self, why: impl std::fmt::Display) -> ApiError {
        let generated = metadata_str(&self.object, "generateName");
        let name = match (self.name.is_empty(), generated.is_empty()) {
            (true, true) => "Unknown/",
            (true, false) => generated,
            (false, _) => &self.name,
        };
        let name = name.strip_suffix("Unknown/").map_or(name, |_| "Unknown");
        ApiError::forbidden(&self.kind.group, &self.kind.plural, name, why)
    }
}

fn plain(value: &Value) -> Value {
    let mut value = value.clone();
    if value.is_object() {
        managed::unpack(&mut value);
    }
    value
}

/// Builds the `options` field of an admission review.
fn options(cx: &Cx, operation: Operation, dry_run: bool) -> Value {
    let kind = match (operation, cx.info.verb) {
        (Operation::Connect, _) => return Value::Null,
        (Operation::Delete, _) => "DeleteOptions",
        (Operation::Create, _) => "CreateOptions",
        (Operation::Update, "patch") => "PatchOptions",
        (Operation::Update, _) => "UpdateOptions",
    };
    let mut options = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
    if dry_run {
        options["dryRun"] = json!(["All"]);
    }
    for name in ["fieldManager", "fieldValidation"] {
        if let Some(text) = cx.query.text(name)
            && operation != Operation::Delete
        {
            options[name] = text.into();
        }
    }
    if kind == "PatchOptions"
        && let Some(force) = cx.query.flag("force")
    {
        options["force"] = force.into();
    }
    options
}
