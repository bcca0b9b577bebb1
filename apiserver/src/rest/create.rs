//! The create handler.

use super::metadata;
use super::respond::{respond, respond_value};
use crate::admission::{self, Attributes, Operation, namespace_error, namespace_key, quota};
use crate::context::Cx;
use crate::core::Core;
use crate::crd::{served, versions};
use crate::http::body::Body;
use crate::http::codec;
use crate::http::negotiate::{self, Encoding};
use crate::ids;
use crate::object::key_of;
use crate::storage::Proposed;
use bytes::Bytes;
use http::{Response, StatusCode, header};
use rkube_api::object::{self};
use rkube_api::patch::{Writer, managed, track_update};
use rkube_api::registry::{Kind, Target, bump_generation};
use rkube_api::schema::{self, TypeId, decode::expect_kind};
use rkube_api::{ApiError, GroupVersionKind, Reason};
use rkube_store::{Key, Object, Precondition, Write};
use serde_json::Value;
use std::sync::Arc;

/// 405 for a create of a custom object whose definition is terminating.
pub fn terminating() -> ApiError {
    ApiError::new(
        Reason::MethodNotAllowed,
        "create not allowed while custom resource definition is terminating",
    )
}

/// The maximum number of attempts when a generated name or an allocated address is taken, as in upstream.
const MAX_ATTEMPTS: usize = 8;

/// The result of a create.
pub enum Created {
    /// The stored object.
    Stored(Arc<Object>),
    /// The object that a dry run would have stored.
    Dry(Value),
}

/// Handles a POST.
pub async fn create(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Arc<Kind>,
    body: &Bytes,
) -> Result<Response<Body>, ApiError> {
    let dry = cx.dry_run("CreateOptions")?;
    let value = decode_object(cx, kind, body, "CreateOptions")?;
    cx.audit.name(object::name(&value));
    if value["metadata"]["resourceVersion"].as_str().is_some_and(|text| !text.is_empty()) {
        // As in upstream, a denial by admission takes precedence.
        if let Err(error) = create_value(api, cx, kind, value, true, false).await
            && error.reason != rkube_api::Reason::AlreadyExists
        {
            return Err(error);
        }
        return Err(ApiError::bad_request(
            "resourceVersion should not be set on objects to be created",
        ));
    }
    match create_value(api, cx, kind, value, dry, false).await? {
        Created::Stored(object) => {
            cx.audit.name(&object.key.name);
            respond(cx, kind, StatusCode::CREATED, &object)
        }
        Created::Dry(value) => respond_value(cx, kind, StatusCode::CREATED, &value),
    }
}

/// Decodes a whole object of the kind from a request body, with packed managed fields.
///
/// # Errors
///
/// 400 or 415 with upstream's message.
pub fn decode_object(cx: &Cx, kind: &Kind, body: &Bytes, options: &str) -> Result<Value, ApiError> {
    let encoding = negotiate::content_encoding(Some(cx.header(header::CONTENT_TYPE)))?;
    if kind.custom.is_some() && encoding == Encoding::Protobuf {
        return Err(negotiate::unsupported("application/json, application/yaml"));
    }
    let mode = cx.field_validation(options)?;
    let id = codec::type_of(kind.schema(), kind)?;
    let decoded = codec::decode(kind.schema(), id, encoding, body, mode)?;
    cx.warn(decoded.warnings);
    let mut value = decoded.value;
    let gvk = GroupVersionKind {
        group: kind.group.clone(),
        version: kind.version.clone(),
        kind: kind.kind.clone(),
    };
    expect_kind(&mut value, &gvk)?;
    managed::pack(&mut value);
    Ok(value)
}

/// Creates an object from a decoded value. `managed` is set if the value already has its managed fields, as after an
/// apply.
pub async fn create_value(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Kind,
    mut value: Value,
    dry: bool,
    managed: bool,
) -> Result<Created, ApiError> {
    metadata::set_namespace(kind, &mut value, &cx.info.namespace)?;
    let id = codec::type_of(kind.schema(), kind)?;
    let generated = object::name(&value).is_empty()
        && value["metadata"]["generateName"].as_str().is_some_and(|p| !p.is_empty());
    complete(cx, kind, id, &mut value, managed);
    let operation = (Operation::Create, "");
    let mut admitted = Attributes::of(cx, kind, Some(id), operation, value, dry);
    api.admission.mutate(&mut admitted).await?;
    kind.strategy.prepare_create(&mut admitted.object);
    admission::guard_create(&api.authorizer, cx, kind, &mut admitted.object)?;
    bump_generation(kind, Target::Main, &mut admitted.object, &Value::Null);
    // The starting point for a retry. Most objects have nothing to allocate or to check again.
    let mut unallocated =
        (generated || admission::allocates(kind)).then(|| admitted.object.clone());
    let mut attempt = 1;
    loop {
        let wanted = allocate(api, kind, &mut admitted, generated, attempt).await?;
        let name = object::name(&admitted.object);
        let key = key_of(kind, &cx.info.namespace, name);
        if dry {
            dry_checks(api, kind, &key).await?;
            quota::check(&api.admission.context, &admitted)?;
            return Ok(Created::Dry(admitted.plain_object()));
        }
        let guard = admitted.take_guard();
        if !guard.preconditions.is_empty() {
            unallocated.get_or_insert_with(|| admitted.object.clone());
        }
        let conditions = Conditions::of(kind, &key, wanted, guard.preconditions);
        let event_ttl = api.config.event_ttl;
        let new =
            versions::for_store(&api.webhooks, kind, &admitted.object, cx.now, event_ttl).await?;
        let mut writes = vec![Write::Put(key.clone(), new)];
        writes.extend(guard.writes);
        let settled = if quota::concerns(&api.storage.view(), &admitted) {
            quota::propose(&api.admission, &admitted, conditions.all.clone(), writes).await?
        } else {
            admitted.object = Value::Null;
            api.storage.propose(cx.origin(), conditions.all.clone(), writes).await?
        };
        match settled {
            Proposed::Applied(objects) => {
                let object = objects.into_iter().next().flatten();
                let object = object.ok_or_else(|| {
                    ApiError::internal("the store returned no object for the write")
                })?;
                return versions::to_served_one(&api.webhooks, kind, object)
                    .await
                    .map(Created::Stored);
            }
            Proposed::PreconditionFailed { precondition, current } => {
                let failed = conditions.meaning(precondition);
                let again = match failed {
                    FailedPrecondition::Name => generated,
                    FailedPrecondition::Allocated | FailedPrecondition::Guard => true,
                    FailedPrecondition::Namespace | FailedPrecondition::Definition => false,
                };
                let may_retry = again && attempt < MAX_ATTEMPTS;
                match &unallocated {
                    Some(unallocated) if may_retry => admitted.object.clone_from(unallocated),
                    _ => return Err(failed.error(kind, &key, generated, current.is_some())),
                }
            }
        }
        attempt += 1;
    }
}

/// Fills in the fields that the client omitted, before admission sees the object.
fn complete(cx: &Cx, kind: &Kind, id: TypeId, value: &mut Value, managed: bool) {
    if !managed && !value["metadata"]["managedFields"].is_array() {
        metadata::of(value).remove("managedFields");
    }
    schema::apply_defaults(kind.schema(), id, value);
    kind.strategy.default(value);
    metadata::prepare_create(value, cx.now);
    if !managed {
        track(cx, kind, id, value);
    }
    cx.warn(metadata::dedup_owner_references(value));
}

/// Generates the name, allocates addresses and ports, and validates the object. Returns the
/// preconditions under which they are still free when the write is applied.
async fn allocate(
    api: &Arc<Core>,
    kind: &Kind,
    admitted: &mut Attributes<'_>,
    generated: bool,
    attempt: usize,
) -> Result<Vec<Precondition>, ApiError> {
    if generated {
        generate_name(&mut admitted.object);
        admitted.name = object::name(&admitted.object).to_owned();
    }
    kind.strategy.identify(&mut admitted.object);
    let view = api.storage.view();
    let value = &mut admitted.object;
    let wanted = admission::allocate(&api.config, &view, kind, value, None, attempt)?;
    let errors = kind.strategy.validate(value);
    if !errors.is_empty() {
        let name = object::name(value);
        return Err(ApiError::invalid(&kind.group, &kind.kind, name, &errors));
    }
    api.admission.validate(admitted).await?;
    if attempt == 1 {
        admitted.cx.warn(kind.strategy.warnings(&admitted.object));
        admitted.cx.warn(kind.idle_warning());
    }
    Ok(wanted)
}

/// The preconditions of a create, and what a failure of each one means.
struct Conditions {
    all: Vec<Precondition>,
    about: Vec<FailedPrecondition>,
}

/// The subject of a failed precondition.
#[derive(Clone, Copy)]
enum FailedPrecondition {
    Name,
    Namespace,
    Definition,
    /// An allocated address or port.
    Allocated,
    /// The state on which an admission plugin has decided.
    Guard,
}

impl Conditions {
    fn of(kind: &Kind, key: &Key, allocated: Vec<Precondition>, guards: Vec<Precondition>) -> Self {
        let mut conditions = vec![(FailedPrecondition::Name, Precondition::Absent(key.clone()))];
        if kind.namespaced {
            let live = Precondition::Live(namespace_key(&key.namespace));
            conditions.push((FailedPrecondition::Namespace, live));
        }
        // A custom object is created only while its definition exists and is not terminating.
        if let Some(custom) = &kind.custom {
            let definition = Key::new(served::DEFINITIONS, "", &custom.definition);
            conditions.push((FailedPrecondition::Definition, Precondition::Live(definition)));
        }
        conditions.extend(
            allocated.into_iter().map(|condition| (FailedPrecondition::Allocated, condition)),
        );
        conditions.extend(guards.into_iter().map(|guard| (FailedPrecondition::Guard, guard)));
        let (about, all) = conditions.into_iter().unzip();
        Self { all, about }
    }

    /// The subject of the precondition at this index.
    fn meaning(&self, index: usize) -> FailedPrecondition {
        self.about.get(index).copied().unwrap_or(FailedPrecondition::Allocated)
    }
}

impl FailedPrecondition {
    /// The error for the client. `exists` is whether an object exists at the precondition's key.
    fn error(self, kind: &Kind, key: &Key, generated: bool, exists: bool) -> ApiError {
        let group = &kind.group;
        let plural = &kind.plural;
        match self {
            FailedPrecondition::Name if generated => {
                ApiError::generated_name_taken(group, plural, &key.name)
            }
            FailedPrecondition::Name => ApiError::already_exists(group, plural, &key.name),
            FailedPrecondition::Namespace => {
                namespace_error(kind, &key.namespace, &key.name, exists)
            }
            FailedPrecondition::Definition => terminating(),
            FailedPrecondition::Allocated => {
                let why = "an IP address or port was allocated concurrently";
                ApiError::conflict(group, plural, &key.name, why)
            }
            FailedPrecondition::Guard => {
                let why =
                    "the objects that admission checked changed concurrently; please try again";
                ApiError::conflict(group, plural, &key.name, why)
            }
        }
    }
}

/// Records the creator as the manager of the object's fields.
fn track(cx: &Cx, kind: &Kind, id: TypeId, value: &mut Value) {
    let manager = cx.field_manager();
    let api_version = kind.api_version();
    let writer = Writer {
        manager: &manager,
        api_version: &api_version,
        subresource: "",
        ignored: kind.ignored_fields(Target::Main),
        now: cx.now,
    };
    track_update(kind.schema(), id, None, value, &writer);
}

fn generate_name(value: &mut Value) {
    let prefix = value["metadata"]["generateName"].as_str().unwrap_or("");
    // The name must not exceed 63 bytes, so that it can be used as a label.
    let mut end = prefix.len().min(58);
    while !prefix.is_char_boundary(end) {
        end -= 1;
    }
    let name = format!("{}{}", &prefix[..end], ids::name_suffix());
    metadata::of(value).insert("name".into(), name.into());
}

/// Checks a dry run against the preconditions that the store would enforce.
async fn dry_checks(api: &Core, kind: &Kind, key: &Key) -> Result<(), ApiError> {
    let view = api.storage.fresh_view().await?;
    if kind.namespaced {
        let namespace = view.get(&namespace_key(&key.namespace));
        if namespace.as_ref().is_none_or(|n| n.header.terminating) {
            return Err(namespace_error(kind, &key.namespace, &key.name, namespace.is_some()));
        }
    }
    match view.get(key) {
        Some(_) => Err(ApiError::already_exists(&kind.group, &kind.plural, &key.name)),
        None => Ok(()),
    }
}

/// Whether an error is `AlreadyExists`.
pub fn is_already_exists(error: &ApiError) -> bool {
    error.reason == Reason::AlreadyExists
}
