//! The registry entries of PersistentVolume and PersistentVolumeClaim.

use super::access::{
    carry_over, child, default_to, equivalent, existing, fields, get, items, len, remove, text,
    unset,
};
use super::builder::define;
use super::field::{ErrorList, Path};
use super::print::or_unset;
use super::rules::{Rules, spec, status};
use super::{Kind, metadata, names, pod};
use crate::claims::{LOCAL_PROVISIONER, NO_SOURCES, OLD_CLASS, PROVISIONED_BY, SWITCHING};
use crate::extensions::standby::{ROLES, Roles};
use crate::object;
use crate::object::{annotation, is_terminating};
use crate::quantity::Quantity;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde_json::{Value, json};

const SPEC: Path<'static> = Path::root("spec");
const ANNOTATIONS: Path<'static> = Path::root("metadata.annotations");
const ACCESS_MODES: &[&str] =
    &["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
const RECYCLE_DEPRECATED: &str = "spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. Instead, the recommended approach is to use dynamic provisioning.";
const RECLAIM_POLICIES: &[&str] = &["Delete", "Recycle", "Retain"];
const VOLUME_MODES: &[&str] = &["Block", "Filesystem"];
const IMMUTABLE_CLAIM_SPEC: &str = "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";

pub(super) fn entries() -> Vec<Kind> {
    vec![volume(), claim()]
}

fn volume() -> Kind {
    define::<PersistentVolume>()
        .returns_deleted_object()
        .short_names(&["pv"])
        .columns(&[
            ("Name", "string", 0),
            ("Capacity", "string", 0),
            ("Access Modes", "string", 0),
            ("Reclaim Policy", "string", 0),
            ("Status", "string", 0),
            ("Claim", "string", 0),
            ("StorageClass", "string", 0),
            ("VolumeAttributesClass", "string", 0),
            ("Reason", "string", 0),
            ("Age", "string", 0),
            ("VolumeMode", "string", 1),
        ])
        .selectable(&["name"])
        .status()
        .rules(Rules {
            default: default_volume,
            status: |_| json!({"phase": "Pending"}),
            identify: |volume| {
                // The first phase starts at creation.
                let created = crate::meta::metadata_str(volume, "creationTimestamp").to_owned();
                if let Some(status) = existing(volume, "status")
                    && !created.is_empty()
                {
                    status["lastPhaseTransitionTime"] = created.into();
                }
            },
            update_status: |new, old| {
                let status = &mut new["status"];
                if status["phase"] == old["status"]["phase"]
                    && unset(status, "lastPhaseTransitionTime")
                {
                    carry_over(status, &old["status"], "lastPhaseTransitionTime");
                }
            },
            check: check_volume,
            // An update of the status can change annotations too.
            check_status: |errors, new, old| {
                check_standby_roles(errors, new);
                check_standby_epoch(errors, new, old);
            },
            check_change: |errors, new, old| {
                check_standby_epoch(errors, new, old);
                let source = |volume: &Value| -> Value {
                    let sources =
                        fields(spec(volume)).filter(|(k, _)| !NO_SOURCES.contains(&k.as_str()));
                    sources.map(|(k, v)| (k.clone(), v.clone())).collect()
                };
                let marks = &old["metadata"]["annotations"];
                let may_move = marks[PROVISIONED_BY] == LOCAL_PROVISIONER
                    && marks[SWITCHING].is_string()
                    && get(spec(new), "local").is_some();
                if !may_move && !equivalent(&source(new), &source(old)) {
                    let detail = "spec.persistentvolumesource is immutable after creation";
                    errors.forbidden(&SPEC.field("persistentvolumesource"), detail);
                }
                let mode = |volume| get(spec(volume), "volumeMode");
                errors.immutable(&SPEC.field("volumeMode"), mode(new), mode(old));
                let nodes = |volume| get(spec(volume), "nodeAffinity");
                if !may_move && nodes(old).is_some() {
                    errors.immutable(&Path::root("nodeAffinity"), nodes(new), nodes(old));
                }
            },
            cells: volume_cells,
            warnings: |volume| match text(spec(volume), "persistentVolumeReclaimPolicy") {
                "Recycle" => vec![RECYCLE_DEPRECATED.into()],
                _ => Vec::new(),
            },
            selectable: |volume| vec![object::name(volume).into()],
            ..Rules::default()
        })
}

fn default_phase(object: &mut Value) {
    if let Some(status) = child(object, "status") {
        default_to(status, "phase", "Pending");
    }
}

fn default_volume(volume: &mut Value) {
    default_phase(volume);
    let Some(spec) = child(volume, "spec") else { return };
    default_to(spec, "persistentVolumeReclaimPolicy", "Retain");
    default_to(spec, "volumeMode", "Filesystem");
    if let Some(path) = existing(spec, "hostPath")
        && get(path, "type").is_none()
    {
        path["type"] = "".into();
    }
    for (source, field, value) in [
        ("iscsi", "iscsiInterface", "default"),
        ("rbd", "pool", "rbd"),
        ("rbd", "user", "admin"),
        ("rbd", "keyring", "/etc/ceph/keyring"),
        ("scaleIO", "fsType", "xfs"),
        ("scaleIO", "storageMode", "ThinProvisioned"),
    ] {
        if let Some(source) = existing(spec, source) {
            default_to(source, field, value);
        }
    }
}

/// `None` if the volume lacks the annotation.
fn standby_roles(volume: &Value) -> Option<serde_json::Result<Roles>> {
    volume["metadata"]["annotations"][ROLES].as_str().map(serde_json::from_str)
}

/// Without its roles, a volume with a standby copy would be treated as a plain one.
fn check_standby_roles(errors: &mut ErrorList, volume: &Value) {
    if let Some(Err(error)) = standby_roles(volume) {
        errors.invalid(&ANNOTATIONS.key(ROLES), annotation(volume, ROLES), error.to_string());
    }
}

/// Nodes ignore roles of an earlier epoch than they know, so they would no longer agree with the cluster on the primary.
/// Stored roles that do not parse have no epoch, and can be replaced or removed.
fn check_standby_epoch(errors: &mut ErrorList, new: &Value, old: &Value) {
    let Some(Ok(stored)) = standby_roles(old) else { return };
    let path = ANNOTATIONS.key(ROLES);
    match standby_roles(new) {
        None if stored.standby.is_some() => {
            errors.forbidden(&path, "may not be removed while the volume has a standby");
        }
        Some(Ok(roles)) if roles.epoch < stored.epoch => {
            let detail =
                format!("the epoch may not decrease from {} to {}", stored.epoch, roles.epoch);
            errors.forbidden(&path, detail);
        }
        _ => {}
    }
}

fn check_volume(errors: &mut ErrorList, volume: &Value) {
    check_standby_roles(errors, volume);
    let spec = spec(volume);
    let path = SPEC.field("accessModes");
    if len(spec, "accessModes") == 0 {
        errors.required(&path, "");
    }
    access_modes(errors, &path, spec);
    capacity(errors, spec);
    let policy = text(spec, "persistentVolumeReclaimPolicy");
    if !policy.is_empty() && !RECLAIM_POLICIES.contains(&policy) {
        errors.not_supported(
            &SPEC.field("persistentVolumeReclaimPolicy"),
            policy,
            RECLAIM_POLICIES,
        );
    }
    let mut sources = 0;
    for (kind, source) in fields(spec) {
        if NO_SOURCES.contains(&kind.as_str()) || source.is_null() {
            continue;
        }
        sources += 1;
        let path = SPEC.field(kind);
        if sources > 1 {
            errors.forbidden(&path, "may not specify more than 1 volume type");
        } else {
            pod::validate_volume_source(errors, &path, kind, source);
        }
    }
    if sources == 0 {
        errors.required(&SPEC, "must specify a volume type");
    }
    if let Some(csi) = get(spec, "csi") {
        let path = SPEC.field("csi");
        errors.required_fields(&path, csi, &["volumeHandle"]);
        for (key, secret) in fields(csi)
            .filter(|(key, _)| key.ends_with("SecretRef") && *key != "nodeStageSecretRef")
        {
            errors.required_fields(&path.field(key), secret, &["name", "namespace"]);
        }
    }
    let path = SPEC.field("nodeAffinity");
    match get(spec, "nodeAffinity").map(|affinity| get(affinity, "required")) {
        Some(Some(selector)) => pod::node_selector(errors, &path.field("required"), selector),
        Some(None) => {
            errors.required(&path.field("required"), "must specify required node constraints");
        }
        None if get(spec, "local").is_some() => {
            errors.required(&path, "Local volume requires node affinity");
        }
        None => {}
    }
    if get(spec, "hostPath").is_some_and(|p| text(p, "path") == "/") && policy == "Recycle" {
        let detail = "may not be 'recycle' for a hostPath mount of '/'";
        errors.forbidden(&SPEC.field("persistentVolumeReclaimPolicy"), detail);
    }
    class_and_mode(errors, &SPEC, spec);
}

fn access_modes(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let mut alone = false;
    for (_, mode) in items(spec, "accessModes") {
        let mode = mode.as_str().unwrap_or("");
        if !ACCESS_MODES.contains(&mode) {
            errors.not_supported(path, mode, ACCESS_MODES);
        }
        alone |= mode == "ReadWriteOncePod";
    }
    if alone && len(spec, "accessModes") > 1 {
        errors.forbidden(path, "may not use ReadWriteOncePod with other access modes");
    }
}

fn capacity(errors: &mut ErrorList, spec: &Value) {
    let path = SPEC.field("capacity");
    let capacity = get(spec, "capacity").unwrap_or(&Value::Null);
    let entries = len(spec, "capacity");
    if entries == 0 {
        errors.required(&path, "");
    }
    if get(capacity, "storage").is_none() || entries > 1 {
        errors.not_supported(&path, &capacity.to_string(), &["storage"]);
    }
    for (name, amount) in fields(capacity) {
        positive(errors, &path.key(name), amount);
    }
}

fn positive(errors: &mut ErrorList, path: &Path<'_>, amount: &Value) {
    if pod::quantity(amount).is_some_and(|q| q.is_negative() || q.is_zero()) {
        errors.invalid(path, amount.clone(), "must be greater than zero");
    }
}

fn class_and_mode(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let class = text(spec, "storageClassName");
    if !class.is_empty() {
        errors.each(&path.field("storageClassName"), class, names::dns_subdomain(class));
    }
    if let Some(mode) = get(spec, "volumeMode").and_then(Value::as_str)
        && !VOLUME_MODES.contains(&mode)
    {
        errors.not_supported(&path.field("volumeMode"), mode, VOLUME_MODES);
    }
}

/// The class of a volume or claim. The deprecated annotation takes precedence.
fn class_of(object: &Value) -> &str {
    match annotation(object, OLD_CLASS) {
        "" => text(spec(object), "storageClassName"),
        class => class,
    }
}

/// The short forms of access modes, in upstream's order.
fn modes(object: &Value) -> String {
    let has = |mode: &str| items(object, "accessModes").any(|(_, m)| m == mode);
    let short = [
        ("ReadWriteOnce", "RWO"),
        ("ReadOnlyMany", "ROX"),
        ("ReadWriteMany", "RWX"),
        ("ReadWriteOncePod", "RWOP"),
    ];
    let known: Vec<&str> = short.iter().filter(|(m, _)| has(m)).map(|(_, s)| *s).collect();
    known.join(",")
}

fn phase(object: &Value) -> &str {
    if is_terminating(object) { "Terminating" } else { text(status(object), "phase") }
}

fn volume_cells(volume: &Value, _now: Timestamp) -> Vec<Value> {
    let spec = spec(volume);
    let status = status(volume);
    let claim = match get(spec, "claimRef") {
        Some(claim) => format!("{}/{}", text(claim, "namespace"), text(claim, "name")),
        None => String::new(),
    };
    vec![
        get(spec, "capacity").map_or("", |c| text(c, "storage")).into(),
        modes(spec).into(),
        text(spec, "persistentVolumeReclaimPolicy").into(),
        phase(volume).into(),
        claim.into(),
        class_of(volume).into(),
        or_unset(text(spec, "volumeAttributesClassName")),
        text(status, "reason").into(),
        or_unset(text(spec, "volumeMode")),
    ]
}

fn claim() -> Kind {
    define::<PersistentVolumeClaim>()
        .returns_deleted_object()
        .short_names(&["pvc"])
        .columns(&[
            ("Name", "string", 0),
            ("Status", "string", 0),
            ("Volume", "string", 0),
            ("Capacity", "string", 0),
            ("Access Modes", "string", 0),
            ("StorageClass", "string", 0),
            ("VolumeAttributesClass", "string", 0),
            ("Age", "string", 0),
            ("VolumeMode", "string", 1),
        ])
        .selectable(&["name"])
        .status()
        .rules(Rules {
            default: |claim| {
                default_phase(claim);
                if let Some(spec) = child(claim, "spec") {
                    default_claim_spec(spec);
                }
            },
            status: |_| json!({"phase": "Pending"}),
            create: |claim| {
                if let Some(spec) = existing(claim, "spec") {
                    same_sources(spec);
                }
            },
            update: |new, old| {
                // A manifest that sets one of the two fields can be applied again.
                if get(spec(old), "dataSourceRef").is_some() {
                    same_sources(&mut new["spec"]);
                }
            },
            check: |errors, claim| validate_claim_spec(errors, &SPEC, spec(claim)),
            check_change: changed_claim,
            cells: claim_cells,
            selectable: |claim| vec![object::name(claim).into()],
            ..Rules::default()
        })
}

/// Defaults the spec of a claim or claim template.
pub(super) fn default_claim_spec(spec: &mut Value) {
    default_to(spec, "volumeMode", "Filesystem");
}

/// Keeps `dataSource` and its successor `dataSourceRef` in sync, where `dataSource` can express the same.
fn same_sources(spec: &mut Value) {
    // Charts render `dataSource: {}` for no source.
    if unset(&spec["dataSource"], "kind") && unset(&spec["dataSource"], "name") {
        remove(spec, "dataSource");
    }
    match (get(spec, "dataSource").cloned(), get(spec, "dataSourceRef").cloned()) {
        (Some(source), None) => spec["dataSourceRef"] = source,
        (None, Some(mut source)) if text(&source, "namespace").is_empty() => {
            remove(&mut source, "namespace");
            spec["dataSource"] = source;
        }
        _ => {}
    }
}

/// Validates the spec of a claim or claim template.
pub(super) fn validate_claim_spec(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let list = path.field("accessModes");
    if len(spec, "accessModes") == 0 {
        errors.required(&list, "at least 1 access mode is required");
    }
    if let Some(selector) = get(spec, "selector") {
        metadata::label_selector(errors, &path.field("selector"), selector);
    }
    access_modes(errors, &list, spec);
    let resources = path.field("resources");
    match get(spec, "resources").and_then(|r| get(r, "requests")).and_then(|r| get(r, "storage")) {
        None => errors.required(&resources.key("storage"), ""),
        Some(amount) => positive(errors, &resources.key("storage"), amount),
    }
    class_and_mode(errors, path, spec);
    data_sources(errors, path, spec);
}

fn data_sources(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    for key in ["dataSource", "dataSourceRef"] {
        let Some(source) = get(spec, key) else { continue };
        let path = path.field(key);
        let kind = text(source, "kind");
        errors.required_fields(&path, source, &["name", "kind"]);
        if unset(source, "apiGroup") && kind != "PersistentVolumeClaim" {
            let detail = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
            errors.invalid(&path, kind, detail);
        }
    }
    if let (Some(old), Some(new)) = (get(spec, "dataSource"), get(spec, "dataSourceRef"))
        && !equivalent(old, new)
    {
        errors.invalid(&path.field("dataSource"), old.clone(), "must match dataSourceRef");
    }
}

fn changed_claim(errors: &mut ErrorList, new: &Value, old: &Value) {
    let bound = text(status(old), "phase") == "Bound";
    let mut now = spec(new).clone();
    let mut before = spec(old).clone();
    if text(&before, "volumeName").is_empty() {
        remove(&mut now, "volumeName");
        remove(&mut before, "volumeName");
    }
    // A claim that waits for a default class gets it later.
    if get(&before, "storageClassName").is_none() && annotation(old, OLD_CLASS).is_empty() {
        remove(&mut now, "storageClassName");
    }
    let is_conversion = crate::claims::is_conversion(new, old);
    if is_conversion {
        remove(&mut now, "storageClassName");
        remove(&mut before, "storageClassName");
    }
    if bound {
        for spec in [&mut now, &mut before] {
            if let Some(resources) = existing(spec, "resources") {
                remove(resources, "requests");
            }
        }
    }
    for spec in [&mut now, &mut before] {
        remove(spec, "volumeAttributesClassName");
    }
    if !equivalent(&now, &before) {
        errors.forbidden(&SPEC, IMMUTABLE_CLAIM_SPEC);
    }
    let storage = |claim: &Value| -> Option<Quantity> {
        let requests = get(get(spec(claim), "resources")?, "requests")?;
        pod::quantity(get(requests, "storage")?)
    };
    let has = get(status(old), "capacity").and_then(|c| pod::quantity(get(c, "storage")?));
    // A pending expansion may be reduced, as long as the request stays above the current capacity.
    if bound
        && let Some(now) = storage(new)
        && let Some(before) = storage(old)
        && now < before
        && !is_conversion
        && has.is_some_and(|has| now <= has)
    {
        let resources = SPEC.field("resources");
        let requests = resources.field("requests");
        let detail = "field can not be less than status.capacity";
        errors.forbidden(&requests.field("storage"), detail);
    }
}

fn claim_cells(claim: &Value, _now: Timestamp) -> Vec<Value> {
    let spec = spec(claim);
    let status = status(claim);
    let volume = text(spec, "volumeName");
    let (capacity, modes) = match volume {
        "" => ("", String::new()),
        _ => (get(status, "capacity").map_or("", |c| text(c, "storage")), modes(status)),
    };
    vec![
        phase(claim).into(),
        volume.into(),
        capacity.into(),
        modes.into(),
        class_of(claim).into(),
        or_unset(text(spec, "volumeAttributesClassName")),
        or_unset(text(spec, "volumeMode")),
    ]
}
