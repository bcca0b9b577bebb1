//! What a plugin knows of a request, and what it may change.

use crate::context::Cx;
use crate::identity::Identity;
use rkube_api::meta::metadata_str;
use rkube_api::patch::managed;
use rkube_api::registry::Kind;
use rkube_api::schema::TypeId;
use rkube_api::{ApiError, GroupVersionKind};
use serde_json::{Value, json};

/// What a request does to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A new object, or something posted to a subresource (a binding, an eviction).
    Create,
    /// A changed one, by PUT or PATCH.
    Update,
    /// One that goes.
    Delete,
    /// A stream to what the object stands for: exec, attach, port-forward, proxy.
    Connect,
}

impl Operation {
    /// The word in rules and reviews.
    pub fn as_str(self) -> &'static str {
        match self {
            Operation::Create => "CREATE",
            Operation::Update => "UPDATE",
            Operation::Delete => "DELETE",
            Operation::Connect => "CONNECT",
        }
    }
}

/// One request under admission.
pub struct Attributes<'a> {
    /// The request: query, headers, time, warnings.
    pub cx: &'a Cx,
    /// What is done.
    pub operation: Operation,
    /// The kind whose resource the request names.
    pub kind: &'a Kind,
    /// The kind of [`Attributes::object`]: the resource's own but for some subresources.
    pub object_kind: GroupVersionKind,
    /// The type of [`Attributes::object`] in the schema; None if it has none there.
    pub object_type: Option<TypeId>,
    /// `status`, `scale`, `binding`, …; empty for the object itself.
    pub subresource: &'a str,
    /// Empty for cluster scope; of a Namespace its own name.
    pub namespace: String,
    /// Empty while it is still to be generated.
    pub name: String,
    /// The object as it shall be; null on a deletion. Managed fields are packed: whoever shows it to
    /// others takes [`Attributes::plain_object`].
    pub object: Value,
    /// The object as it stands; null on a creation. Managed fields are packed.
    pub old: &'a Value,
    /// `CreateOptions`, `UpdateOptions`, `PatchOptions` or `DeleteOptions` with its kind; null on a
    /// connect.
    pub options: Value,
    /// Nothing will be kept.
    pub dry_run: bool,
    /// What mutating plugins have to tell each other about a second round.
    pub rounds: Rounds,
}

/// The state of the rounds in which an object is mutated: a plugin whose change others may want to
/// see asks for a second one, and there is no third.
#[derive(Default)]
pub struct Rounds {
    /// This is the second one.
    pub second: bool,
    /// A second one is wanted.
    pub wanted: bool,
    /// Webhooks and policies that would like to be called again, in the order of their calls.
    pub reinvocable: Vec<String>,
    /// Those of them that have to be, since the object has changed behind them.
    pub again: Vec<String>,
    /// The object as the last of them left it.
    pub left: Value,
}

impl Rounds {
    /// Something outside has changed the object: all that were called before it are called again.
    pub fn changed(&mut self) {
        self.wanted = true;
        self.require();
    }

    /// Those that were called are to be called again.
    pub fn require(&mut self) {
        for id in std::mem::take(&mut self.reinvocable) {
            if !self.again.contains(&id) {
                self.again.push(id);
            }
        }
    }

    /// Whether a webhook or policy has its turn in this round.
    pub fn is_due(&self, id: &str) -> bool {
        !self.second || self.again.iter().any(|a| a == id)
    }
}

/// No object.
static NONE: Value = Value::Null;

impl<'a> Attributes<'a> {
    /// A request for an object of the resource's own kind.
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
        let named = match cx.info.name.is_empty() || !cx.info.named {
            true => metadata_str(&object, "name"),
            false => cx.info.name.as_str(),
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
            rounds: Rounds::default(),
        }
    }

    /// With the object as it stands.
    pub fn with_old(self, old: &'a Value) -> Self {
        Attributes { old, ..self }
    }

    /// With an object of another kind, as some subresources have it.
    pub fn with_object_kind(self, object_kind: GroupVersionKind, id: Option<TypeId>) -> Self {
        Attributes { object_kind, object_type: id, ..self }
    }

    /// Who asks.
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

    /// Whether the request is for an object itself, of this group and plural.
    pub fn is_main(&self, group: &str, plural: &str) -> bool {
        self.subresource.is_empty() && self.kind.plural == plural && self.kind.group == group
    }

    /// 403 about the resource, as upstream's `admission.NewForbidden` words it.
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

/// The options of a request as reviews show them.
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
        if let Some(text) = cx.query.text(name).filter(|_| operation != Operation::Delete) {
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
