//! Validates a pod's volumes.

use super::container::{field_ref, resource_ref};
use crate::registry::access::{fields, get, int, items, text};
use crate::registry::field::{ErrorList, Path};
use crate::registry::volume::validate_claim_spec;
use crate::registry::{metadata, names};
use serde_json::Value;
use std::collections::{HashMap, HashSet};

/// The valid volumes of a pod by name.
pub(super) type Volumes<'a> = HashMap<&'a str, &'a Value>;

const FILE_FIELDS: &[&str] = &[
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
];
/// The required fields of each volume type. rkube cannot mount most of these types, and validates nothing else about
/// them.
const REQUIRED_FIELDS: &[(&str, &[&str])] = &[
    ("awsElasticBlockStore", &["volumeID"]),
    ("azureDisk", &["diskName", "diskURI"]),
    ("azureFile", &["secretName", "shareName"]),
    ("cephfs", &["monitors"]),
    ("cinder", &["volumeID"]),
    ("csi", &["driver"]),
    ("flexVolume", &["driver"]),
    ("gcePersistentDisk", &["pdName"]),
    ("gitRepo", &["repository"]),
    ("glusterfs", &["endpoints", "path"]),
    ("iscsi", &["targetPortal", "iqn"]),
    ("local", &["path"]),
    ("nfs", &["server", "path"]),
    ("persistentVolumeClaim", &["claimName"]),
    ("photonPersistentDisk", &["pdID"]),
    ("portworxVolume", &["volumeID"]),
    ("quobyte", &["registry", "volume"]),
    ("rbd", &["monitors", "image"]),
    ("scaleIO", &["gateway", "system", "volumeName"]),
    ("storageos", &["volumeName"]),
    ("vsphereVolume", &["volumePath"]),
];
const INVALID_FILE_MODE: &str = "must be a number between 0 and 0777 (octal), both inclusive";
const HOST_PATH_TYPES: &[&str] = &[
    "",
    "BlockDevice",
    "CharDevice",
    "Directory",
    "DirectoryOrCreate",
    "File",
    "FileOrCreate",
    "Socket",
];

/// Validates a pod's volumes and returns the valid ones.
pub(super) fn volumes<'a>(
    errors: &mut ErrorList,
    path: &Path<'_>,
    spec: &'a Value,
    is_pod: bool,
) -> Volumes<'a> {
    let mut valid = Volumes::new();
    for (index, volume) in items(spec, "volumes") {
        let path = path.index(index);
        let before = errors.0.len();
        source(errors, &path, volume);
        if let Some(image) = get(volume, "image")
            && is_pod
        {
            errors.required_fields(&path.field("image"), image, &["reference"]);
        }
        let name = text(volume, "name");
        if name.is_empty() {
            errors.required(&path.field("name"), "");
        } else {
            errors.each(&path.field("name"), name, names::dns_label(name));
        }
        if valid.contains_key(name) {
            errors.duplicate(&path.field("name"), name);
        }
        if errors.0.len() == before {
            valid.insert(name, volume);
        }
    }
    valid
}

fn source(errors: &mut ErrorList, path: &Path<'_>, volume: &Value) {
    let mut seen = 0;
    // The common sources are checked in upstream's order; the others follow in key order.
    const CHECKED_FIRST: [&str; 2] = ["emptyDir", "hostPath"];
    let early = CHECKED_FIRST.iter().filter_map(|kind| get(volume, kind).map(|s| (*kind, s)));
    let late = fields(volume)
        .filter(|(kind, source)| {
            *kind != "name" && !source.is_null() && !CHECKED_FIRST.contains(&kind.as_str())
        })
        .map(|(kind, source)| (kind.as_str(), source));
    for (kind, source) in early.chain(late) {
        seen += 1;
        let path = path.field(kind);
        if seen > 1 {
            errors.forbidden(&path, "may not specify more than 1 volume type");
        } else {
            one_source(errors, &path, kind, source);
        }
    }
    if seen == 0 {
        errors.required(path, "must specify a volume type");
    }
}

/// Validates a volume source of the given type, as far as rkube checks that type.
pub(in crate::registry) fn one_source(
    errors: &mut ErrorList,
    path: &Path<'_>,
    kind: &str,
    source: &Value,
) {
    let required = REQUIRED_FIELDS.iter().find(|(name, _)| *name == kind);
    errors.required_fields(path, source, required.map_or(&[], |(_, keys)| keys));
    match kind {
        "emptyDir" => empty_dir(errors, path, source),
        "hostPath" => host_path(errors, path, source),
        "configMap" => keyed(errors, path, source, "name"),
        "secret" => keyed(errors, path, source, "secretName"),
        "downwardAPI" => {
            mode(errors, &path.field("defaultMode"), int(source, "defaultMode"));
            downward(errors, path, source);
        }
        "projected" => projected(errors, path, source),
        "local" => no_backsteps(errors, &path.field("path"), text(source, "path")),
        "nfs" if !matches!(text(source, "path").chars().next(), None | Some('/')) => {
            errors.invalid(&path.field("path"), text(source, "path"), "must be an absolute path");
        }
        "csi" => {
            if let Some(secret) = get(source, "nodePublishSecretRef") {
                errors.required_fields(&path.field("nodePublishSecretRef"), secret, &["name"]);
            }
        }
        "ephemeral" => {
            let path = path.field("volumeClaimTemplate");
            let Some(template) = get(source, "volumeClaimTemplate") else {
                return errors.required(&path, "");
            };
            metadata::template(errors, &path, template);
            validate_claim_spec(errors, &path.field("spec"), &template["spec"]);
        }
        "fc" if get(source, "targetWWNs").is_some() == get(source, "wwids").is_some() => {
            let detail = "must specify either targetWWNs or wwids, but not both";
            errors.required(&path.field("targetWWNs"), detail);
        }
        "flocker" if fields(source).count() != 1 => {
            errors.required(path, "one of datasetName and datasetUUID is required");
        }
        "image" => errors.one_of(
            &path.field("pullPolicy"),
            text(source, "pullPolicy"),
            &["Always", "IfNotPresent", "Never"],
        ),
        _ => {}
    }
}

fn empty_dir(errors: &mut ErrorList, path: &Path<'_>, source: &Value) {
    let limit = get(source, "sizeLimit").and_then(super::resources::quantity);
    if limit.is_some_and(|l| l.is_negative()) {
        errors.forbidden(
            &path.field("sizeLimit"),
            "SizeLimit field must be a valid resource quantity",
        );
    }
    let medium = text(source, "medium");
    if !matches!(medium, "" | "Memory") && !medium.starts_with("HugePages") {
        errors.not_supported(&path.field("medium"), medium, &["", "HugePages", "Memory"]);
    }
}

fn host_path(errors: &mut ErrorList, path: &Path<'_>, source: &Value) {
    let at = text(source, "path");
    if at.is_empty() {
        return errors.required(&path.field("path"), "");
    }
    no_backsteps(errors, &path.field("path"), at);
    let kind = text(source, "type");
    if !HOST_PATH_TYPES.contains(&kind) {
        errors.not_supported(&path.field("type"), kind, HOST_PATH_TYPES);
    }
}

/// Checks that a path has no `..` components.
pub(super) fn no_backsteps(errors: &mut ErrorList, path: &Path<'_>, at: &str) {
    if at.split('/').any(|step| step == "..") {
        errors.invalid(path, at, "must not contain '..'");
    }
}

fn keyed(errors: &mut ErrorList, path: &Path<'_>, source: &Value, name: &str) {
    if text(source, name).is_empty() {
        errors.required(&path.field(name), "");
    }
    mode(errors, &path.field("defaultMode"), int(source, "defaultMode"));
    key_paths(errors, path, source);
}

fn key_paths(errors: &mut ErrorList, path: &Path<'_>, source: &Value) {
    let list = path.field("items");
    for (index, item) in items(source, "items") {
        let path = list.index(index);
        if text(item, "key").is_empty() {
            errors.required(&path.field("key"), "");
        }
        let at = text(item, "path");
        if at.is_empty() {
            errors.required(&path.field("path"), "");
        } else {
            non_escaping(errors, &path.field("path"), at);
        }
        mode(errors, &path.field("mode"), int(item, "mode"));
    }
}

fn downward(errors: &mut ErrorList, path: &Path<'_>, source: &Value) {
    let list = path.field("items");
    for (index, item) in items(source, "items") {
        let path = list.index(index);
        let at = text(item, "path");
        if at.is_empty() {
            errors.required(&path.field("path"), "");
        } else {
            non_escaping(errors, &path.field("path"), at);
        }
        match (get(item, "fieldRef"), get(item, "resourceFieldRef")) {
            (Some(field), other) => {
                field_ref(errors, &path.field("fieldRef"), field, FILE_FIELDS);
                if other.is_some() {
                    let detail =
                        "fieldRef and resourceFieldRef can not be specified simultaneously";
                    errors.invalid(&path, "resource", detail);
                }
            }
            (None, Some(field)) => {
                resource_ref(errors, &path.field("resourceFieldRef"), field, true);
            }
            (None, None) => {
                errors.required(
                    &path.field("fieldRef"),
                    "one of fieldRef and resourceFieldRef is required",
                );
            }
        }
        mode(errors, &path.field("mode"), int(item, "mode"));
    }
}

fn projected(errors: &mut ErrorList, path: &Path<'_>, source: &Value) {
    mode(errors, &path.field("defaultMode"), int(source, "defaultMode"));
    let list = path.field("sources");
    let mut files = HashSet::new();
    for (index, one) in items(source, "sources") {
        let path = list.index(index);
        let mut seen = 0;
        for (kind, projection) in fields(one).filter(|(_, v)| !v.is_null()) {
            seen += 1;
            let path = path.field(kind);
            if seen > 1 {
                errors.forbidden(&path, "may not specify more than 1 volume type");
                continue;
            }
            for (_, item) in items(projection, "items") {
                if !files.insert(text(item, "path")) {
                    errors.invalid(&path, text(item, "path"), "conflicting duplicate paths");
                }
            }
            match kind.as_str() {
                "configMap" | "secret" => {
                    errors.required_fields(&path, projection, &["name"]);
                    key_paths(errors, &path, projection);
                }
                "downwardAPI" => downward(errors, &path, projection),
                "serviceAccountToken" => token(errors, &path, projection),
                _ => {}
            }
        }
    }
}

fn token(errors: &mut ErrorList, path: &Path<'_>, projection: &Value) {
    let seconds = int(projection, "expirationSeconds").unwrap_or(3600);
    let seconds_path = path.field("expirationSeconds");
    if seconds < 600 {
        errors.invalid(&seconds_path, seconds, "may not specify a duration less than 10 minutes");
    }
    if seconds > 1 << 32 {
        errors.invalid(
            &seconds_path,
            seconds,
            "may not specify a duration larger than 2^32 seconds",
        );
    }
    let at = text(projection, "path");
    if at.is_empty() {
        errors.required(&path.field("path"), "");
    } else {
        non_escaping(errors, &path.field("path"), at);
    }
}

fn mode(errors: &mut ErrorList, path: &Path<'_>, mode: Option<i64>) {
    if let Some(mode) = mode.filter(|m| !(0..=0o777).contains(m)) {
        errors.invalid(path, mode, INVALID_FILE_MODE);
    }
}

/// A relative path without `..` components. An empty path is valid.
pub(super) fn local_path(errors: &mut ErrorList, path: &Path<'_>, at: &str) {
    if at.starts_with('/') {
        errors.invalid(path, at, "must be a relative path");
    }
    if at.split('/').any(|step| step == "..") {
        errors.invalid(path, at, "must not contain '..'");
    }
}

/// Validates a local path that must also not begin with `..`.
fn non_escaping(errors: &mut ErrorList, path: &Path<'_>, at: &str) {
    local_path(errors, path, at);
    if at.starts_with("..") && !at.starts_with("../") {
        errors.invalid(path, at, "must not start with '..'");
    }
}
