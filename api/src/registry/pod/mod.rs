//! The registry entry of Pod.

mod container;
mod default;
mod print;
mod resize;
mod resource_claims;
mod resources;
mod restart;
mod schedule;
mod security;
mod status;
mod update;
mod validate;
mod volume;

pub(in crate::registry) use container::port;
pub(in crate::registry) use default::template as default_template;
pub(in crate::registry) use resources::quantity;
pub(in crate::registry) use schedule::{node_selector, taints, tolerations};
pub(in crate::registry) use volume::one_source as validate_volume_source;

use super::access::{carry_over, child, default_to, existing, flag, len, text};
use super::builder::define;
use super::field::{ErrorList, Path};
use super::{Kind, Strategy, Target, docker, metadata, names};
use crate::error::FieldError;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

pub(super) fn entries() -> Vec<Kind> {
    let stream = &["create", "get"];
    let pod = define::<Pod>()
        .returns_deleted_object()
        .short_names(&["po"])
        .categories(&["all"])
        .columns(&[
            ("Name", "string", 0),
            ("Ready", "string", 0),
            ("Status", "string", 0),
            ("Restarts", "string", 0),
            ("Age", "string", 0),
            ("IP", "string", 1),
            ("Node", "string", 1),
            ("Nominated Node", "string", 1),
            ("Readiness Gates", "string", 1),
        ])
        .selectable(&[
            "spec.nodeName",
            "spec.restartPolicy",
            "spec.schedulerName",
            "spec.serviceAccountName",
            "spec.hostNetwork",
            "status.phase",
            "status.podIP",
            "status.podIPs",
            "status.nominatedNodeName",
            "spec.host",
        ])
        .generation()
        .subresource_of("attach", stream, ("", "v1", "PodAttachOptions"))
        .subresource_of("binding", &["create"], ("", "v1", "Binding"))
        .subresource("ephemeralcontainers", &["get", "patch", "update"])
        .subresource_of("eviction", &["create"], ("policy", "v1", "Eviction"))
        .subresource_of("exec", stream, ("", "v1", "PodExecOptions"))
        .subresource("log", &["get"])
        .subresource_of("portforward", stream, ("", "v1", "PodPortForwardOptions"))
        .subresource_of(
            "proxy",
            &["create", "delete", "get", "patch", "update"],
            ("", "v1", "PodProxyOptions"),
        )
        .subresource("resize", &["get", "patch", "update"])
        .status_ignoring(&["metadata.ownerReferences", "spec"])
        .build(PodRules);
    vec![pod]
}

struct PodRules;

impl Strategy for PodRules {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = child(object, "spec") {
            default::pod(spec);
        }
        if let Some(status) = existing(object, "status") {
            status::sync_pod_ips(status);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        let class = default::qos_class(object.get("spec").unwrap_or(&Value::Null));
        object["status"] = json!({"phase": "Pending", "qosClass": class});
        if len(&object["spec"], "schedulingGates") > 0 {
            object["status"]["conditions"] = json!([{
                "type": "PodScheduled",
                "status": "False",
                "reason": "SchedulingGated",
                "message": "Scheduling is blocked due to non-empty scheduling gates",
                "lastTransitionTime": object["metadata"]["creationTimestamp"],
            }]);
        }
        if let Some(spec) = existing(object, "spec") {
            // Defaults for what admission left unset: no priority class, and the namespace's default service account.
            default_to(spec, "preemptionPolicy", "PreemptLowerPriority");
            default_to(spec, "priority", 0);
            default_to(spec, "serviceAccountName", "default");
            let account = text(spec, "serviceAccountName").to_owned();
            spec["serviceAccount"] = account.into();
        }
    }

    fn prepare_update(&self, target: Target, new: &mut Value, old: &Value) {
        match target {
            Target::EphemeralContainers => {
                let added = new.pointer("/spec/ephemeralContainers").cloned();
                for half in ["spec", "status"] {
                    carry_over(new, old, half);
                }
                if let (Some(spec), Some(added)) = (existing(new, "spec"), added) {
                    spec["ephemeralContainers"] = added;
                }
            }
            Target::Resize => resize::prepare(new, old),
            Target::Main | Target::Finalize | Target::Approval => {
                carry_over(new, old, "status");
                if let (Some(spec), Some(old)) = (existing(new, "spec"), old.get("spec")) {
                    // Ephemeral containers can be added only through their subresource.
                    carry_over(spec, old, "ephemeralContainers");
                    // Admission set these at creation, and they cannot change.
                    for key in ["priority", "preemptionPolicy"] {
                        if spec.get(key).is_none() {
                            carry_over(spec, old, key);
                        }
                    }
                }
            }
            Target::Status => {
                carry_over(new, old, "spec");
                status::keep_server_fields(&mut new["status"], &old["status"]);
            }
        }
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate(object, names::dns_subdomain);
        let spec = object.get("spec").unwrap_or(&Value::Null);
        validate::spec(&mut errors, &Path::root("spec"), spec, true);
        validate::pod_only(&mut errors, object);
        docker::pod(&mut errors, &Path::root("metadata").field("annotations"), object);
        if len(spec, "ephemeralContainers") > 0 {
            let path = Path::root("spec");
            errors.forbidden(&path.field("ephemeralContainers"), "cannot be set on create");
        }
        errors.0
    }

    fn validate_update(&self, target: Target, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = metadata::validate_update(new, old);
        errors.0.extend(crate::extensions::docker::validate_pod_update(new, old));
        docker::controls(&mut errors, &Path::root("metadata").field("annotations"), new);
        let none = Value::Null;
        let now = new.get("spec").unwrap_or(&none);
        let before = old.get("spec").unwrap_or(&none);
        match target {
            Target::Status => status::check(&mut errors, new, old),
            Target::EphemeralContainers => {
                update::ephemeral(&mut errors, now, before);
                validate::spec(&mut errors, &Path::root("spec"), now, true);
            }
            Target::Resize => {
                resize::validate(&mut errors, now, before);
                validate::spec(&mut errors, &Path::root("spec"), now, true);
            }
            _ if now == before => {}
            Target::Main | Target::Finalize | Target::Approval => {
                update::spec(&mut errors, now, before);
                if errors.0.is_empty() {
                    validate::spec(&mut errors, &Path::root("spec"), now, true);
                }
            }
        }
        errors.0
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let spec = object.get("spec").unwrap_or(&Value::Null);
        let mut warnings = Vec::new();
        template_warnings(&mut warnings, "spec", spec);
        warnings
    }

    fn selectable_values(&self, object: &Value) -> Vec<String> {
        let none = Value::Null;
        let spec = object.get("spec").unwrap_or(&none);
        let status = object.get("status").unwrap_or(&none);
        let node = text(spec, "nodeName");
        let first_ip = status.pointer("/podIPs/0/ip").and_then(Value::as_str).unwrap_or("");
        let ip = if first_ip.is_empty() { text(status, "podIP") } else { first_ip };
        vec![
            node.into(),
            text(spec, "restartPolicy").into(),
            text(spec, "schedulerName").into(),
            text(spec, "serviceAccountName").into(),
            flag(spec, "hostNetwork").to_string(),
            text(status, "phase").into(),
            ip.into(),
            ip.into(),
            text(status, "nominatedNodeName").into(),
            node.into(),
        ]
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        print::cells(object, now)
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::first(names::dns_subdomain(name))
    }
}

/// Upstream's warnings for the spec of a pod or template at `path`.
pub(super) fn template_warnings(warnings: &mut Vec<String>, path: &str, spec: &Value) {
    use super::access::{get, int, items};
    if get(spec, "serviceAccount").is_some() && get(spec, "serviceAccountName").is_none() {
        warnings.push(format!(
            "{path}.serviceAccount: deprecated in v1.8+, use spec.serviceAccountName instead"
        ));
    }
    for (index, container) in items(spec, "containers") {
        let mut seen = Vec::new();
        for (at, variable) in items(container, "env") {
            let name = text(variable, "name");
            if seen.contains(&name) {
                warnings.push(format!(
                    "{path}.containers[{index}].env[{at}]: hides previous definition of {name:?}, which may be dropped when using apply"
                ));
            }
            seen.push(name);
        }
        let mut ports = Vec::new();
        for (at, port) in items(container, "ports") {
            let key = (int(port, "containerPort"), text(port, "protocol"));
            if ports.contains(&key) {
                warnings.push(format!(
                    "{path}.containers[{index}].ports[{at}]: duplicate port definition with {path}.containers[{index}].ports[{}]",
                    ports.iter().position(|p| *p == key).unwrap_or(0)
                ));
            }
            ports.push(key);
        }
    }
    for (index, secret) in items(spec, "imagePullSecrets") {
        if text(secret, "name").is_empty() {
            let place = format!("{path}.imagePullSecrets[{index}].name");
            warnings.push(format!("{place}: invalid empty name \"\""));
        }
    }
    for (index, volume) in items(spec, "volumes") {
        if get(volume, "gitRepo").is_some() {
            warnings.push(format!("{path}.volumes[{index}].gitRepo: deprecated in v1.11, and disabled by default in v1.33+"));
        }
        for (at, source) in items(&volume["projected"], "sources") {
            if get(source, "podCertificate").is_some() {
                let place =
                    format!("{path}.volumes[{index}].projected.sources[{at}].podCertificate");
                warnings.push(format!("{place}: not supported by rkube; the pod cannot start"));
            }
        }
    }
}

/// Validates a pod template that requires `restartPolicy: Always`.
pub(super) fn validate_template(errors: &mut ErrorList, path: &Path<'_>, template: &Value) {
    validate_any_template(errors, path, template);
    let spec_path = path.field("spec");
    let policy = template.get("spec").map_or("", |spec| text(spec, "restartPolicy"));
    if matches!(policy, "OnFailure" | "Never") {
        errors.not_supported(&spec_path.field("restartPolicy"), policy, &["Always"]);
    }
}

/// Validates a pod template's metadata and spec.
pub(super) fn validate_any_template(errors: &mut ErrorList, path: &Path<'_>, template: &Value) {
    let none = Value::Null;
    let meta = template.get("metadata").unwrap_or(&none);
    let meta_path = path.field("metadata");
    metadata::labels(errors, &meta_path.field("labels"), meta.get("labels"));
    metadata::annotations(errors, &meta_path.field("annotations"), meta);
    docker::pod(errors, &meta_path.field("annotations"), template);
    let spec = template.get("spec").unwrap_or(&none);
    let spec_path = path.field("spec");
    validate::spec(errors, &spec_path, spec, false);
    if len(spec, "ephemeralContainers") > 0 {
        let detail = "ephemeral containers not allowed in pod template";
        errors.forbidden(&spec_path.field("ephemeralContainers"), detail);
    }
}
