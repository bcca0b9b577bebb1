//! Validation of security contexts, host namespaces and the operating system.

use crate::registry::access::{flag, get, int, items, text};
use crate::registry::field::{ErrorList, Path};
use crate::sysctl;
use serde_json::Value;
use std::collections::HashSet;

/// Fields of a pod's or a container's `securityContext` that Windows does not support.
const LINUX_ONLY: &[&str] = &[
    "allowPrivilegeEscalation",
    "appArmorProfile",
    "capabilities",
    "fsGroup",
    "fsGroupChangePolicy",
    "privileged",
    "procMount",
    "readOnlyRootFilesystem",
    "runAsGroup",
    "runAsUser",
    "seLinuxChangePolicy",
    "seLinuxOptions",
    "seccompProfile",
    "supplementalGroups",
    "supplementalGroupsPolicy",
    "sysctls",
];
const NOT_ON_WINDOWS: &str = "cannot be set for a windows pod";

/// Validates the security settings of a pod's spec.
pub(super) fn pod(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    if let Some(security) = get(spec, "securityContext") {
        pod_context(errors, &path.field("securityContext"), security, spec);
    }
    host_namespaces(errors, path, spec);
    if let Some(os) = get(spec, "os") {
        errors.one_of(&path.field("os").field("name"), text(os, "name"), &["linux", "windows"]);
    }
    if spec["os"]["name"] == "windows" {
        let keys = ["hostIPC", "hostPID", "hostUsers", "resources", "shareProcessNamespace"];
        errors.forbidden_fields(path, spec, &keys, NOT_ON_WINDOWS);
    }
}

/// Validates the fields that the security contexts of pods and containers share.
fn common(errors: &mut ErrorList, path: &Path<'_>, security: &Value, spec: &Value) {
    if let Some(profile) = get(security, "seccompProfile") {
        seccomp(errors, &path.field("seccompProfile"), profile);
    }
    if let Some(profile) = get(security, "appArmorProfile") {
        app_armor(errors, &path.field("appArmorProfile"), profile);
    }
    match text(&spec["os"], "name") {
        "windows" => errors.forbidden_fields(path, security, LINUX_ONLY, NOT_ON_WINDOWS),
        "linux" => {
            let detail = "windows options cannot be set for a linux pod";
            errors.forbidden_fields(path, security, &["windowsOptions"], detail);
        }
        _ => {}
    }
}

fn app_armor(errors: &mut ErrorList, path: &Path<'_>, profile: &Value) {
    let kind = text(profile, "type");
    errors.one_of(&path.field("type"), kind, &["Localhost", "RuntimeDefault", "Unconfined"]);
    let path = path.field("localhostProfile");
    let name = text(profile, "localhostProfile");
    if kind == "Localhost" && name.is_empty() {
        errors.required(&path, "must be set when AppArmor type is Localhost");
    } else if kind != "Localhost" && get(profile, "localhostProfile").is_some() {
        errors.invalid(&path, name, "can only be set when AppArmor type is Localhost");
    } else if name.trim() != name {
        errors.invalid(&path, name, "must not be padded with whitespace");
    }
}

fn host_namespaces(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    if flag(spec, "shareProcessNamespace") && flag(spec, "hostPID") {
        let path = path.field("securityContext");
        let detail = "ShareProcessNamespace and HostPID cannot both be enabled";
        errors.invalid(&path.field("shareProcessNamespace"), true, detail);
    }
    if spec.get("hostUsers") != Some(&Value::Bool(false)) {
        return;
    }
    for key in ["hostNetwork", "hostPID", "hostIPC"] {
        if flag(spec, key) {
            errors.forbidden(&path.field(key), "when `pod.Spec.HostUsers` is false");
        }
    }
}

fn pod_context(errors: &mut ErrorList, path: &Path<'_>, security: &Value, spec: &Value) {
    for key in ["runAsUser", "runAsGroup", "fsGroup"] {
        id(errors, &path.field(key), int(security, key));
    }
    let list = path.field("supplementalGroups");
    for (index, group) in items(security, "supplementalGroups") {
        id(errors, &list.index(index), group.as_i64());
    }
    let list = path.field("sysctls");
    let mut seen = HashSet::new();
    for (index, sysctl) in items(security, "sysctls") {
        let path = list.index(index);
        let name = text(sysctl, "name");
        if name.is_empty() {
            errors.required(&path.field("name"), "");
        } else if !sysctl_name(name) {
            let detail = "must have at most 253 characters and match regex ([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?";
            errors.invalid(&path.field("name"), name, detail);
        } else if !seen.insert(name) {
            errors.duplicate(&path.field("name"), name);
        } else if let Some(host) = sysctl::host_field(name).filter(|host| flag(spec, host)) {
            let detail = format!("may not be specified when '{host}' is true");
            errors.invalid(&path.field("name"), name, detail);
        }
    }
    if let Some(policy) = get(security, "fsGroupChangePolicy").and_then(Value::as_str)
        && !matches!(policy, "Always" | "OnRootMismatch")
    {
        errors.not_supported(
            &path.field("fsGroupChangePolicy"),
            policy,
            &["Always", "OnRootMismatch"],
        );
    }
    errors.optional_enum(path, security, "supplementalGroupsPolicy", &["Merge", "Strict"]);
    errors.optional_enum(path, security, "seLinuxChangePolicy", &["MountOption", "Recursive"]);
    common(errors, path, security, spec);
}

fn sysctl_name(name: &str) -> bool {
    let edge = |b: &u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let segment = |s: &str| {
        let bytes = s.as_bytes();
        bytes.first().is_some_and(edge)
            && bytes.last().is_some_and(edge)
            && bytes.iter().all(|b| edge(b) || matches!(b, b'-' | b'_'))
    };
    name.len() <= 253 && name.split(['.', '/']).all(segment)
}

/// Validates a seccomp profile and its `localhostProfile`.
fn seccomp(errors: &mut ErrorList, path: &Path<'_>, profile: &Value) {
    let kind = text(profile, "type");
    let file = get(profile, "localhostProfile").and_then(Value::as_str);
    let known = &["Localhost", "RuntimeDefault", "Unconfined"];
    match (kind, file) {
        ("Localhost", None) => {
            let detail = "must be set when seccomp type is Localhost";
            errors.required(&path.field("localhostProfile"), detail);
        }
        ("Localhost", Some(file)) => {
            super::volume::local_path(errors, &path.field("localhostProfile"), file);
        }
        (_, Some(file)) => {
            let detail = "can only be set when seccomp type is Localhost";
            errors.invalid(&path.field("localhostProfile"), file, detail);
        }
        _ => {}
    }
    if kind.is_empty() {
        errors.required(&path.field("type"), "type is required when seccompProfile is set");
    } else if !known.contains(&kind) {
        errors.not_supported(&path.field("type"), kind, known);
    }
}

/// Validates a container's `securityContext`.
pub(super) fn container(errors: &mut ErrorList, path: &Path<'_>, security: &Value, spec: &Value) {
    for key in ["runAsUser", "runAsGroup"] {
        id(errors, &path.field(key), int(security, key));
    }
    if let Some(kind) = get(security, "procMount").and_then(Value::as_str)
        && !matches!(kind, "Default" | "Unmasked")
    {
        errors.not_supported(&path.field("procMount"), kind, &["Default", "Unmasked"]);
    }
    if get(security, "allowPrivilegeEscalation") == Some(&Value::Bool(false)) {
        if flag(security, "privileged") {
            let detail = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true";
            errors.invalid(path, security.clone(), detail);
        }
        let added = get(security, "capabilities").into_iter().flat_map(|c| items(c, "add"));
        if added.into_iter().any(|(_, c)| c == "CAP_SYS_ADMIN") {
            let detail = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN";
            errors.invalid(path, security.clone(), detail);
        }
    }
    if security["procMount"] == "Unmasked" && spec["hostUsers"] != false {
        let detail = "`hostUsers` must be false to use `Unmasked`";
        errors.invalid(&path.field("procMount"), "Unmasked", detail);
    }
    common(errors, path, security, spec);
}

/// Validates a UID or GID.
fn id(errors: &mut ErrorList, path: &Path<'_>, id: Option<i64>) {
    if let Some(id) = id.filter(|id| !(0..=2_147_483_647).contains(id)) {
        errors.invalid(path, id, "must be between 0 and 2147483647, inclusive");
    }
}
