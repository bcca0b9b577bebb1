//! Validates containers: names, images, ports, environment, mounts, probes and resources.

use super::volume::Volumes;
use super::{resources, restart, security};
use crate::registry::access::{fields, flag, get, int, items, len, text};
use crate::registry::field::{ErrorList, Path};
use crate::registry::names;
use serde_json::Value;
use std::collections::HashSet;

const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];
const PULL_POLICIES: &[&str] = &["Always", "IfNotPresent", "Never"];
const ENV_FIELDS: &[&str] = &[
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
const RESOURCE_FIELDS: &[&str] = &[
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];
/// The fields that an ephemeral container may not set, besides `resources`.
const FORBIDDEN_EPHEMERAL_FIELDS: &[&str] = &[
    "lifecycle",
    "livenessProbe",
    "ports",
    "readinessProbe",
    "resizePolicy",
    "restartPolicy",
    "restartPolicyRules",
    "startupProbe",
];
const BYTE_DIVISORS: &[&str] =
    &["1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"];
const ONE_HANDLER: &str = "may not specify more than 1 handler type";
const ONE_SOURCE: &str = "may not have more than one field specified at a time";

/// The pod-level context for validating its containers.
pub(super) struct Context<'a> {
    /// The volumes that mounts may refer to.
    pub volumes: &'a Volumes<'a>,
    /// The spec of the pod.
    pub spec: &'a Value,
    /// False for a template, which may leave host ports unset.
    pub is_pod: bool,
}

/// Validates the pod's `containers`.
pub(super) fn main_containers(
    errors: &mut ErrorList,
    context: &Context<'_>,
    path: &Path<'_>,
    spec: &Value,
) {
    if len(spec, "containers") == 0 {
        return errors.required(path, "");
    }
    let mut names = HashSet::new();
    for (index, container) in items(spec, "containers") {
        let path = path.index(index);
        common(errors, context, &path, container, true);
        let name = text(container, "name");
        if !name.is_empty() && !names.insert(name) {
            errors.duplicate(&path.field("name"), name);
        }
        handlers(errors, context, &path, container);
    }
    host_port_conflicts(errors, path, items(spec, "containers"));
}

/// Validates init containers, including sidecars (`restartPolicy: Always`).
pub(super) fn init_containers(
    errors: &mut ErrorList,
    context: &Context<'_>,
    list: &Path<'_>,
    spec: &Value,
) {
    let mut names: HashSet<&str> =
        items(spec, "containers").map(|(_, c)| text(c, "name")).collect();
    for (index, container) in items(spec, "initContainers") {
        let path = list.index(index);
        common(errors, context, &path, container, true);
        let name = text(container, "name");
        if !name.is_empty() && !names.insert(name) {
            errors.duplicate(&path.field("name"), name);
        }
        // Init containers run one at a time, so they may reuse each other's host ports.
        host_port_conflicts(errors, list, std::iter::once((index, container)));
        if text(container, "restartPolicy") == "Always" {
            handlers(errors, context, &path, container);
        } else {
            init_only(errors, &path, container);
        }
    }
}

fn init_only(errors: &mut ErrorList, path: &Path<'_>, container: &Value) {
    for key in ["lifecycle", "livenessProbe", "readinessProbe", "startupProbe"] {
        if get(container, key).is_some() {
            let detail = "may not be set for init containers without restartPolicy=Always";
            errors.forbidden(&path.field(key), detail);
        }
    }
}

/// Validates ephemeral containers.
pub(super) fn ephemeral_containers(
    errors: &mut ErrorList,
    context: &Context<'_>,
    path: &Path<'_>,
    spec: &Value,
) {
    let mut names: HashSet<&str> = items(spec, "containers")
        .chain(items(spec, "initContainers"))
        .map(|(_, c)| text(c, "name"))
        .collect();
    for (index, container) in items(spec, "ephemeralContainers") {
        let path = path.index(index);
        common(errors, context, &path, container, false);
        let name = text(container, "name");
        if !name.is_empty() && !names.insert(name) {
            errors.duplicate(&path.field("name"), name);
        }
        let target = text(container, "targetContainerName");
        let known = || items(spec, "containers").chain(items(spec, "initContainers"));
        if !target.is_empty() && !known().any(|(_, c)| text(c, "name") == target) {
            errors.not_found(&path.field("targetContainerName"), target);
        }
        for key in FORBIDDEN_EPHEMERAL_FIELDS {
            if get(container, key).is_some() {
                let detail = "cannot be set for an Ephemeral Container";
                errors.forbidden(&path.field(key), detail);
            }
        }
        let list = path.field("volumeMounts");
        for (index, mount) in items(container, "volumeMounts") {
            let path = list.index(index);
            for key in ["subPath", "subPathExpr"] {
                if !text(mount, key).is_empty() {
                    let detail = "cannot be set for an Ephemeral Container";
                    errors.forbidden(&path.field(key), detail);
                }
            }
        }
        if get(container, "resources").is_some_and(|r| len(r, "limits") + len(r, "requests") > 0) {
            let detail = "cannot be set for an Ephemeral Container";
            errors.forbidden(&path.field("resources"), detail);
        }
    }
}

fn common(
    errors: &mut ErrorList,
    context: &Context<'_>,
    path: &Path<'_>,
    container: &Value,
    with_ports: bool,
) {
    let name = text(container, "name");
    if name.is_empty() {
        errors.required(&path.field("name"), "");
    } else {
        errors.each(&path.field("name"), name, names::dns_label(name));
    }
    image(errors, context, &path.field("image"), text(container, "image"));
    let policy = text(container, "terminationMessagePolicy");
    if policy != "File" && policy != "FallbackToLogsOnError" {
        let path = path.field("terminationMessagePolicy");
        let supported = &["FallbackToLogsOnError", "File"];
        errors.one_of(&path, policy, supported);
    }
    if with_ports {
        ports(errors, context, &path.field("ports"), container);
    }
    env(errors, context, &path.field("env"), container);
    env_from(errors, &path.field("envFrom"), container);
    mounts(errors, context, path, container);
    errors.one_of(
        &path.field("imagePullPolicy"),
        text(container, "imagePullPolicy"),
        PULL_POLICIES,
    );
    if let Some(resources) = get(container, "resources") {
        resources::resources(errors, &path.field("resources"), resources);
    }
    if let Some(security) = get(container, "securityContext") {
        security::container(errors, &path.field("securityContext"), security, context.spec);
    }
    restart::check(errors, path, container, context.spec);
}

fn image(errors: &mut ErrorList, context: &Context<'_>, path: &Path<'_>, image: &str) {
    if image.is_empty() {
        errors.required(path, "");
    } else if context.is_pod && image.trim() != image {
        errors.invalid(path, image, "must not have leading or trailing whitespace");
    }
}

fn ports(errors: &mut ErrorList, context: &Context<'_>, path: &Path<'_>, container: &Value) {
    let mut names = HashSet::new();
    for (index, port) in items(container, "ports") {
        let path = path.index(index);
        let name = text(port, "name");
        if !name.is_empty() {
            let wrong = names::port_name(name);
            if wrong.is_empty() && !names.insert(name) {
                errors.duplicate(&path.field("name"), name);
            }
            errors.each(&path.field("name"), name, wrong);
        }
        let number = int(port, "containerPort").unwrap_or(0);
        if number == 0 {
            errors.required(&path.field("containerPort"), "");
        } else {
            errors.within(&path.field("containerPort"), number, 1, 65535);
        }
        let host = int(port, "hostPort").unwrap_or(0);
        if host != 0 {
            errors.within(&path.field("hostPort"), host, 1, 65535);
        }
        if flag(context.spec, "hostNetwork") && host != number && (context.is_pod || host != 0) {
            let detail = "must match `containerPort` when `hostNetwork` is true";
            errors.invalid(&path.field("hostPort"), host, detail);
        }
        errors.one_of(&path.field("protocol"), text(port, "protocol"), PROTOCOLS);
        let ip = text(port, "hostIP");
        if !ip.is_empty() {
            errors.each(&path.field("hostIP"), ip, names::ip(ip));
        }
    }
}

fn host_port_conflicts<'a>(
    errors: &mut ErrorList,
    path: &Path<'_>,
    containers: impl Iterator<Item = (usize, &'a Value)>,
) {
    let mut taken = HashSet::new();
    for (c, container) in containers {
        for (p, port) in items(container, "ports") {
            let host = int(port, "hostPort").unwrap_or(0);
            if host == 0 {
                continue;
            }
            let key = format!("{}/{}/{host}", text(port, "protocol"), text(port, "hostIP"));
            if taken.contains(&key) {
                let path = path.index(c);
                let path = path.field("ports");
                let path = path.index(p);
                errors.duplicate(&path.field("hostPort"), key);
            } else {
                taken.insert(key);
            }
        }
    }
}

fn env(errors: &mut ErrorList, context: &Context<'_>, path: &Path<'_>, container: &Value) {
    for (index, variable) in items(container, "env") {
        let path = path.index(index);
        let name = text(variable, "name");
        if name.is_empty() {
            errors.required(&path.field("name"), "");
        } else {
            errors.each(&path.field("name"), name, names::env_name(name));
        }
        if let Some(source) = get(variable, "valueFrom") {
            let path = path.field("valueFrom");
            value_from(errors, &path, source, text(variable, "value"));
            if let Some(file) = get(source, "fileKeyRef") {
                file_key_ref(errors, context, &path.field("fileKeyRef"), file);
            }
        }
    }
}

fn value_from(errors: &mut ErrorList, path: &Path<'_>, source: &Value, value: &str) {
    let mut sources = 0;
    for (kind, detail) in fields(source).filter(|(_, v)| !v.is_null()) {
        sources += 1;
        let path = path.field(kind);
        match kind.as_str() {
            "fieldRef" => field_ref(errors, &path, detail, ENV_FIELDS),
            "resourceFieldRef" => resource_ref(errors, &path, detail, false),
            "configMapKeyRef" | "secretKeyRef" => key_ref(errors, &path, detail),
            _ => {}
        }
    }
    if sources == 0 {
        let detail = "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef` or `secretKeyRef`";
        errors.invalid(path, "", detail);
    } else if !value.is_empty() {
        errors.invalid(path, "", "may not be specified when `value` is not empty");
    } else if sources > 1 {
        errors.invalid(path, "", ONE_SOURCE);
    }
}

/// Validates a `fieldRef`, including `metadata.labels['x']` and `metadata.annotations['x']`.
pub(super) fn field_ref(errors: &mut ErrorList, path: &Path<'_>, field: &Value, known: &[&str]) {
    let name = text(field, "fieldPath");
    if text(field, "apiVersion").is_empty() {
        return errors.required(&path.field("apiVersion"), "");
    }
    if name.is_empty() {
        return errors.required(&path.field("fieldPath"), "");
    }
    let subscripted = name.strip_suffix("']").and_then(|n| n.split_once("['"));
    match subscripted {
        Some(("metadata.annotations", key)) => {
            errors.each(path, key, names::label_key(&key.to_lowercase()));
        }
        Some(("metadata.labels", key)) => errors.each(path, key, names::label_key(key)),
        Some((other, _)) => errors.invalid(path, other, "does not support subscript"),
        None if known.contains(&name) => {}
        None if KNOWN_LABELS.contains(&name) => {
            errors.not_supported(&path.field("fieldPath"), name, known);
        }
        None => {
            let detail = format!("error converting fieldPath: field label not supported: {name}");
            errors.invalid(&path.field("fieldPath"), name, detail);
        }
    }
}

/// The pod field paths that upstream recognizes. Each use supports only a subset.
const KNOWN_LABELS: &[&str] = &[
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.restartPolicy",
    "spec.serviceAccountName",
    "spec.schedulerName",
    "spec.hostNetwork",
    "status.phase",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];

/// Validates a `resourceFieldRef`.
pub(super) fn resource_ref(
    errors: &mut ErrorList,
    path: &Path<'_>,
    field: &Value,
    in_volume: bool,
) {
    let resource = text(field, "resource");
    if in_volume && text(field, "containerName").is_empty() {
        errors.required(&path.field("containerName"), "");
    } else if resource.is_empty() {
        errors.required(&path.field("resource"), "");
    } else if !RESOURCE_FIELDS.contains(&resource) && !resource.contains(".hugepages-") {
        errors.not_supported(&path.field("resource"), resource, RESOURCE_FIELDS);
    }
    let divisor = text(field, "divisor");
    let (valid, detail): (&[&str], _) = if resource.ends_with(".cpu") {
        (&["1m"], "only divisor's values 1m and 1 are supported with the cpu resource")
    } else {
        (
            BYTE_DIVISORS,
            "only divisor's values 1, 1k, 1M, 1G, 1T, 1P, 1E, 1Ki, 1Mi, 1Gi, 1Ti, 1Pi, 1Ei are supported with this resource",
        )
    };
    if !matches!(divisor, "" | "0" | "1") && !valid.contains(&divisor) {
        errors.invalid(&path.field("divisor"), divisor, detail);
    }
}

fn key_ref(errors: &mut ErrorList, path: &Path<'_>, reference: &Value) {
    let name = text(reference, "name");
    let key = text(reference, "key");
    errors.each(&path.field("name"), name, names::dns_subdomain(name));
    if key.is_empty() {
        errors.required(&path.field("key"), "");
    } else {
        errors.each(&path.field("key"), key, names::config_key(key));
    }
}

fn file_key_ref(errors: &mut ErrorList, context: &Context<'_>, path: &Path<'_>, file: &Value) {
    errors.required_name(path, file, "key", names::env_name);
    errors.required_fields(path, file, &["path"]);
    super::volume::no_backsteps(errors, &path.field("path"), text(file, "path"));
    let path = path.field("volumeName");
    let name = text(file, "volumeName");
    match context.volumes.get(name) {
        None => errors.not_found(&path, name),
        Some(volume) if get(volume, "emptyDir").is_none() => {
            errors.invalid(&path, name, "referenced volume must be of type emptyDir");
        }
        Some(_) => {}
    }
}

fn env_from(errors: &mut ErrorList, list: &Path<'_>, container: &Value) {
    for (index, source) in items(container, "envFrom") {
        let path = list.index(index);
        let prefix = text(source, "prefix");
        errors.each(&path.field("prefix"), prefix, names::env_name(prefix));
        let mut sources = 0;
        for key in ["configMapRef", "secretRef"] {
            let Some(reference) = get(source, key) else { continue };
            sources += 1;
            let path = path.field(key);
            let name = text(reference, "name");
            if name.is_empty() {
                errors.required(&path.field("name"), "");
            } else {
                errors.each(&path.field("name"), name, names::dns_subdomain(name));
            }
        }
        match sources {
            0 => errors.invalid(list, "", "must specify one of: `configMapRef` or `secretRef`"),
            1 => {}
            _ => errors.invalid(list, "", ONE_SOURCE),
        }
    }
}

fn mounts(errors: &mut ErrorList, context: &Context<'_>, path: &Path<'_>, container: &Value) {
    let list = path.field("volumeMounts");
    let mut taken = HashSet::new();
    for (index, mount) in items(container, "volumeMounts") {
        let path = list.index(index);
        let name = text(mount, "name");
        let at = text(mount, "mountPath");
        if name.is_empty() {
            errors.required(&path.field("name"), "");
        } else if !context.volumes.contains_key(name) {
            errors.not_found(&path.field("name"), name);
        }
        if at.is_empty() {
            errors.required(&path.field("mountPath"), "");
        } else if !taken.insert(at) {
            errors.invalid(&path.field("mountPath"), at, "must be unique");
        }
        let sub = text(mount, "subPath");
        let expression = text(mount, "subPathExpr");
        if !sub.is_empty() && !expression.is_empty() {
            errors.invalid(
                &path.field("subPathExpr"),
                expression,
                "subPathExpr and subPath are mutually exclusive",
            );
        }
        for (key, value) in [("subPath", sub), ("subPathExpr", expression)] {
            // Upstream reports the path of the list, not of the item.
            super::volume::local_path(errors, &list.field(key), value);
        }
        propagation(errors, &path.field("mountPropagation"), mount, container);
        recursive_read_only(errors, &path, mount);
    }
    let list = path.field("volumeDevices");
    let mut used: HashSet<&str> =
        items(container, "volumeMounts").map(|(_, m)| text(m, "name")).collect();
    for (index, device) in items(container, "volumeDevices") {
        let path = list.index(index);
        let name = text(device, "name");
        let at = text(device, "devicePath");
        let is_claim = |v| get(v, "persistentVolumeClaim").or(get(v, "ephemeral")).is_some();
        match context.volumes.get(name) {
            _ if name.is_empty() => errors.required(&path.field("name"), ""),
            None => errors.not_found(&path.field("name"), name),
            Some(volume) if !is_claim(volume) => {
                let detail = "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";
                errors.invalid(&path.field("name"), name, detail);
            }
            Some(_) if !used.insert(name) => {
                errors.invalid(&path.field("name"), name, "must not already exist in volumeMounts");
            }
            Some(_) => {}
        }
        if context.spec["hostUsers"] == false {
            errors.forbidden(&list, "when `hostUsers` is false");
        }
        if at.is_empty() {
            errors.required(&path.field("devicePath"), "");
        } else if !taken.insert(at) {
            errors.invalid(&path.field("devicePath"), at, "must not already exist in volumeMounts");
        }
    }
}

fn recursive_read_only(errors: &mut ErrorList, path: &Path<'_>, mount: &Value) {
    const KEY: &str = "recursiveReadOnly";
    errors.optional_enum(path, mount, KEY, &["Disabled", "Enabled", "IfPossible"]);
    if matches!(text(mount, KEY), "Enabled" | "IfPossible") {
        if !flag(mount, "readOnly") {
            errors.forbidden(&path.field(KEY), "may only be specified when readOnly is true");
        }
        if !matches!(text(mount, "mountPropagation"), "" | "None") {
            let detail = "may only be specified when mountPropagation is None or not specified";
            errors.forbidden(&path.field(KEY), detail);
        }
    }
}

fn propagation(errors: &mut ErrorList, path: &Path<'_>, mount: &Value, container: &Value) {
    let value = text(mount, "mountPropagation");
    match value {
        "" | "None" | "HostToContainer" => {}
        "Bidirectional" => {
            let privileged =
                get(container, "securityContext").is_some_and(|s| flag(s, "privileged"));
            if !privileged {
                let detail =
                    "Bidirectional mount propagation is available only to privileged containers";
                errors.forbidden(path, detail);
            }
        }
        other => {
            errors.not_supported(path, other, &["Bidirectional", "HostToContainer", "None"]);
        }
    }
}

fn handlers(errors: &mut ErrorList, context: &Context<'_>, path: &Path<'_>, container: &Value) {
    if let Some(lifecycle) = get(container, "lifecycle") {
        let path = path.field("lifecycle");
        for hook in ["postStart", "preStop"] {
            if let Some(one) = get(lifecycle, hook) {
                handler(errors, &path.field(hook), one, &["exec", "httpGet", "tcpSocket", "sleep"]);
                let grace = int(context.spec, "terminationGracePeriodSeconds").unwrap_or(i64::MAX);
                if let Some(seconds) =
                    int(&one["sleep"], "seconds").filter(|s| !(0..=grace).contains(s))
                {
                    let detail = format!(
                        "must be non-negative and less than terminationGracePeriodSeconds ({grace})"
                    );
                    errors.invalid(&path.field(hook).field("sleep"), seconds, detail);
                }
            }
        }
    }
    for kind in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(one) = get(container, kind) {
            probe(errors, &path.field(kind), one, kind);
        }
    }
}

fn probe(errors: &mut ErrorList, path: &Path<'_>, probe: &Value, kind: &str) {
    handler(errors, path, probe, &["exec", "httpGet", "tcpSocket", "grpc"]);
    for key in [
        "initialDelaySeconds",
        "timeoutSeconds",
        "periodSeconds",
        "successThreshold",
        "failureThreshold",
    ] {
        errors.non_negative(&path.field(key), int(probe, key));
    }
    match (int(probe, "terminationGracePeriodSeconds"), kind) {
        (Some(seconds), "readinessProbe") => {
            let detail = "must not be set for readinessProbes";
            errors.invalid(&path.field("terminationGracePeriodSeconds"), seconds, detail);
        }
        (Some(seconds), _) if seconds <= 0 => {
            let path = path.field("terminationGracePeriodSeconds");
            errors.invalid(&path, seconds, "must be greater than 0");
        }
        _ => {}
    }
    let successes = int(probe, "successThreshold").unwrap_or(1);
    if kind != "readinessProbe" && successes != 1 {
        errors.invalid(&path.field("successThreshold"), successes, "must be 1");
    }
}

fn handler(errors: &mut ErrorList, path: &Path<'_>, handler: &Value, kinds: &[&str]) {
    let mut seen = 0;
    for kind in kinds {
        let Some(action) = get(handler, kind) else { continue };
        let path = path.field(kind);
        seen += 1;
        if seen > 1 {
            errors.forbidden(&path, ONE_HANDLER);
            continue;
        }
        match *kind {
            "exec" if len(action, "command") == 0 => errors.required(&path.field("command"), ""),
            "httpGet" => http_get(errors, &path, action),
            "tcpSocket" => port(errors, &path.field("port"), get(action, "port")),
            "grpc" => {
                errors.within(&path.field("port"), int(action, "port").unwrap_or(0), 1, 65535);
            }
            _ => {}
        }
    }
    if seen == 0 {
        errors.required(path, "must specify a handler type");
    }
}

fn http_get(errors: &mut ErrorList, path: &Path<'_>, action: &Value) {
    if text(action, "path").is_empty() {
        errors.required(&path.field("path"), "");
    }
    port(errors, &path.field("port"), get(action, "port"));
    let scheme = text(action, "scheme");
    if scheme != "HTTP" && scheme != "HTTPS" {
        errors.not_supported(&path.field("scheme"), scheme, &["HTTP", "HTTPS"]);
    }
    for (_, header) in items(action, "httpHeaders") {
        let name = text(header, "name");
        errors.each(&path.field("httpHeaders"), name, names::http_header(name));
    }
}

/// Validates a port that is given by number or by name.
pub(in crate::registry) fn port(errors: &mut ErrorList, path: &Path<'_>, port: Option<&Value>) {
    match port {
        Some(Value::String(name)) => errors.each(path, name, names::port_name(name)),
        Some(number) => {
            let number = number.as_i64().unwrap_or(0);
            for wrong in names::port_number(number) {
                errors.invalid(path, number, wrong);
            }
        }
        None => errors.within(path, 0, 1, 65535),
    }
}
