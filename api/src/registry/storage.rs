//! The registry entries of StorageClass, VolumeAttributesClass, the CSI kinds and VolumeAttachment.

use super::access::{
    child, default_to, equivalent, fields, flag, get, int, items, len, same_field, text,
};
use super::builder::define;
use super::field::{ErrorList, Path};
use super::rules::{Rules, spec, status};
use super::{Kind, metadata, names};
use crate::claims::{DEFAULT_CLASS, LOCAL_PROVISIONER};
use crate::error::FieldError;
use crate::extensions::standby::Policy;
use crate::object::annotation;
use jiff::Timestamp;
use k8s_openapi::api::storage::v1::{
    CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment, VolumeAttributesClass,
};
use serde_json::{Value, json};

const SPEC: Path<'static> = Path::root("spec");
const RECLAIM_POLICIES: &[&str] = &["Delete", "Retain"];
const BINDING_MODES: &[&str] = &["Immediate", "WaitForFirstConsumer"];
const NO_UPDATE_PERIOD: &str = "spec.nodeAllocatableUpdatePeriodSeconds has no effect: a node reads a driver's volume limit only when the driver registers";
const FS_GROUP_POLICIES: &[&str] = &["File", "None", "ReadWriteOnceWithFSType"];
const LIFECYCLES: &[&str] = &["Ephemeral", "Persistent"];
const MAX_PARAMETERS: usize = 512;
const MAX_PARAMETER_BYTES: usize = 256 * 1024;
const MAX_ATTACHMENT_BYTES: usize = 256 * 1024;

pub(super) fn entries() -> Vec<Kind> {
    vec![
        storage_class(),
        attributes_class(),
        csi_driver(),
        csi_node(),
        csi_capacity(),
        volume_attachment(),
    ]
}

fn storage_class() -> Kind {
    define::<StorageClass>()
        .returns_deleted_object()
        .short_names(&["sc"])
        .columns(&[
            ("Name", "string", 0),
            ("Provisioner", "string", 0),
            ("ReclaimPolicy", "string", 0),
            ("VolumeBindingMode", "string", 0),
            ("AllowVolumeExpansion", "string", 0),
            ("Age", "string", 0),
        ])
        .rules(Rules {
            default: |class| {
                default_to(class, "reclaimPolicy", "Delete");
                default_to(class, "volumeBindingMode", "Immediate");
            },
            check: check_class,
            check_change: |errors, new, old| {
                let allowed = "updates to parameters are forbidden.";
                if !same_field(new, old, "parameters") {
                    errors.forbidden(&Path::root("parameters"), allowed);
                }
                if text(new, "provisioner") != text(old, "provisioner") {
                    let detail = "updates to provisioner are forbidden.";
                    errors.forbidden(&Path::root("provisioner"), detail);
                }
                if text(new, "reclaimPolicy") != text(old, "reclaimPolicy") {
                    let detail = "updates to reclaimPolicy are forbidden.";
                    errors.forbidden(&Path::root("reclaimPolicy"), detail);
                }
                let key = "volumeBindingMode";
                errors.immutable(&Path::root(key), get(new, key), get(old, key));
            },
            cells: |class, _| {
                vec![
                    text(class, "provisioner").into(),
                    text(class, "reclaimPolicy").into(),
                    text(class, "volumeBindingMode").into(),
                    flag(class, "allowVolumeExpansion").into(),
                ]
            },
            name_suffix: default_suffix,
            ..Rules::default()
        })
}

/// The name suffix that marks the default class.
fn default_suffix(class: &Value) -> &'static str {
    if DEFAULT_CLASS.iter().any(|mark| annotation(class, mark) == "true") {
        " (default)"
    } else {
        ""
    }
}

fn check_class(errors: &mut ErrorList, class: &Value) {
    provisioner(errors, &Path::root("provisioner"), text(class, "provisioner"));
    parameters(errors, class, true);
    errors.one_of(&Path::root("reclaimPolicy"), text(class, "reclaimPolicy"), RECLAIM_POLICIES);
    errors.one_of(
        &Path::root("volumeBindingMode"),
        text(class, "volumeBindingMode"),
        BINDING_MODES,
    );
    topologies(errors, class);
    if text(class, "provisioner") == LOCAL_PROVISIONER {
        standby_parameters(errors, class);
    }
}

fn standby_parameters(errors: &mut ErrorList, class: &Value) {
    const KNOWN: [&str; 5] = ["standby", "interval", "failover", "maxDataLoss", "unlimited"];
    let all = &class["parameters"];
    let (key, detail) = match Policy::parse(|key| all[key].as_str()) {
        Err(invalid) => invalid,
        Ok(policy) => match fields(all).find(|(key, _)| !KNOWN.contains(&key.as_str())) {
            Some((key, _)) if policy.is_some() => {
                (key.as_str(), "unknown parameter; use interval, failover or maxDataLoss")
            }
            _ => return,
        },
    };
    errors.invalid(&Path::root("parameters").key(key), text(all, key), detail);
}

/// Validates a provisioner or driver name: a case-insensitive qualified name.
fn provisioner(errors: &mut ErrorList, path: &Path<'_>, name: &str) {
    if name.is_empty() {
        errors.required(path, "");
    } else {
        errors.each(path, name, names::label_key(&name.to_lowercase()));
    }
}

fn parameters(errors: &mut ErrorList, class: &Value, may_be_empty: bool) {
    let path = Path::root("parameters");
    if len(class, "parameters") > MAX_PARAMETERS {
        errors.0.push(FieldError::TooLong {
            path: "Provisioner Parameters exceeded max allowed".into(),
            max: MAX_PARAMETERS,
        });
        return;
    }
    let mut bytes = 0;
    for (key, value) in class.get("parameters").into_iter().flat_map(fields) {
        if key.is_empty() {
            errors.invalid(&path, key.as_str(), "field can not be empty.");
        }
        bytes += key.len() + value.as_str().map_or(0, str::len);
    }
    if bytes > MAX_PARAMETER_BYTES {
        errors.too_long(&path, MAX_PARAMETER_BYTES);
    }
    if len(class, "parameters") == 0 && !may_be_empty {
        errors.required(&path, "must contain at least one key/value pair");
    }
}

fn topologies(errors: &mut ErrorList, class: &Value) {
    let list = Path::root("allowedTopologies");
    errors.unique_items(&list, class, "allowedTopologies");
    for (index, term) in items(class, "allowedTopologies") {
        let path = list.index(index);
        let expressions = path.field("matchLabelExpressions");
        errors.required_fields(&path, term, &["matchLabelExpressions"]);
        let mut seen = Vec::new();
        for (at, requirement) in items(term, "matchLabelExpressions") {
            let path = expressions.index(at);
            let key = text(requirement, "key");
            if len(requirement, "values") == 0 {
                errors.required(&path.field("values"), "");
            }
            errors.unique_items(&path.field("values"), requirement, "values");
            errors.each(&path.field("key"), key, names::label_key(key));
            if seen.contains(&key) {
                errors.duplicate(&path.field("key"), key);
            }
            seen.push(key);
        }
    }
}

fn attributes_class() -> Kind {
    define::<VolumeAttributesClass>()
        .short_names(&["vac"])
        .columns(&[("Name", "string", 0), ("DriverName", "string", 0), ("Age", "string", 0)])
        .rules(Rules {
            check: |errors, class| {
                provisioner(errors, &Path::root("driverName"), text(class, "driverName"));
                parameters(errors, class, false);
            },
            check_change: |errors, new, old| {
                for key in ["driverName", "parameters"]
                    .into_iter()
                    .filter(|key| !same_field(new, old, key))
                {
                    errors.invalid(&Path::root(key), new[key].clone(), "field is immutable");
                }
            },
            cells: |class, _| vec![text(class, "driverName").into()],
            ..Rules::default()
        })
}

fn csi_driver() -> Kind {
    define::<CSIDriver>()
        .needs_revision()
        .returns_deleted_object()
        .columns(&[
            ("Name", "string", 0),
            ("AttachRequired", "boolean", 0),
            ("PodInfoOnMount", "boolean", 0),
            ("StorageCapacity", "boolean", 0),
            ("TokenRequests", "string", 0),
            ("RequiresRepublish", "boolean", 0),
            ("Modes", "string", 0),
            ("Age", "string", 0),
        ])
        .rules(Rules {
            default: default_driver,
            check: check_driver,
            check_change: |errors, new, old| {
                for key in ["attachRequired", "volumeLifecycleModes"] {
                    let new = get(spec(new), key);
                    let old = get(spec(old), key);
                    errors.immutable(&SPEC.field(key), new, old);
                }
            },
            cells: driver_cells,
            warnings: |driver| {
                let period = get(spec(driver), "nodeAllocatableUpdatePeriodSeconds");
                period.map(|_| NO_UPDATE_PERIOD.to_owned()).into_iter().collect()
            },
            ..Rules::default()
        })
}

fn default_driver(object: &mut Value) {
    let Some(spec) = child(object, "spec") else { return };
    default_to(spec, "attachRequired", true);
    default_to(spec, "fsGroupPolicy", "ReadWriteOnceWithFSType");
    for key in ["podInfoOnMount", "requiresRepublish", "seLinuxMount", "storageCapacity"] {
        default_to(spec, key, false);
    }
    if len(spec, "volumeLifecycleModes") == 0 {
        spec["volumeLifecycleModes"] = json!(["Persistent"]);
    }
}

/// Validates a CSI driver name: a case-insensitive subdomain of at most 63 bytes.
fn driver_name(errors: &mut ErrorList, path: &Path<'_>, name: &str) {
    if name.is_empty() {
        errors.required(path, "");
    }
    if name.len() > 63 {
        errors.too_long(path, 63);
    }
    errors.each(path, name, names::dns_subdomain(&name.to_lowercase()));
}

fn check_driver(errors: &mut ErrorList, object: &Value) {
    let metadata = Path::root("metadata");
    let name = object.get("metadata").map_or("", |m| text(m, "name"));
    driver_name(errors, &metadata.field("name"), name);
    let spec = spec(object);
    for key in ["attachRequired", "podInfoOnMount", "storageCapacity", "seLinuxMount"] {
        if get(spec, key).is_none() {
            errors.required(&SPEC.field(key), "");
        }
    }
    let policy = text(spec, "fsGroupPolicy");
    if !FS_GROUP_POLICIES.contains(&policy) {
        errors.not_supported(&SPEC.field("fsGroupPolicy"), policy, FS_GROUP_POLICIES);
    }
    let list = SPEC.field("tokenRequests");
    let mut audiences = Vec::new();
    for (index, request) in items(spec, "tokenRequests") {
        let path = list.index(index);
        let audience = text(request, "audience");
        if audiences.contains(&audience) {
            errors.duplicate(&path.field("audience"), audience);
        }
        audiences.push(audience);
        if let Some(seconds) = request.get("expirationSeconds").and_then(Value::as_i64) {
            let path = path.field("expirationSeconds");
            if seconds < 600 {
                errors.invalid(&path, seconds, "may not specify a duration less than 10 minutes");
            } else if seconds > 1 << 32 {
                errors.invalid(
                    &path,
                    seconds,
                    "may not specify a duration larger than 2^32 seconds",
                );
            }
        }
    }
    if let Some(seconds) = int(spec, "nodeAllocatableUpdatePeriodSeconds").filter(|s| *s < 10) {
        let path = SPEC.field("nodeAllocatableUpdatePeriodSeconds");
        errors.invalid(&path, seconds, "must be greater than or equal to 10 seconds");
    }
    let list = SPEC.field("volumeLifecycleModes");
    for (_, mode) in items(spec, "volumeLifecycleModes") {
        let mode = mode.as_str().unwrap_or("");
        if !LIFECYCLES.contains(&mode) {
            errors.not_supported(&list, mode, LIFECYCLES);
        }
    }
}

fn driver_cells(object: &Value, _now: Timestamp) -> Vec<Value> {
    let spec = spec(object);
    let audiences: Vec<&str> =
        items(spec, "tokenRequests").map(|(_, r)| text(r, "audience")).collect();
    let tokens = match get(spec, "tokenRequests") {
        None => "<unset>".into(),
        Some(_) => audiences.join(","),
    };
    let modes: Vec<&str> =
        items(spec, "volumeLifecycleModes").filter_map(|(_, m)| m.as_str()).collect();
    let modes = if modes.is_empty() { "<none>".into() } else { modes.join(",") };
    vec![
        spec.get("attachRequired").and_then(Value::as_bool).unwrap_or(true).into(),
        flag(spec, "podInfoOnMount").into(),
        flag(spec, "storageCapacity").into(),
        tokens.into(),
        flag(spec, "requiresRepublish").into(),
        modes.into(),
    ]
}

fn csi_node() -> Kind {
    define::<CSINode>()
        .needs_revision()
        .returns_deleted_object()
        .columns(&[("Name", "string", 0), ("Drivers", "integer", 0), ("Age", "string", 0)])
        .rules(Rules {
            default: |object| {
                if let Some(spec) = child(object, "spec")
                    && get(spec, "drivers").is_none()
                {
                    spec["drivers"] = Value::Null;
                }
            },
            check: check_node,
            check_change: |errors, new, old| {
                let list = SPEC.field("drivers");
                for (_, before) in items(spec(old), "drivers") {
                    let name = text(before, "name");
                    let now = items(spec(new), "drivers").find(|(_, d)| text(d, "name") == name);
                    // The number of volumes that a node can attach may change.
                    if let Some((index, now)) = now
                        && !["nodeID", "topologyKeys"]
                            .iter()
                            .all(|key| same_field(now, before, key))
                    {
                        errors.immutable(&list.index(index), Some(now), Some(before));
                    }
                }
            },
            cells: |object, _| vec![len(spec(object), "drivers").into()],
            ..Rules::default()
        })
}

fn check_node(errors: &mut ErrorList, object: &Value) {
    let list = SPEC.field("drivers");
    let mut seen = Vec::new();
    for (index, driver) in items(spec(object), "drivers") {
        let path = list.index(index);
        let name = text(driver, "name");
        driver_name(errors, &path.field("name"), name);
        let id = text(driver, "nodeID");
        if id.is_empty() {
            errors.required(&path.field("nodeID"), "");
        } else if id.len() > 192 {
            let detail = "must be 192 characters or less";
            errors.invalid(&path.field("nodeID"), id, detail);
        }
        let count = get(driver, "allocatable").and_then(|a| a.get("count")).and_then(Value::as_i64);
        let allocatable = path.field("allocatable");
        errors.non_negative(&allocatable.field("count"), count);
        let keys = path.field("topologyKeys");
        errors.unique_items(&keys, driver, "topologyKeys");
        for (_, key) in items(driver, "topologyKeys") {
            let key = key.as_str().unwrap_or("");
            errors.each(&keys, key, names::label_key(key));
        }
        if seen.contains(&name) {
            errors.duplicate(&path.field("name"), name);
        }
        seen.push(name);
    }
}

fn csi_capacity() -> Kind {
    define::<CSIStorageCapacity>()
        .needs_revision()
        .columns(&[("Name", "string", 0), ("Created At", "date", 0)])
        .rules(Rules {
            check: |errors, object| {
                let class = text(object, "storageClassName");
                let path = Path::root("storageClassName");
                errors.each(&path, class, names::dns_subdomain(class));
                for key in ["capacity", "maximumVolumeSize"] {
                    let amount = object.get(key).and_then(super::pod::quantity);
                    if amount.is_some_and(|a| a.is_negative()) {
                        let detail = "must be greater than or equal to 0";
                        errors.invalid(&Path::root(key), object[key].clone(), detail);
                    }
                }
                if let Some(selector) = get(object, "nodeTopology") {
                    metadata::label_selector(errors, &Path::root("nodeTopology"), selector);
                }
            },
            check_change: |errors, new, old| {
                for key in ["nodeTopology", "storageClassName"] {
                    errors.immutable(&Path::root(key), get(new, key), get(old, key));
                }
            },
            ..Rules::default()
        })
}

fn volume_attachment() -> Kind {
    define::<VolumeAttachment>()
        .needs_revision()
        .returns_deleted_object()
        .columns(&[
            ("Name", "string", 0),
            ("Attacher", "string", 0),
            ("PV", "string", 0),
            ("Node", "string", 0),
            ("Attached", "boolean", 0),
            ("Age", "string", 0),
        ])
        .status_ignoring(&["metadata", "spec"])
        .rules(Rules {
            status: |_| json!({"attached": false}),
            check: |errors, object| {
                let spec = spec(object);
                driver_name(errors, &SPEC.field("attacher"), text(spec, "attacher"));
                attached_source(errors, get(spec, "source").unwrap_or(&Value::Null));
                if text(spec, "nodeName").is_empty() {
                    errors.required(&SPEC.field("nodeName"), "");
                }
            },
            check_change: |errors, new, old| {
                let new = get(new, "spec");
                let old = get(old, "spec");
                if !equivalent(new.unwrap_or(&Value::Null), old.unwrap_or(&Value::Null)) {
                    errors.invalid(&SPEC, new.cloned().unwrap_or_default(), "field is immutable");
                }
            },
            check_status: |errors, new, _| {
                let root = Path::root("status");
                let path = root.field("attachmentMetadata");
                let bytes: usize = status(new)
                    .get("attachmentMetadata")
                    .into_iter()
                    .flat_map(fields)
                    .map(|(key, value)| key.len() + value.as_str().map_or(0, str::len))
                    .sum();
                if bytes > MAX_ATTACHMENT_BYTES {
                    errors.too_long(&path, MAX_ATTACHMENT_BYTES);
                }
            },
            cells: |object, _| {
                let spec = spec(object);
                let volume = get(spec, "source").map_or("", |s| text(s, "persistentVolumeName"));
                vec![
                    text(spec, "attacher").into(),
                    volume.into(),
                    text(spec, "nodeName").into(),
                    flag(status(object), "attached").into(),
                ]
            },
            ..Rules::default()
        })
}

fn attached_source(errors: &mut ErrorList, source: &Value) {
    let path = SPEC.field("source");
    let inline = get(source, "inlineVolumeSpec").is_some();
    let named = get(source, "persistentVolumeName");
    match (inline, named) {
        (false, None) => {
            errors.required(
                &path,
                "must specify exactly one of inlineVolumeSpec and persistentVolumeName",
            );
        }
        (true, Some(_)) => {
            errors.forbidden(
                &path,
                "must specify exactly one of inlineVolumeSpec and persistentVolumeName",
            );
        }
        (false, Some(name)) if name.as_str() == Some("") => {
            errors.required(
                &path.field("persistentVolumeName"),
                "must specify non empty persistentVolumeName",
            );
        }
        _ => {}
    }
}
