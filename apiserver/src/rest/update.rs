//! Changes of one object: read, change, check, and write if nobody was in between.

use super::create::{Created, create_value, decode_object};
use super::metadata;
use super::respond::{respond, respond_value};
use crate::admission::{self, Attributes, Operation, quota};
use crate::authz;
use crate::context::Cx;
use crate::core::Core;
use crate::crd::versions;
use crate::http::body::Body;
use crate::http::codec;
use crate::http::request_info::RequestInfo;
use crate::object::{encode, key_of, packed_of, value_of};
use crate::rest::scale_object;
use crate::storage::Settled;
use bytes::Bytes;
use http::{Response, StatusCode};
use rkube_api::patch::{Writer, ignore_new_times, managed, track_update};
use rkube_api::registry::{Kind, Target, bump_generation};
use rkube_api::{ApiError, FieldError, GroupVersionKind, Reason, schema};
use rkube_store::{Key, Object, Precondition, View, Write};
use serde_json::Value;
use std::sync::Arc;

/// How often a change that names no revision is tried again.
const ATTEMPTS: usize = 10;

/// What came of a change.
pub enum Changed {
    /// It is in the store (or was there already).
    Kept(Arc<Object>),
    /// It would be.
    Dry(Value),
    /// The change let go of the last finalizer of an object that was going away.
    Removed(Arc<Object>),
}

/// How a change is meant.
pub struct Change<'a> {
    /// Spec or status.
    pub target: Target,
    /// The name in `managedFields`: `status`, `scale` or empty.
    pub subresource: &'a str,
    /// Nothing is kept.
    pub dry: bool,
    /// The managers of fields stand in the new value already (an apply).
    pub managed: bool,
    /// The server itself has made the change to what it had found valid: nothing is defaulted,
    /// carried over or checked, and the generation stays (a binding sets a node and a condition).
    pub trusted: bool,
}

impl<'a> Change<'a> {
    /// A client's change that is no apply.
    pub fn plain(target: Target, subresource: &'a str, dry: bool) -> Self {
        Change { target, subresource, dry, managed: false, trusted: false }
    }
}

/// Answers a PUT.
///
/// # Errors
/// What the client gets to see.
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
    let changed = modify_value(api, cx, kind, &change, |_| match conditional {
        true => Err(no_revision(kind, &cx.info.name)),
        false => Ok(value.clone()),
    });
    match changed.await {
        Err(error) if error.reason == Reason::NotFound && kind.created_by_update => {
            create_absent(api, cx, kind, value, &change).await
        }
        changed => respond_changed(cx, kind, changed?),
    }
}

/// Creates what a PUT did not find.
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
        Created::Kept(object) => respond(cx, kind, StatusCode::CREATED, &object),
        Created::Dry(value) => respond_value(cx, kind, StatusCode::CREATED, &value),
    }
}

/// Whether who may change an object may make it too.
///
/// # Errors
/// 403 if not.
pub async fn authorize_create(api: &Core, cx: &Cx) -> Result<(), ApiError> {
    let info = RequestInfo { verb: "create", ..cx.info.clone() };
    api.authorizer.authorize(&cx.identity, &authz::Attributes::of(&info, "")).await
}

fn no_revision(kind: &Kind, name: &str) -> ApiError {
    let fault = FieldError::Invalid {
        path: "metadata.resourceVersion".into(),
        value: 0.into(),
        detail: "must be specified for an update".into(),
    };
    ApiError::invalid(&kind.group, &kind.plural, name, &[fault])
}

/// The response to a change.
///
/// # Errors
/// 406 if there is no acceptable form.
pub fn respond_changed(cx: &Cx, kind: &Kind, changed: Changed) -> Result<Response<Body>, ApiError> {
    match changed {
        Changed::Kept(object) | Changed::Removed(object) => {
            respond(cx, kind, StatusCode::OK, &object)
        }
        Changed::Dry(value) => respond_value(cx, kind, StatusCode::OK, &value),
    }
}

/// An object must have the name that the request has.
///
/// # Errors
/// 400 if it has another one or none.
pub fn check_names(cx: &Cx, value: &Value) -> Result<(), ApiError> {
    match metadata::name(value) {
        "" => Err(ApiError::bad_request(format!(
            "the name of the object ({} based on URL) was undeterminable: name must be provided",
            cx.info.name
        ))),
        name if name == cx.info.name => Ok(()),
        name => Err(other_name(cx, name)),
    }
}

/// 400 for an object with another name than the request's.
pub fn other_name(cx: &Cx, name: &str) -> ApiError {
    ApiError::bad_request(format!(
        "the name of the object ({name}) does not match the name on the URL ({})",
        cx.info.name
    ))
}

/// What upstream's storage says of an object that is not the one that was meant.
pub fn unmet(kind: &Kind, key: &Key, what: &str, asked: &str, found: &str) -> ApiError {
    let place = match key.namespace.is_empty() {
        true => format!("/registry/{}/{}", kind.plural, key.name),
        false => format!("/registry/{}/{}/{}", kind.plural, key.namespace, key.name),
    };
    let why = format!(
        "StorageError: invalid object, Code: 4, Key: {place}, ResourceVersion: 0, AdditionalErrorMsg: Precondition failed: {what} in precondition: {asked}, {what} in object meta: {found}"
    );
    ApiError::conflict(&kind.group, &kind.plural, &key.name, why)
}

/// Changes the object that the request names: `make` gives the new value for the current one, both
/// with packed managed fields.
///
/// # Errors
/// What the client gets to see.
pub async fn modify_value(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Kind,
    change: &Change<'_>,
    make: impl Fn(&Value) -> Result<Value, ApiError>,
) -> Result<Changed, ApiError> {
    let key = key_of(kind, &cx.info.namespace, &cx.info.name);
    let mut state = State::known(api);
    for attempt in 1..=ATTEMPTS {
        let seen = (&key, state.view(), attempt);
        match try_modify(api, cx, kind, change, seen, &make).await? {
            Tried::Done(changed) => return shown(api, kind, changed).await,
            Tried::Seen(answer) => {
                let seen = state.revision_of(&key);
                state.freshen(api).await?;
                if state.revision_of(&key) == seen {
                    return shown(api, kind, answer?).await;
                }
            }
            Tried::Changed => state.freshen(api).await?,
        }
    }
    Err(ApiError::modified(&kind.group, &kind.plural, &key.name))
}

/// What came of a change as a client of the kind gets to see it.
async fn shown(api: &Core, kind: &Kind, changed: Changed) -> Result<Changed, ApiError> {
    Ok(match changed {
        Changed::Kept(object) => {
            Changed::Kept(versions::shown_one(&api.webhooks, kind, object).await?)
        }
        Changed::Removed(object) => {
            Changed::Removed(versions::shown_one(&api.webhooks, kind, object).await?)
        }
        dry => dry,
    })
}

/// The state that a write begins with: what this member has applied, which is good enough if the
/// write then finds it unchanged. An answer that writes nothing needs one that is as new as any
/// that was ever answered.
pub struct State {
    view: View,
    fresh: bool,
}

impl State {
    /// What is known here.
    pub fn known(api: &Core) -> Self {
        State { view: api.storage.view(), fresh: false }
    }

    /// The state.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// When an object in it was last changed; None if there is none.
    fn revision_of(&self, key: &Key) -> Option<u64> {
        self.view.get(key).map(|object| object.revision)
    }

    /// Whether an answer may rest on it alone.
    pub fn is_fresh(&self) -> bool {
        self.fresh
    }

    /// Brings it up to date.
    ///
    /// # Errors
    /// 503 without a leader.
    pub async fn freshen(&mut self, api: &Core) -> Result<(), ApiError> {
        self.view = api.storage.fresh_view().await?;
        self.fresh = true;
        Ok(())
    }
}

/// What came of one attempt at a change.
enum Tried {
    /// It is written.
    Done(Changed),
    /// Nothing needs to be or can be written, judging by the state that was given.
    Seen(Result<Changed, ApiError>),
    /// The state was not the last one.
    Changed,
}

async fn try_modify(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Kind,
    change: &Change<'_>,
    (key, view, attempt): (&Key, &View, usize),
    make: impl Fn(&Value) -> Result<Value, ApiError>,
) -> Result<Tried, ApiError> {
    let Some(current) = view.get(key) else {
        let error = ApiError::not_found(&kind.group, &kind.plural, &cx.info.name);
        return Ok(Tried::Seen(Err(error)));
    };
    let seen = versions::shown_one(&api.webhooks, kind, Arc::clone(&current)).await?;
    let decide = || {
        let old = packed_of(kind, &seen)?;
        let new = make(&old)?;
        check_lock(kind, key, &current, &new)?;
        Ok((old, new))
    };
    let (old, new) = match decide() {
        Ok(decided) => decided,
        Err(error) => return Ok(Tried::Seen(Err(error))),
    };
    let prepared = match prepare(api, cx, kind, change, new, &old, attempt).await {
        Ok(prepared) => prepared,
        Err(error) => return Ok(Tried::Seen(Err(error))),
    };
    if change.dry {
        let mut value = with_revision(prepared.value, current.revision);
        managed::unpack(&mut value);
        return Ok(Tried::Seen(Ok(Changed::Dry(value))));
    }
    if is_released(kind, &prepared.value) {
        let removed = remove(api, cx, key, current.revision).await?;
        return Ok(removed.map_or(Tried::Changed, |o| Tried::Done(Changed::Removed(o))));
    }
    let new =
        versions::for_store(&api.webhooks, kind, &prepared.value, cx.now, api.config.event_ttl)
            .await?;
    // The expiry of an event alone is no change.
    if current.has_json_of(&new) {
        return Ok(Tried::Seen(Ok(Changed::Kept(current))));
    }
    let mut preconditions = vec![Precondition::RevisionIs(key.clone(), current.revision)];
    preconditions.extend(prepared.wanted);
    let write = Write::Put(key.clone(), new);
    let settled =
        match quota::measures(&api.admission.context, kind, change.subresource, &key.namespace) {
            false => {
                drop((old, prepared.value));
                api.storage.propose(cx.term, preconditions, vec![write]).await?
            }
            true => {
                let operation = (Operation::Update, change.subresource);
                let charged = Attributes::of(cx, kind, None, operation, prepared.value, false);
                quota::propose(&api.admission, &charged.with_old(&old), preconditions, write)
                    .await?
            }
        };
    match settled {
        Settled::Applied(objects) => {
            let object = objects.into_iter().next().flatten();
            let object = object
                .ok_or_else(|| ApiError::internal("the store returned no object for the write"))?;
            Ok(Tried::Done(Changed::Kept(object)))
        }
        // A client that insists on its revision is refused by the look at it in the next round.
        Settled::Refused { .. } => Ok(Tried::Changed),
    }
}

/// Holds uid and revision of the new value against the current object. A patch that names no
/// revision carries the current one along.
fn check_lock(kind: &Kind, key: &Key, current: &Object, new: &Value) -> Result<(), ApiError> {
    let uid = new["metadata"]["uid"].as_str().unwrap_or("");
    if !uid.is_empty() && uid != &*current.header.uid {
        return Err(unmet(kind, key, "UID", uid, &current.header.uid));
    }
    let asked = new["metadata"]["resourceVersion"].as_str().unwrap_or("");
    match asked.parse::<u64>() {
        _ if asked.is_empty() => Ok(()),
        Ok(0) => Ok(()),
        Ok(revision) if revision == current.revision => Ok(()),
        Ok(_) => Err(ApiError::modified(&kind.group, &kind.plural, &key.name)),
        Err(_) => Err(ApiError::bad_request(format!(
            "metadata.resourceVersion: Invalid value: {asked:?}: must be an unsigned integer"
        ))),
    }
}

struct Prepared {
    value: Value,
    wanted: Vec<Precondition>,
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
        return Ok(Prepared { value: new, wanted: Vec::new() });
    }
    schema::apply_defaults(kind.schema(), id, &mut new);
    kind.strategy.default(&mut new);
    cx.warn(metadata::drop_twin_owners(&mut new));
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
    let shown = Shown::of(change, kind, old);
    let object = shown.take(kind, &mut new);
    let operation = (Operation::Update, change.subresource);
    let mut admitted = Attributes::of(cx, kind, Some(id), operation, object, change.dry);
    if let Some(kind) = shown.kind() {
        let id = codec::type_named(api.schema, scale_object::TYPE)?;
        admitted = admitted.with_object_kind(kind, Some(id));
    }
    let mut admitted = admitted.with_old(shown.old());
    api.admission.mutate(&mut admitted).await?;
    shown.put(kind, &mut new, &mut admitted.object);
    own(&mut new);
    admission::guard_update(&api.authorizer, cx, kind, change.target, (&new, old))?;
    let view = api.storage.view();
    let wanted = admission::allocate(&api.config, &view, kind, &mut new, Some(old), attempt)?;
    let faults = kind.validate_update(change.target, &new, old);
    if !faults.is_empty() {
        let name = metadata::name(&new);
        return Err(ApiError::invalid(&kind.group, &kind.kind, name, &faults));
    }
    cx.warn(kind.strategy.warnings(&new));
    admitted.object = shown.take(kind, &mut new);
    api.admission.validate(&admitted).await?;
    shown.put(kind, &mut new, &mut admitted.object);
    ignore_new_times(&mut new, old);
    Ok(Prepared { value: new, wanted })
}

/// What admission sees of a change: the object itself, or of a change of its scale the Scale.
enum Shown<'a> {
    Object(&'a Value),
    Scale(Value),
}

impl<'a> Shown<'a> {
    fn of(change: &Change<'_>, kind: &Kind, old: &'a Value) -> Self {
        let of_other_kind = kind.subresource(change.subresource).is_some_and(|s| s.kind.is_some());
        match change.subresource {
            "scale" if of_other_kind => Shown::Scale(scale_object::scale_of(kind, old)),
            _ => Shown::Object(old),
        }
    }

    fn kind(&self) -> Option<GroupVersionKind> {
        matches!(self, Shown::Scale(_))
            .then(|| GroupVersionKind::new(scale_object::API_VERSION, "Scale"))
    }

    fn old(&self) -> &Value {
        match self {
            Shown::Object(old) => old,
            Shown::Scale(old) => old,
        }
    }

    /// What is shown of the new object.
    fn take(&self, kind: &Kind, new: &mut Value) -> Value {
        match self {
            Shown::Object(_) => std::mem::take(new),
            Shown::Scale(_) => scale_object::scale_of(kind, new),
        }
    }

    /// What has become of it.
    fn put(&self, kind: &Kind, new: &mut Value, shown: &mut Value) {
        match self {
            Shown::Object(_) => *new = std::mem::take(shown),
            Shown::Scale(_) => {
                let replicas = shown["spec"]["replicas"].as_i64().unwrap_or(0);
                scale_object::set_replicas(kind, new, replicas);
            }
        }
    }
}

/// Writes down who the fields belong to.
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
    let (manager, api_version) = (cx.field_manager(), kind.api_version());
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

/// Whether nothing holds a terminating object any more.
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

/// Removes an object at a revision; None if it has changed.
pub async fn remove(
    api: &Core,
    cx: &Cx,
    key: &Key,
    revision: u64,
) -> Result<Option<Arc<Object>>, ApiError> {
    let preconditions = vec![Precondition::RevisionIs(key.clone(), revision)];
    match api.storage.propose(cx.term, preconditions, vec![Write::Delete(key.clone())]).await? {
        Settled::Applied(objects) => Ok(objects.into_iter().next().flatten()),
        Settled::Refused { .. } => Ok(None),
    }
}

fn with_revision(mut value: Value, revision: u64) -> Value {
    metadata::of(&mut value).insert("resourceVersion".into(), revision.to_string().into());
    value
}

/// Answers a PUT of a namespace's `/finalize`: only `spec.finalizers` is taken.
///
/// # Errors
/// What the client gets to see.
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
    for _ in 0..ATTEMPTS {
        let view = api.storage.fresh_view().await?;
        let current =
            view.get(&key).ok_or_else(|| ApiError::not_found("", "namespaces", &cx.info.name))?;
        let asked = revision.as_str().unwrap_or("");
        if !asked.is_empty() && asked != current.revision.to_string() {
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

/// Writes a value at a revision; None if the object has changed.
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
    match api.storage.propose(cx.term, preconditions, writes).await? {
        Settled::Applied(objects) => Ok(objects.into_iter().next().flatten()),
        Settled::Refused { .. } => Ok(None),
    }
}
