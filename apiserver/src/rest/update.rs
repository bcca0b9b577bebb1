//! The update handler: reads an object, modifies and validates it, and writes it if it has not changed concurrently.

use super::create::{Created, create_value, decode_object};
use super::metadata;
use super::respond::{respond, respond_value};
use crate::admission::{self, Attributes, Guard, Operation, quota};
use crate::authz;
use crate::context::Cx;
use crate::core::Core;
use crate::crd::versions;
use crate::http::body::Body;
use crate::http::codec;
use crate::http::request_info::RequestInfo;
use crate::object::{encode, key_of, packed_of, value_of};
use crate::rest::scale_object;
use crate::storage::Proposed;
use bytes::Bytes;
use http::{Response, StatusCode};
use rkube_api::object::{self, text};
use rkube_api::patch::{Writer, ignore_new_times, managed, track_update};
use rkube_api::registry::{Kind, Target, bump_generation};
use rkube_api::{ApiError, FieldError, GroupVersionKind, Reason, schema};
use rkube_store::{Key, Object, Precondition, View, Write};
use serde_json::Value;
use std::sync::Arc;

/// The maximum number of attempts of an update that specifies no resource version.
const MAX_ATTEMPTS: usize = 10;

/// The result of an update.
pub enum Changed {
    /// The stored object, which is unchanged after a no-op.
    Stored(Arc<Object>),
    /// The object that a dry run would have stored.
    Dry(Value),
    /// The update removed the last finalizer of a terminating object, which is now deleted.
    Removed(Arc<Object>),
}

/// The options of an update.
pub struct Change<'a> {
    /// The part of the object that is updated, such as the spec or the status.
    pub target: Target,
    /// The subresource recorded in `managedFields`: `status`, `scale` or empty.
    pub subresource: &'a str,
    /// Whether this is a dry run.
    pub dry: bool,
    /// Whether the new value already has its managed fields, as after an apply.
    pub managed: bool,
    /// Whether the server itself changed a valid object, as a binding does. Defaulting, carrying over fields and
    /// validation are skipped, and the generation is unchanged.
    pub trusted: bool,
}

impl<'a> Change<'a> {
    /// A client's update that is not an apply.
    pub fn plain(target: Target, subresource: &'a str, dry: bool) -> Self {
        Change { target, subresource, dry, managed: false, trusted: false }
    }
}

/// Handles a PUT.
pub async fn put(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Arc<Kind>,
    target: Target,
    body: &Bytes,
) -> Result<Response<Body>, ApiError> {
    let dry = cx.dry_run("UpdateOptions")?;
    let value = decode_object(cx, kind, body, "UpdateOptions")?;
    check_names(cx, &value)?;
    let change = Change::plain(target, target.subresource(), dry);
    let named = !matches!(rkube_api::meta::metadata_str(&value, "resourceVersion"), "" | "0");
    let conditional = kind.needs_revision && !named;
    let changed = modify_value(api, cx, kind, &change, |_| {
        if conditional { Err(no_revision(kind, &cx.info.name)) } else { Ok(value.clone()) }
    });
    match changed.await {
        Err(error) if error.reason == Reason::NotFound && kind.created_by_update => {
            create_absent(api, cx, kind, value, &change).await
        }
        changed => respond_changed(cx, kind, changed?),
    }
}

/// Creates the object of a PUT that does not exist.
async fn create_absent(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Arc<Kind>,
    value: Value,
    change: &Change<'_>,
) -> Result<Response<Body>, ApiError> {
    if change.target == Target::Status {
        return Err(ApiError::not_found(&kind.group, &kind.plural, &cx.info.name));
    }
    authorize_create(api, cx).await?;
    match create_value(api, cx, kind, value, change.dry, false).await? {
        Created::Stored(object) => respond(cx, kind, StatusCode::CREATED, &object),
        Created::Dry(value) => respond_value(cx, kind, StatusCode::CREATED, &value),
    }
}

/// Checks the `create` permission for an update that creates its object.
///
/// # Errors
///
/// 403 without it.
pub async fn authorize_create(api: &Core, cx: &Cx) -> Result<(), ApiError> {
    let info = RequestInfo { verb: "create", ..cx.info.clone() };
    let attributes = authz::Attributes::of(&info, "");
    api.authorizer.authorize(&cx.identity, &attributes).await.inspect_err(|error| {
        if error.reason == Reason::Forbidden {
            api.denials.report(&cx.identity, &attributes);
        }
    })
}

fn no_revision(kind: &Kind, name: &str) -> ApiError {
    let error = FieldError::Invalid {
        path: "metadata.resourceVersion".into(),
        value: 0.into(),
        detail: "must be specified for an update".into(),
    };
    ApiError::invalid(&kind.group, &kind.plural, name, &[error])
}

/// The response to an update.
///
/// # Errors
///
/// 406 if the object does not support the negotiated format.
pub fn respond_changed(cx: &Cx, kind: &Kind, changed: Changed) -> Result<Response<Body>, ApiError> {
    match changed {
        Changed::Stored(object) | Changed::Removed(object) => {
            respond(cx, kind, StatusCode::OK, &object)
        }
        Changed::Dry(value) => respond_value(cx, kind, StatusCode::OK, &value),
    }
}

/// Checks that the object has the name in the request's URL.
///
/// # Errors
///
/// 400 if its name is different or missing.
pub fn check_names(cx: &Cx, value: &Value) -> Result<(), ApiError> {
    match object::name(value) {
        "" => Err(ApiError::bad_request(format!(
            "the name of the object ({} based on URL) was undeterminable: name must be provided",
            cx.info.name
        ))),
        name if name == cx.info.name => Ok(()),
        name => Err(name_mismatch(cx, name)),
    }
}

/// 400 for an object whose name differs from the URL's.
pub fn name_mismatch(cx: &Cx, name: &str) -> ApiError {
    ApiError::bad_request(format!(
        "the name of the object ({name}) does not match the name on the URL ({})",
        cx.info.name
    ))
}

/// Upstream's storage error for a failed UID or resource version precondition.
pub fn precondition_failed(
    kind: &Kind,
    key: &Key,
    what: &str,
    expected: &str,
    found: &str,
) -> ApiError {
    let place = if key.namespace.is_empty() {
        format!("/registry/{}/{}", kind.plural, key.name)
    } else {
        format!("/registry/{}/{}/{}", kind.plural, key.namespace, key.name)
    };
    let why = format!(
        "StorageError: invalid object, Code: 4, Key: {place}, ResourceVersion: 0, AdditionalErrorMsg: Precondition failed: {what} in precondition: {expected}, {what} in object meta: {found}"
    );
    ApiError::conflict(&kind.group, &kind.plural, &key.name, why)
}

/// Updates the object that the request names. `make` computes the new value from the current one, both with packed
/// managed fields.
pub async fn modify_value(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Kind,
    change: &Change<'_>,
    make: impl Fn(&Value) -> Result<Value, ApiError>,
) -> Result<Changed, ApiError> {
    let key = key_of(kind, &cx.info.namespace, &cx.info.name);
    let mut state = State::local(api);
    for attempt in 1..=MAX_ATTEMPTS {
        let seen = (&key, state.view(), attempt);
        match try_modify(api, cx, kind, change, seen, &make).await? {
            Attempt::Done(changed) => return to_served(api, kind, changed).await,
            Attempt::NoWrite(result) => {
                let seen = state.revision_of(&key);
                state.freshen(api).await?;
                if state.revision_of(&key) == seen {
                    return to_served(api, kind, result?).await;
                }
            }
            Attempt::Stale => state.freshen(api).await?,
        }
    }
    Err(ApiError::modified(&kind.group, &kind.plural, &key.name))
}

/// Converts the result of an update to the requested version.
async fn to_served(api: &Core, kind: &Kind, changed: Changed) -> Result<Changed, ApiError> {
    Ok(match changed {
        Changed::Stored(object) => {
            Changed::Stored(versions::to_served_one(&api.webhooks, kind, object).await?)
        }
        Changed::Removed(object) => {
            Changed::Removed(versions::to_served_one(&api.webhooks, kind, object).await?)
        }
        dry => dry,
    })
}

/// The state that a write starts from. The local state is enough if the write's precondition then holds. A response
/// that writes nothing must be based on a linearizable read.
pub struct State {
    view: View,
    fresh: bool,
}

impl State {
    /// Starts from this member's applied state.
    pub fn local(api: &Core) -> Self {
        State { view: api.storage.view(), fresh: false }
    }

    pub fn view(&self) -> &View {
        &self.view
    }

    /// The revision of an object, or `None` if it does not exist.
    fn revision_of(&self, key: &Key) -> Option<u64> {
        self.view.get(key).map(|object| object.revision)
    }

    /// Whether the state comes from a linearizable read.
    pub fn is_fresh(&self) -> bool {
        self.fresh
    }

    /// Does a linearizable read.
    ///
    /// # Errors
    ///
    /// 503 without a leader.
    pub async fn freshen(&mut self, api: &Core) -> Result<(), ApiError> {
        self.view = api.storage.fresh_view().await?;
        self.fresh = true;
        Ok(())
    }
}

/// The result of one attempt at an update.
enum Attempt {
    /// The update was written.
    Done(Changed),
    /// No write is needed or possible, judging by a state that may be stale.
    NoWrite(Result<Changed, ApiError>),
    /// The state was stale.
    Stale,
}

async fn try_modify(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Kind,
    change: &Change<'_>,
    (key, view, attempt): (&Key, &View, usize),
    make: impl Fn(&Value) -> Result<Value, ApiError>,
) -> Result<Attempt, ApiError> {
    let Some(current) = view.get(key) else {
        let error = ApiError::not_found(&kind.group, &kind.plural, &cx.info.name);
        return Ok(Attempt::NoWrite(Err(error)));
    };
    let seen = versions::to_served_one(&api.webhooks, kind, Arc::clone(&current)).await?;
    let decide = || {
        let old = packed_of(kind, &seen)?;
        let new = make(&old)?;
        check_lock(kind, key, &current, &new)?;
        Ok((old, new))
    };
    let (old, new) = match decide() {
        Ok(decided) => decided,
        Err(error) => return Ok(Attempt::NoWrite(Err(error))),
    };
    let prepared = match prepare(api, cx, kind, change, new, &old, attempt).await {
        Ok(prepared) => prepared,
        Err(error) => return Ok(Attempt::NoWrite(Err(error))),
    };
    if change.dry {
        let mut value = with_revision(prepared.value, current.revision);
        managed::unpack(&mut value);
        return Ok(Attempt::NoWrite(Ok(Changed::Dry(value))));
    }
    if is_released(kind, &prepared.value) {
        let removed = remove(api, cx, key, current.revision).await?;
        return Ok(removed.map_or(Attempt::Stale, |o| Attempt::Done(Changed::Removed(o))));
    }
    let new =
        versions::for_store(&api.webhooks, kind, &prepared.value, cx.now, api.config.event_ttl)
            .await?;
    // A new expiry time alone does not count as a change.
    if current.has_json_of(&new) {
        return Ok(Attempt::NoWrite(Ok(Changed::Stored(current))));
    }
    let mut preconditions = vec![Precondition::RevisionIs(key.clone(), current.revision)];
    preconditions.extend(prepared.wanted);
    preconditions.extend(prepared.guard.preconditions);
    let mut writes = vec![Write::Put(key.clone(), new)];
    writes.extend(prepared.guard.writes);
    let settled =
        if quota::measures(&api.admission.context, kind, change.subresource, &key.namespace) {
            let operation = (Operation::Update, change.subresource);
            let charged = Attributes::of(cx, kind, None, operation, prepared.value, false);
            quota::propose(&api.admission, &charged.with_old(&old), preconditions, writes).await?
        } else {
            drop((old, prepared.value));
            api.storage.propose(cx.origin(), preconditions, writes).await?
        };
    match settled {
        Proposed::Applied(objects) => {
            let object = objects.into_iter().next().flatten();
            let object = object
                .ok_or_else(|| ApiError::internal("the store returned no object for the write"))?;
            Ok(Attempt::Done(Changed::Stored(object)))
        }
        // If the client specified a resource version, the next attempt rejects it.
        Proposed::PreconditionFailed { .. } => Ok(Attempt::Stale),
    }
}

/// Checks the new value's UID and resource version against the current object. A patch that specifies no resource
/// version inherits the current one.
fn check_lock(kind: &Kind, key: &Key, current: &Object, new: &Value) -> Result<(), ApiError> {
    let uid = text(&new["metadata"]["uid"]);
    if !uid.is_empty() && uid != &*current.header.uid {
        return Err(precondition_failed(kind, key, "UID", uid, &current.header.uid));
    }
    let expected = text(&new["metadata"]["resourceVersion"]);
    match expected.parse::<u64>() {
        _ if expected.is_empty() => Ok(()),
        Ok(0) => Ok(()),
        Ok(revision) if revision == current.revision => Ok(()),
        Ok(_) => Err(ApiError::modified(&kind.group, &kind.plural, &key.name)),
        Err(_) => Err(ApiError::bad_request(format!(
            "metadata.resourceVersion: Invalid value: {expected:?}: must be an unsigned integer"
        ))),
    }
}

struct Prepared {
    value: Value,
    wanted: Vec<Precondition>,
    guard: Guard,
}

async fn prepare(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Kind,
    change: &Change<'_>,
    mut new: Value,
    old: &Value,
    attempt: usize,
) -> Result<Prepared, ApiError> {
    let id = codec::type_of(kind.schema(), kind)?;
    metadata::set_namespace(kind, &mut new, &cx.info.namespace)?;
    if change.trusted {
        metadata::prepare_update(&mut new, old);
        track(cx, kind, change, &mut new, old)?;
        return Ok(Prepared { value: new, wanted: Vec::new(), guard: Guard::default() });
    }
    schema::apply_defaults(kind.schema(), id, &mut new);
    kind.strategy.default(&mut new);
    cx.warn(metadata::dedup_owner_references(&mut new));
    let own = |new: &mut Value| {
        metadata::prepare_update(new, old);
        kind.restore_ignored_metadata(change.target, new, old);
        kind.strategy.prepare_update(change.target, new, old);
        bump_generation(kind, change.target, new, old);
    };
    // A manager owns what it sent, not what the server carries over. These two subresources take
    // only a part of the spec, so the rest must be restored first.
    if matches!(change.target, Target::Resize | Target::EphemeralContainers) && !change.managed {
        own(&mut new);
    }
    track(cx, kind, change, &mut new, old)?;
    own(&mut new);
    let admission_view = AdmissionView::of(change, kind, old);
    let object = admission_view.take(kind, &mut new);
    let operation = (Operation::Update, change.subresource);
    let mut admitted = Attributes::of(cx, kind, Some(id), operation, object, change.dry);
    if let Some(kind) = admission_view.kind() {
        let id = codec::type_named(api.schema, scale_object::TYPE)?;
        admitted = admitted.with_object_kind(kind, Some(id));
    }
    let mut admitted = admitted.with_old(admission_view.old());
    api.admission.mutate(&mut admitted).await?;
    admission_view.put(kind, &mut new, &mut admitted.object);
    own(&mut new);
    admission::guard_update(&api.authorizer, cx, kind, change.target, (&new, old))?;
    let view = api.storage.view();
    let wanted = admission::allocate(&api.config, &view, kind, &mut new, Some(old), attempt)?;
    let errors = kind.validate_update(change.target, &new, old);
    if !errors.is_empty() {
        let name = object::name(&new);
        return Err(ApiError::invalid(&kind.group, &kind.kind, name, &errors));
    }
    cx.warn(kind.strategy.warnings(&new));
    admitted.object = admission_view.take(kind, &mut new);
    api.admission.validate(&admitted).await?;
    admission_view.put(kind, &mut new, &mut admitted.object);
    ignore_new_times(&mut new, old);
    Ok(Prepared { value: new, wanted, guard: admitted.take_guard() })
}

/// The old object as admission sees it: the object itself, or its Scale for a scale update.
enum AdmissionView<'a> {
    Object(&'a Value),
    Scale(Value),
}

impl<'a> AdmissionView<'a> {
    fn of(change: &Change<'_>, kind: &Kind, old: &'a Value) -> Self {
        let of_other_kind = kind.subresource(change.subresource).is_some_and(|s| s.kind.is_some());
        match change.subresource {
            "scale" if of_other_kind => AdmissionView::Scale(scale_object::scale_of(kind, old)),
            _ => AdmissionView::Object(old),
        }
    }

    fn kind(&self) -> Option<GroupVersionKind> {
        matches!(self, AdmissionView::Scale(_))
            .then(|| GroupVersionKind::new(scale_object::API_VERSION, "Scale"))
    }

    fn old(&self) -> &Value {
        match self {
            AdmissionView::Object(old) => old,
            AdmissionView::Scale(old) => old,
        }
    }

    /// Takes the object to admit from the new value.
    fn take(&self, kind: &Kind, new: &mut Value) -> Value {
        match self {
            AdmissionView::Object(_) => std::mem::take(new),
            AdmissionView::Scale(_) => scale_object::scale_of(kind, new),
        }
    }

    /// Writes the admitted object back to the new value.
    fn put(&self, kind: &Kind, new: &mut Value, admitted: &mut Value) {
        match self {
            AdmissionView::Object(_) => *new = std::mem::take(admitted),
            AdmissionView::Scale(_) => {
                let replicas = admitted["spec"]["replicas"].as_i64().unwrap_or(0);
                scale_object::set_replicas(kind, new, replicas);
            }
        }
    }
}

/// Records the field managers of an update.
fn track(
    cx: &Cx,
    kind: &Kind,
    change: &Change<'_>,
    new: &mut Value,
    old: &Value,
) -> Result<(), ApiError> {
    if change.managed {
        return Ok(());
    }
    let manager = cx.field_manager();
    let api_version = kind.api_version();
    let writer = Writer {
        manager: &manager,
        api_version: &api_version,
        subresource: change.subresource,
        ignored: kind.ignored_fields(change.target),
        now: cx.now,
    };
    track_update(kind.schema(), codec::type_of(kind.schema(), kind)?, Some(old), new, &writer);
    Ok(())
}

/// Whether a terminating object has no finalizers and no grace period left.
pub fn is_released(kind: &Kind, value: &Value) -> bool {
    let metadata = &value["metadata"];
    let held_by_spec = kind.group.is_empty()
        && kind.plural == "namespaces"
        && value["spec"]["finalizers"].as_array().is_some_and(|f| !f.is_empty());
    metadata["deletionTimestamp"].is_string()
        && metadata["deletionGracePeriodSeconds"].as_i64().unwrap_or(0) == 0
        && metadata::finalizers(value).is_empty()
        && !held_by_spec
}

/// Removes an object if it is still at the given revision. Returns `None` if it has changed.
pub async fn remove(
    api: &Core,
    cx: &Cx,
    key: &Key,
    revision: u64,
) -> Result<Option<Arc<Object>>, ApiError> {
    let preconditions = vec![Precondition::RevisionIs(key.clone(), revision)];
    match api.storage.propose(cx.origin(), preconditions, vec![Write::Delete(key.clone())]).await? {
        Proposed::Applied(objects) => Ok(objects.into_iter().next().flatten()),
        Proposed::PreconditionFailed { .. } => Ok(None),
    }
}

fn with_revision(mut value: Value, revision: u64) -> Value {
    metadata::of(&mut value).insert("resourceVersion".into(), revision.to_string().into());
    value
}

/// Handles a PUT of a namespace's `/finalize`. Only `spec.finalizers` is used.
pub async fn finalize(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Arc<Kind>,
    body: &Bytes,
) -> Result<Response<Body>, ApiError> {
    let dry = cx.dry_run("UpdateOptions")?;
    let sent = decode_object(cx, kind, body, "UpdateOptions")?;
    check_names(cx, &sent)?;
    let finalizers = sent["spec"]["finalizers"].clone();
    let revision = sent["metadata"]["resourceVersion"].clone();
    let key = key_of(kind, "", &cx.info.name);
    for _ in 0..MAX_ATTEMPTS {
        let view = api.storage.fresh_view().await?;
        let current =
            view.get(&key).ok_or_else(|| ApiError::not_found("", "namespaces", &cx.info.name))?;
        let expected = revision.as_str().unwrap_or("");
        if !expected.is_empty() && expected != current.revision.to_string() {
            return Err(ApiError::modified("", "namespaces", &cx.info.name));
        }
        let mut value = value_of(kind, &current)?;
        if finalizers.as_array().is_some_and(|f| !f.is_empty()) {
            value["spec"]["finalizers"] = finalizers.clone();
        } else if let Some(spec) = value.get_mut("spec").and_then(Value::as_object_mut) {
            spec.remove("finalizers");
        }
        if dry {
            return respond_value(cx, kind, StatusCode::OK, &value);
        }
        let object = if is_released(kind, &value) {
            remove(api, cx, &key, current.revision).await?
        } else {
            store_at(api, cx, kind, &key, &value, current.revision).await?
        };
        if let Some(object) = object {
            return respond(cx, kind, StatusCode::OK, &object);
        }
    }
    Err(ApiError::new(
        Reason::Conflict,
        "too many concurrent updates of the namespace; please try again",
    ))
}

/// Writes a value if the object is still at the given revision. Returns `None` if it has changed.
pub async fn store_at(
    api: &Core,
    cx: &Cx,
    kind: &Kind,
    key: &Key,
    value: &Value,
    revision: u64,
) -> Result<Option<Arc<Object>>, ApiError> {
    let new = encode(kind, value, cx.now, api.config.event_ttl)?;
    let preconditions = vec![Precondition::RevisionIs(key.clone(), revision)];
    let writes = vec![Write::Put(key.clone(), new)];
    match api.storage.propose(cx.origin(), preconditions, writes).await? {
        Proposed::Applied(objects) => Ok(objects.into_iter().next().flatten()),
        Proposed::PreconditionFailed { .. } => Ok(None),
    }
}
