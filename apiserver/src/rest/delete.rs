//! The delete handlers. An object is removed immediately, after a grace period, or once its finalizers are gone.

use super::metadata;
use super::options::{ListOptions, Selection};
use super::respond::{respond, respond_value};
use super::update::{State, is_released, remove, store_at};
use crate::admission::{Attributes, Operation};
use crate::context::{Cx, check_dry_run, invalid_option};
use crate::core::Core;
use crate::crd::{served, versions};
use crate::http::body::Body;
use crate::http::{codec, negotiate, response};
use crate::object::{key_of, packed_of, value_of};
use bytes::Bytes;
use http::{Response, StatusCode, header};
use jiff::{SignedDuration, Timestamp};
use rkube_api::object::{self};
use rkube_api::patch::managed;
use rkube_api::registry::{Kind, crd};
use rkube_api::schema::{FieldValidation, decode::expect_kind};
use rkube_api::{ApiError, FieldError, GroupVersionKind};
use rkube_store::{Key, Object};
use serde_json::{Value, json};
use std::sync::Arc;

const MAX_ATTEMPTS: usize = 10;
/// The default of `terminationGracePeriodSeconds`.
const DEFAULT_GRACE_SECONDS: i64 = 30;
const ORPHAN_FINALIZER: &str = "orphan";
const FOREGROUND_FINALIZER: &str = "foregroundDeletion";

/// The parsed `DeleteOptions`.
#[derive(Clone, Debug, Default)]
pub struct Deletion {
    /// The grace period in seconds; `None` uses the object's own.
    pub grace_seconds: Option<i64>,
    /// The propagation policy; `None` means the default.
    pub propagation: Option<String>,
    /// The UID precondition.
    pub uid: Option<String>,
    /// The resource version precondition.
    pub revision: Option<String>,
    /// Whether this is a dry run.
    pub dry: bool,
}

impl Deletion {
    /// Parses the options from the body, falling back to the query.
    ///
    /// # Errors
    ///
    /// 400 or 422 for invalid options.
    pub fn parse(api: &Core, cx: &Cx, body: &Bytes) -> Result<Self, ApiError> {
        let options = if body.is_empty() { Value::Null } else { options_in(api, cx, body)? };
        let query = &cx.query;
        let text =
            |name: &str| options[name].as_str().or_else(|| query.text(name)).map(str::to_owned);
        let listed = options["dryRun"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let dry = check_dry_run(listed, "DeleteOptions")? || cx.dry_run("DeleteOptions")?;
        let orphan = options["orphanDependents"].as_bool().or(query.flag("orphanDependents"));
        let policy = text("propagationPolicy");
        if let (Some(_), Some(policy)) = (orphan, &policy) {
            return Err(invalid_option(
                "DeleteOptions",
                FieldError::Invalid {
                    path: "propagationPolicy".into(),
                    value: policy.as_str().into(),
                    detail: "orphanDependents and deletionPropagation cannot be both set".into(),
                },
            ));
        }
        let deletion = Deletion {
            // As in upstream, a negative grace period counts as one second.
            grace_seconds: match options["gracePeriodSeconds"].as_i64() {
                Some(seconds) => Some(seconds),
                None => query.number("gracePeriodSeconds")?,
            }
            .map(|seconds| if seconds < 0 { 1 } else { seconds }),
            propagation: policy
                .or_else(|| orphan.map(|o| if o { "Orphan".into() } else { "Background".into() })),
            uid: options["preconditions"]["uid"].as_str().map(str::to_owned),
            revision: options["preconditions"]["resourceVersion"].as_str().map(str::to_owned),
            dry,
        };
        deletion.check()?;
        Ok(deletion)
    }

    /// Converts the deletion to `DeleteOptions`.
    fn as_options(&self) -> Value {
        let mut options = json!({"kind": "DeleteOptions", "apiVersion": "meta.k8s.io/v1"});
        if let Some(seconds) = self.grace_seconds {
            options["gracePeriodSeconds"] = seconds.into();
        }
        if let Some(policy) = &self.propagation {
            options["propagationPolicy"] = policy.as_str().into();
        }
        for (name, value) in [("uid", &self.uid), ("resourceVersion", &self.revision)] {
            if let Some(value) = value {
                options["preconditions"][name] = value.as_str().into();
            }
        }
        if self.dry {
            options["dryRun"] = json!(["All"]);
        }
        options
    }

    fn check(&self) -> Result<(), ApiError> {
        let policy = self.propagation.as_deref().unwrap_or("Background");
        if !matches!(policy, "Background" | "Foreground" | "Orphan") {
            return Err(invalid_option(
                "DeleteOptions",
                FieldError::NotSupported {
                    path: "propagationPolicy".into(),
                    value: policy.into(),
                    supported: ["Foreground", "Background", "Orphan", "nil"]
                        .map(String::from)
                        .into(),
                },
            ));
        }
        Ok(())
    }

    /// Checks an object against the preconditions.
    ///
    /// # Errors
    ///
    /// 409 if one is not met.
    pub fn check_preconditions(&self, kind: &Kind, object: &Object) -> Result<(), ApiError> {
        let conflict =
            |why: String| Err(ApiError::conflict(&kind.group, &kind.kind, &object.key.name, why));
        if let Some(uid) = self.uid.as_deref().filter(|uid| **uid != *object.header.uid) {
            return conflict(format!(
                "the UID in the precondition ({uid}) does not match the UID in record ({}). The object might have been deleted and then recreated",
                object.header.uid
            ));
        }
        let revision = object.revision.to_string();
        if let Some(expected) = self.revision.as_deref().filter(|r| *r != revision) {
            return conflict(format!(
                "the ResourceVersion in the precondition ({expected}) does not match the ResourceVersion in record ({revision}). The object might have been modified"
            ));
        }
        Ok(())
    }
}

fn options_in(api: &Core, cx: &Cx, body: &Bytes) -> Result<Value, ApiError> {
    let encoding = negotiate::content_encoding(Some(cx.header(header::CONTENT_TYPE)))?;
    let id = codec::type_named(api.schema, "meta.v1.DeleteOptions")?;
    let mut options = codec::decode(api.schema, id, encoding, body, FieldValidation::Ignore)?.value;
    // `DeleteOptions` exists in every group version.
    let version = options["apiVersion"].as_str().filter(|v| !v.is_empty()).unwrap_or("v1");
    let gvk = GroupVersionKind::new(version, "DeleteOptions");
    expect_kind(&mut options, &gvk)?;
    Ok(options)
}

/// The result of a delete.
pub enum Deleted {
    /// The object was removed.
    Gone(Arc<Object>),
    /// The object is marked for deletion.
    Terminating(Arc<Object>),
    /// The object as a dry run would have left it.
    Dry(Value),
}

/// Handles a DELETE of one object.
pub async fn delete(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Arc<Kind>,
    body: &Bytes,
) -> Result<Response<Body>, ApiError> {
    let deletion = Deletion::parse(api, cx, body)?;
    let key = key_of(kind, &cx.info.namespace, &cx.info.name);
    let deleted = delete_key(api, cx, kind, &key, &deletion)
        .await?
        .ok_or_else(|| ApiError::not_found(&kind.group, &kind.plural, &cx.info.name))?;
    let deleted = match deleted {
        Deleted::Terminating(object) => {
            Deleted::Terminating(versions::to_served_one(&api.webhooks, kind, object).await?)
        }
        other => other,
    };
    match deleted {
        Deleted::Gone(object) if kind.returns_deleted_object => {
            respond(cx, kind, StatusCode::OK, &object)
        }
        Deleted::Gone(object) => {
            let status =
                response::deleted(&kind.group, &kind.plural, &object.key.name, &object.header.uid);
            Ok(response::encoded(StatusCode::OK, &status, cx.accepted.encoding))
        }
        Deleted::Terminating(object) => respond(cx, kind, StatusCode::OK, &object),
        Deleted::Dry(value) => respond_value(cx, kind, StatusCode::OK, &value),
    }
}

/// Deletes an object or marks it for deletion. Returns `None` if it does not exist.
pub async fn delete_key(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Kind,
    key: &Key,
    deletion: &Deletion,
) -> Result<Option<Deleted>, ApiError> {
    let mut state = State::local(api);
    for _ in 0..MAX_ATTEMPTS {
        let current = state.view().get(key);
        let fits = current.as_ref().map_or(Ok(()), |o| deletion.check_preconditions(kind, o));
        // The local view can lag, so only a fresh one proves that the object is absent or fails a precondition.
        let would_fail = current.is_none() || fits.is_err();
        if would_fail && !state.is_fresh() {
            state.freshen(api).await?;
            continue;
        }
        let Some(current) = current else { return Ok(None) };
        fits?;
        let mut value = packed_of(kind, &current)?;
        admit(api, cx, kind, deletion, &value).await?;
        let changed = mark(kind, &mut value, deletion, cx.now);
        if deletion.dry {
            managed::unpack(&mut value);
            return Ok(Some(Deleted::Dry(value)));
        }
        if is_released(kind, &value) {
            drop(value);
            if let Some(object) = remove(api, cx, key, current.revision).await? {
                return Ok(Some(Deleted::Gone(object)));
            }
        } else if !changed && state.is_fresh() {
            return Ok(Some(Deleted::Terminating(current)));
        } else if changed
            && let Some(object) = store_at(api, cx, kind, key, &value, current.revision).await?
        {
            return Ok(Some(Deleted::Terminating(object)));
        }
        state.freshen(api).await?;
    }
    Err(ApiError::modified(&kind.group, &kind.plural, &key.name))
}

/// Runs admission for a delete.
async fn admit(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Kind,
    deletion: &Deletion,
    old: &Value,
) -> Result<(), ApiError> {
    let operation = (Operation::Delete, "");
    let mut admitted = Attributes::of(cx, kind, None, operation, Value::Null, deletion.dry);
    admitted.object_type = Some(codec::type_of(kind.schema(), kind)?);
    admitted.name = object::name(old).to_owned();
    admitted.options = deletion.as_options();
    if kind.group.is_empty() && kind.plural == "namespaces" {
        admitted.namespace.clone_from(&admitted.name);
    }
    let mut admitted = admitted.with_old(old);
    api.admission.mutate(&mut admitted).await?;
    api.admission.validate(&admitted).await
}

/// Marks an object for deletion and returns whether its metadata changed.
fn mark(kind: &Kind, value: &mut Value, deletion: &Deletion, now: Timestamp) -> bool {
    let grace = grace_seconds(kind, value, deletion);
    let before = value["metadata"].clone();
    let decided = metadata::finalizers(value)
        .iter()
        .any(|f| matches!(*f, ORPHAN_FINALIZER | FOREGROUND_FINALIZER));
    let default = (kind.orphans && !decided).then_some("Orphan");
    propagate(value, deletion.propagation.as_deref().or(default));
    let metadata = &value["metadata"];
    let terminating = metadata["deletionTimestamp"].is_string();
    let had = metadata["deletionGracePeriodSeconds"].as_i64().unwrap_or(0);
    if !terminating || grace < had {
        let at = now + SignedDuration::from_secs(grace);
        if kind.has_generation && !terminating {
            let generation = metadata["generation"].as_i64().unwrap_or(0) + 1;
            metadata::of(value).insert("generation".into(), generation.into());
        }
        let metadata = metadata::of(value);
        metadata.insert("deletionTimestamp".into(), metadata::time(at).into());
        metadata.insert("deletionGracePeriodSeconds".into(), grace.into());
        match kind.store_resource().as_str() {
            "namespaces" => value["status"]["phase"] = "Terminating".into(),
            served::DEFINITIONS => crd::mark_deleted(value, &metadata::time(now)),
            _ => {}
        }
    }
    value["metadata"] != before
}

/// The grace period. Only a pod that is bound to a node and has not finished gets one.
fn grace_seconds(kind: &Kind, value: &Value, deletion: &Deletion) -> i64 {
    if kind.plural != "pods" || !kind.group.is_empty() {
        return 0;
    }
    let spec = &value["spec"];
    let bound = spec["nodeName"].as_str().is_some_and(|n| !n.is_empty());
    let finished = rkube_api::object::is_finished(value);
    if !bound || finished {
        return 0;
    }
    let pod_grace_seconds =
        spec["terminationGracePeriodSeconds"].as_i64().unwrap_or(DEFAULT_GRACE_SECONDS);
    // As in upstream, a negative `terminationGracePeriodSeconds` means one second.
    let pod_grace_seconds = if pod_grace_seconds < 0 { 1 } else { pod_grace_seconds };
    deletion.grace_seconds.unwrap_or(pod_grace_seconds)
}

/// Adds or removes the finalizers that implement a propagation policy.
fn propagate(value: &mut Value, policy: Option<&str>) {
    let policy_finalizer = match policy {
        Some("Orphan") => Some(ORPHAN_FINALIZER),
        Some("Foreground") => Some(FOREGROUND_FINALIZER),
        Some(_) => None,
        // Without a policy, keep the finalizers of an earlier delete.
        None => return,
    };
    let had = metadata::finalizers(value);
    let mut list: Vec<String> = had
        .iter()
        .filter(|f| !matches!(**f, ORPHAN_FINALIZER | FOREGROUND_FINALIZER))
        .map(|f| (*f).to_owned())
        .collect();
    list.extend(policy_finalizer.map(str::to_owned));
    if list.len() == had.len() && list.iter().all(|f| had.contains(&f.as_str())) {
        return;
    }
    let metadata = metadata::of(value);
    if list.is_empty() {
        metadata.remove("finalizers");
    } else {
        metadata.insert("finalizers".into(), json!(list));
    }
}

/// Handles a DELETE of a collection. On an error, the objects before the failing one are already deleted.
pub async fn delete_collection(
    api: &Arc<Core>,
    cx: &Cx,
    kind: &Arc<Kind>,
    body: &Bytes,
) -> Result<Response<Body>, ApiError> {
    let deletion = Deletion::parse(api, cx, body)?;
    let options = ListOptions::parse(kind, cx, false)?;
    let selection: &Selection = &options.selection;
    let scope = selection.scope(kind, &cx.info.namespace, None);
    let view = api.storage.fresh_view().await?;
    let limit = if options.limit == 0 { usize::MAX } else { options.limit };
    let in_scope: Vec<Arc<Object>> = view.range(&scope, None).collect();
    let in_scope = versions::to_served(&api.webhooks, kind, in_scope).await?.into_iter();
    let objects: Vec<Arc<Object>> =
        in_scope.filter(|o| selection.matches(kind, o)).take(limit).collect();
    for object in &objects {
        delete_key(api, cx, kind, &object.key, &deletion).await?;
    }
    let mut items = Vec::with_capacity(objects.len());
    for object in &objects {
        items.push(value_of(kind, object)?);
    }
    let list = json!({
        "kind": kind.list_kind(), "apiVersion": kind.api_version(),
        "metadata": {"resourceVersion": api.storage.view().revision().to_string()}, "items": items,
    });
    Ok(response::encoded(StatusCode::OK, &list, cx.accepted.encoding))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(spec: Value, status: Value) -> Value {
        json!({"metadata": {"name": "p"}, "spec": spec, "status": status})
    }

    #[test]
    fn only_a_bound_running_pod_gets_a_grace_period() {
        let registry = rkube_api::registry::builtin();
        let pods = registry.resource("", "v1", "pods").unwrap();
        let maps = registry.resource("", "v1", "configmaps").unwrap();
        let plain = Deletion::default();
        let now = Deletion { grace_seconds: Some(0), ..Deletion::default() };
        let bound = pod(json!({"nodeName": "n", "terminationGracePeriodSeconds": 7}), json!({}));
        assert_eq!(grace_seconds(pods, &bound, &plain), 7);
        assert_eq!(grace_seconds(pods, &bound, &now), 0);
        assert_eq!(grace_seconds(pods, &pod(json!({}), json!({})), &plain), 0);
        let done = pod(json!({"nodeName": "n"}), json!({"phase": "Succeeded"}));
        assert_eq!(grace_seconds(pods, &done, &plain), 0);
        assert_eq!(grace_seconds(maps, &bound, &plain), 0);
    }

    #[test]
    fn second_delete_can_only_shorten_the_grace_period() {
        let registry = rkube_api::registry::builtin();
        let pods = registry.resource("", "v1", "pods").unwrap();
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let mut value = pod(json!({"nodeName": "n"}), json!({}));
        assert!(mark(pods, &mut value, &Deletion::default(), now));
        assert_eq!(value["metadata"]["deletionTimestamp"], "2026-01-01T00:00:30Z");
        let longer = Deletion { grace_seconds: Some(60), ..Deletion::default() };
        assert!(!mark(pods, &mut value, &longer, now));
        let shorter = Deletion { grace_seconds: Some(5), ..Deletion::default() };
        assert!(mark(pods, &mut value, &shorter, now));
        assert_eq!(value["metadata"]["deletionGracePeriodSeconds"], 5);
    }

    #[test]
    fn propagation_policies_map_to_finalizers() {
        let mut value = json!({"metadata": {"finalizers": ["a.b/c"]}});
        propagate(&mut value, Some("Foreground"));
        assert_eq!(metadata::finalizers(&value), ["a.b/c", FOREGROUND_FINALIZER]);
        propagate(&mut value, Some("Orphan"));
        assert_eq!(metadata::finalizers(&value), ["a.b/c", ORPHAN_FINALIZER]);
        propagate(&mut value, None);
        assert_eq!(metadata::finalizers(&value), ["a.b/c", ORPHAN_FINALIZER]);
        propagate(&mut value, Some("Background"));
        assert_eq!(metadata::finalizers(&value), ["a.b/c"]);
    }
}
