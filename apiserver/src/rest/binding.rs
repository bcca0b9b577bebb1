//! The `binding` subresource, which assigns a pod to a node once.

use super::metadata;
use super::update::{Change, modify_value, precondition_failed};
use crate::admission::{Attributes, Operation};
use crate::context::Cx;
use crate::core::Core;
use crate::http::body::Body;
use crate::http::{codec, response};
use crate::object::key_of;
use crate::rest::patch::body_encoding;
use bytes::Bytes;
use http::{Response, StatusCode};
use rkube_api::object::{self, text};
use rkube_api::registry::Target;
use rkube_api::schema::{FieldValidation, decode::expect_kind};
use rkube_api::{ApiError, FieldError, GroupVersionKind};
use rkube_wire::diagnostics::Verdict;
use serde_json::{Value, json};
use std::sync::Arc;

/// Handles a POST to `bindings` (`pod` is `None`) or to a pod's `binding`.
///
/// # Errors
///
/// 404 without the pod, 409 if it is bound or terminating, 422 if the target is not a node.
pub async fn create(
    api: &Arc<Core>,
    cx: &Cx,
    pod: Option<&str>,
    body: &Bytes,
) -> Result<Response<Body>, ApiError> {
    let id = codec::type_named(api.schema, "core.v1.Binding")?;
    let mut binding =
        codec::decode(api.schema, id, body_encoding(cx)?, body, FieldValidation::Ignore)?.value;
    expect_kind(&mut binding, &GroupVersionKind::new("v1", "Binding"))?;
    let named = object::name(&binding);
    let name = pod.unwrap_or(named).to_owned();
    if !named.is_empty() && named != name {
        return Err(ApiError::bad_request("name in URL does not match name in Binding object"));
    }
    let binding = admit(api, cx, (&name, "binding"), "Binding", binding).await?;
    let node = target(&binding, &name)?;
    bind(api, cx, &name, &node, &binding).await?;
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201,
    });
    Ok(response::encoded(StatusCode::CREATED, &status, cx.accepted.encoding))
}

/// Runs admission on an object posted to a pod's subresource, and returns the mutated object.
pub async fn admit(
    api: &Arc<Core>,
    cx: &Cx,
    (pod, subresource): (&str, &str),
    kind: &str,
    object: Value,
) -> Result<Value, ApiError> {
    let pods = api.kind(("", "v1", "pods"))?;
    let api_version = object["apiVersion"].as_str().unwrap_or("v1");
    let object_kind = GroupVersionKind::new(api_version, kind);
    let group = if object_kind.group.is_empty() { "core" } else { &object_kind.group };
    let id = api.schema.id_of_kind(group, &object_kind.version, kind);
    let dry = cx.dry_run("CreateOptions")?;
    let operation = (Operation::Create, subresource);
    let mut admitted =
        Attributes::of(cx, pods, None, operation, object, dry).with_object_kind(object_kind, id);
    pod.clone_into(&mut admitted.name);
    api.admission.mutate(&mut admitted).await?;
    api.admission.validate(&admitted).await?;
    Ok(admitted.object)
}

fn target(binding: &Value, name: &str) -> Result<String, ApiError> {
    let target = &binding["target"];
    let kind = text(&target["kind"]);
    let node = text(&target["name"]);
    let mut errors = Vec::new();
    if !matches!(kind, "" | "Node") {
        errors.push(FieldError::NotSupported {
            path: "target.kind".into(),
            value: kind.into(),
            supported: vec!["Node".into(), "<empty>".into()],
        });
    }
    if node.is_empty() {
        errors.push(FieldError::Required { path: "target.name".into(), detail: String::new() });
    }
    if errors.is_empty() {
        Ok(node.into())
    } else {
        Err(ApiError::invalid("", "Binding", name, &errors))
    }
}

async fn bind(
    api: &Arc<Core>,
    cx: &Cx,
    name: &str,
    node: &str,
    binding: &Value,
) -> Result<(), ApiError> {
    let kind = api.kind(("", "v1", "pods"))?;
    let mut info = cx.info.clone();
    info.name = name.into();
    let cx = Cx::new(info, cx.identity.clone(), cx.query.clone(), cx.headers.clone(), cx.now)?
        .in_term(cx.term);
    let dry = cx.dry_run("CreateOptions")?;
    // As in upstream, no field manager owns the fields that a binding sets.
    let change =
        Change { trusted: true, managed: true, ..Change::plain(Target::Main, "binding", dry) };
    let conflict = |why: String| ApiError::conflict("", "pods/binding", name, why);
    modify_value(api, &cx, kind, &change, |old| {
        if old["metadata"]["deletionTimestamp"].is_string() {
            return Err(conflict(format!(
                "pod {name} is being deleted, cannot be assigned to a host"
            )));
        }
        let bound = text(&old["spec"]["nodeName"]);
        if !bound.is_empty() {
            return Err(conflict(format!("pod {name} is already assigned to node {bound:?}")));
        }
        let gates = old["spec"]["schedulingGates"].as_array().is_some_and(|g| !g.is_empty());
        if gates {
            return Err(conflict(format!("pod {name} has non-empty .spec.schedulingGates")));
        }
        let expected = rkube_api::meta::metadata_str(binding, "resourceVersion");
        let found = rkube_api::meta::metadata_str(old, "resourceVersion");
        if !expected.is_empty() && expected != found {
            let key = key_of(kind, &cx.info.namespace, name);
            return Err(precondition_failed(kind, &key, "ResourceVersion", expected, found));
        }
        let uid = text(&binding["metadata"]["uid"]);
        let mut new = old.clone();
        if !uid.is_empty() {
            metadata::of(&mut new).insert("uid".into(), uid.into());
        }
        new["spec"]["nodeName"] = node.into();
        if let Some(status) = new["status"].as_object_mut() {
            status.remove("nominatedNodeName");
        }
        remove_verdict(&mut new);
        set_scheduled(&mut new, &metadata::time(cx.now));
        if carry_metadata(binding, &mut new) {
            let mut errors = kind.strategy.validate(&new);
            errors.extend(rkube_api::extensions::docker::validate_pod_update(&new, old));
            if !errors.is_empty() {
                return Err(ApiError::invalid("", "Pod", name, &errors));
            }
        }
        Ok(new)
    })
    .await?;
    Ok(())
}

/// Copies a binding's annotations and labels to the pod, and returns whether there were any.
fn carry_metadata(binding: &Value, pod: &mut Value) -> bool {
    let mut any = false;
    for map in ["annotations", "labels"] {
        for (key, value) in binding["metadata"][map].as_object().into_iter().flatten() {
            pod["metadata"][map][key] = value.clone();
            any = true;
        }
    }
    any
}

/// Removes the annotation that explained why the pod was unschedulable.
fn remove_verdict(pod: &mut Value) {
    let metadata = metadata::of(pod);
    if let Some(Value::Object(annotations)) = metadata.get_mut("annotations")
        && annotations.remove(Verdict::ANNOTATION).is_some()
        && annotations.is_empty()
    {
        metadata.remove("annotations");
    }
}

/// Sets the condition `PodScheduled`.
fn set_scheduled(pod: &mut Value, time: &str) {
    let mut condition = json!({"type": "PodScheduled", "status": "True", "lastProbeTime": null, "lastTransitionTime": time});
    if let Some(generation) = pod["metadata"].get("generation") {
        condition["observedGeneration"] = generation.clone();
    }
    if !pod["status"].is_object() {
        pod["status"] = json!({"phase": "Pending"});
    }
    let list = &mut pod["status"]["conditions"];
    if !list.is_array() {
        *list = json!([]);
    }
    let Some(list) = list.as_array_mut() else { return };
    match list.iter_mut().find(|c| c["type"] == "PodScheduled") {
        Some(had) => *had = condition,
        None => list.push(condition),
    }
}
