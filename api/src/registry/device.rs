//! Devices that pods claim: DeviceClass, ResourceClaim, ResourceClaimTemplate and ResourceSlice.

use super::access::{
    child, default_to, equivalent, existing, fields, get, int, items, items_mut, len, text,
};
use super::builder::define;
use super::fault::{Faults, Path};
use super::print::or_unset;
use super::rules::{Rules, is_terminating, spec, status};
use super::{Kind, metadata, names, pod};
use crate::cel::device::{Selector, version};
use k8s_openapi::api::resource::v1::{
    DeviceClass, ResourceClaim, ResourceClaimTemplate, ResourceSlice,
};
use serde_json::Value;

const SPEC: Path<'static> = Path::root("spec");
const MODES: &[&str] = &["All", "ExactCount"];
const MAX_REQUESTS: usize = 32;
const MAX_SUBREQUESTS: usize = 8;
const MAX_EXPRESSION: usize = 10 * 1024;
const MAX_DEVICES: usize = 128;
const MAX_CONSUMERS: usize = 256;

pub(super) fn entries() -> Vec<Kind> {
    vec![class(), claim(), claim_template(), slice()]
}

fn class() -> Kind {
    define::<DeviceClass>()
        .columns(&[("Name", "string", 0), ("Age", "string", 0)])
        .generation()
        .rules(Rules {
            check: |faults, object| {
                let list = SPEC.field("selectors");
                selectors(faults, &list, spec(object));
                configurations(faults, &SPEC, spec(object));
            },
            // Only a warning: drivers' Helm charts set it, and their classes still work for claims.
            warnings: |object| {
                let warning = "spec.extendedResourceName is not supported: pods get these devices by resourceClaims only";
                get(spec(object), "extendedResourceName").map(|_| warning.into()).into_iter().collect()
            },
            ..Rules::default()
        })
}

/// Each selector has an expression that compiles.
fn selectors(faults: &mut Faults, list: &Path<'_>, of: &Value) {
    if len(of, "selectors") > MAX_REQUESTS {
        faults.too_many(list, len(of, "selectors"), MAX_REQUESTS);
    }
    for (index, selector) in items(of, "selectors") {
        let path = list.index(index);
        let cel = path.field("cel");
        let path = cel.field("expression");
        match get(selector, "cel").map(|cel| text(cel, "expression")) {
            None => faults.required(&cel, ""),
            Some("") => faults.required(&path, ""),
            Some(long) if long.len() > MAX_EXPRESSION => faults.too_long(&path, MAX_EXPRESSION),
            Some(expression) => {
                if let Err(why) = Selector::compile(expression) {
                    faults.invalid(&path, expression, why);
                }
            }
        }
    }
}

fn configurations(faults: &mut Faults, path: &Path<'_>, of: &Value) {
    let list = path.field("config");
    for (index, config) in items(of, "config") {
        let item = list.index(index);
        let path = item.field("opaque");
        let Some(opaque) = get(config, "opaque") else {
            faults.required(&path, "");
            continue;
        };
        faults.required_fields(&path, opaque, &["driver"]);
        if !opaque["parameters"].is_object() {
            faults.required(&path.field("parameters"), "must be a JSON object");
        }
    }
}

fn claim() -> Kind {
    define::<ResourceClaim>()
        .columns(&[("Name", "string", 0), ("State", "string", 0), ("Age", "string", 0)])
        .status_ignoring(&["metadata", "spec"])
        .rules(Rules {
            default: |object| {
                if let Some(spec) = existing(object, "spec") {
                    default_claim(spec);
                }
            },
            check: |faults, object| check_claim(faults, &SPEC, spec(object)),
            check_change: fixed_spec,
            check_status,
            cells: |object, _| vec![state(object).into()],
            ..Rules::default()
        })
}

fn check_status(faults: &mut Faults, new: &Value, old: &Value) {
    let root = Path::root("status");
    let (path, count) = (root.field("reservedFor"), len(status(new), "reservedFor"));
    let (now, before) = (get(status(new), "allocation"), get(status(old), "allocation"));
    if count > MAX_CONSUMERS {
        faults.too_many(&path, count, MAX_CONSUMERS);
    }
    for (index, consumer) in items(status(new), "reservedFor") {
        faults.required_fields(&path.index(index), consumer, &["resource", "name", "uid"]);
    }
    faults.unique_items(&path, status(new), "reservedFor");
    let allocation = root.field("allocation");
    let devices = allocation.field("devices");
    for (index, result) in items(&status(new)["allocation"]["devices"], "results") {
        let keys = ["request", "driver", "pool", "device"];
        let path = devices.field("results");
        faults.required_fields(&path.index(index), result, &keys);
        let request = text(result, "request").split('/').next();
        if !items(&new["spec"]["devices"], "requests")
            .any(|(_, r)| Some(text(r, "name")) == request)
        {
            let detail = "must be the name of a request in the claim";
            faults.invalid(&path.index(index).field("request"), result["request"].clone(), detail);
        }
    }
    if count > 0 && now.is_none() {
        faults.forbidden(&path, "may not be specified when `allocated` is not set");
    }
    let is_old = |one: &Value| items(status(old), "reservedFor").any(|(_, other)| other == one);
    if is_terminating(old) && !items(status(new), "reservedFor").all(|(_, one)| is_old(one)) {
        faults.forbidden(&path, "new entries may not be added while `deletionTimestamp` is set");
    }
    if now.is_some() && before.is_some() {
        faults.immutable(&root.field("allocation"), now, before);
    }
}

fn default_claim(spec: &mut Value) {
    let Some(devices) = existing(spec, "devices") else { return };
    for request in items_mut(devices, "requests") {
        if let Some(exact) = existing(request, "exactly") {
            default_request(exact);
        }
        for one in items_mut(request, "firstAvailable") {
            default_request(one);
        }
    }
}

fn default_request(request: &mut Value) {
    default_to(request, "allocationMode", "ExactCount");
    if text(request, "allocationMode") == "ExactCount" {
        default_to(request, "count", 1);
    }
    for toleration in items_mut(request, "tolerations") {
        default_to(toleration, "operator", "Equal");
    }
}

/// Validates that `name` is a DNS label and unique in its list.
pub(super) fn unique_name<'a>(
    faults: &mut Faults,
    path: &Path<'_>,
    object: &'a Value,
    seen: &mut Vec<&'a str>,
) {
    let (path, name) = (path.field("name"), text(object, "name"));
    if name.is_empty() {
        faults.required(&path, "");
    } else {
        faults.each(&path, name, names::dns_label(name));
    }
    if seen.contains(&name) {
        faults.duplicate(&path, name);
    }
    seen.push(name);
}

fn check_claim(faults: &mut Faults, path: &Path<'_>, spec: &Value) {
    let path = path.field("devices");
    let list = path.field("requests");
    let devices = get(spec, "devices").unwrap_or(&Value::Null);
    if len(devices, "requests") > MAX_REQUESTS {
        faults.too_many(&list, len(devices, "requests"), MAX_REQUESTS);
    }
    let mut seen = Vec::new();
    for (index, request) in items(devices, "requests") {
        let path = list.index(index);
        unique_name(faults, &path, request, &mut seen);
        match (get(request, "exactly"), len(request, "firstAvailable")) {
            (None, 0) => {
                let detail = "exactly one of `exactly` or `firstAvailable` is required";
                faults.required(&path, detail);
            }
            (Some(_), 1..) => {
                let detail = "exactly one of `exactly` or `firstAvailable` is required";
                faults.invalid(&path, request.clone(), detail);
            }
            (Some(exact), 0) => check_request(faults, &path.field("exactly"), exact),
            (None, count) => {
                let (list, mut seen) = (path.field("firstAvailable"), Vec::new());
                if count > MAX_SUBREQUESTS {
                    faults.too_many(&list, count, MAX_SUBREQUESTS);
                }
                for (at, one) in items(request, "firstAvailable") {
                    unique_name(faults, &list.index(at), one, &mut seen);
                    check_request(faults, &list.index(at), one);
                }
            }
        }
    }
    for key in ["constraints", "config"] {
        let list = path.field(key);
        if len(devices, key) > MAX_REQUESTS {
            faults.too_many(&list, len(devices, key), MAX_REQUESTS);
        }
        for (index, entry) in items(devices, key) {
            check_references(faults, &list.index(index), entry, devices);
        }
    }
    configurations(faults, &path, devices);
    for (index, constraint) in items(devices, "constraints") {
        check_constraint(faults, &path.field("constraints").index(index), constraint);
    }
}

/// A constraint or configuration refers to `REQUEST` or `REQUEST/SUBREQUEST`.
fn check_references(faults: &mut Faults, path: &Path<'_>, entry: &Value, devices: &Value) {
    fn named<'a>(of: &'a Value, list: &str, name: &str) -> Option<&'a Value> {
        items(of, list).map(|(_, one)| one).find(|one| text(one, "name") == name)
    }
    faults.unique_items(&path.field("requests"), entry, "requests");
    for (index, reference) in items(entry, "requests") {
        let reference = reference.as_str().unwrap_or_default();
        let found = match reference.split_once('/') {
            Some((request, sub)) => {
                named(devices, "requests", request).and_then(|r| named(r, "firstAvailable", sub))
            }
            None => named(devices, "requests", reference),
        };
        if found.is_none() {
            let detail = "must be the name of a request in the claim, or of a request and a subrequest separated by '/'";
            faults.invalid(&path.field("requests").index(index), reference, detail);
        }
    }
}

fn check_constraint(faults: &mut Faults, path: &Path<'_>, constraint: &Value) {
    let detail = "exactly one of `matchAttribute` or `distinctAttribute` is required";
    let key = match (get(constraint, "matchAttribute"), get(constraint, "distinctAttribute")) {
        (Some(_), None) => "matchAttribute",
        (None, Some(_)) => "distinctAttribute",
        (None, None) => return faults.required(path, detail),
        (Some(_), Some(_)) => return faults.invalid(path, constraint.clone(), detail),
    };
    let name = text(constraint, key);
    if name.split_once('/').is_none_or(|(domain, id)| domain.is_empty() || id.is_empty()) {
        faults.invalid(&path.field(key), name, "must be a domain and a name separated by '/'");
    }
}

fn check_request(faults: &mut Faults, path: &Path<'_>, request: &Value) {
    let class = text(request, "deviceClassName");
    if class.is_empty() {
        faults.required(&path.field("deviceClassName"), "");
    } else {
        faults.each(&path.field("deviceClassName"), class, names::dns_subdomain(class));
    }
    selectors(faults, &path.field("selectors"), request);
    let list = path.field("tolerations");
    for (index, toleration) in items(request, "tolerations") {
        let path = list.index(index);
        faults.optional_name(&path, toleration, "key", names::label_key);
        faults.optional_enum(&path, toleration, "operator", &["Equal", "Exists"]);
        faults.optional_enum(&path, toleration, "effect", &["NoExecute", "NoSchedule", "None"]);
    }
    let count = int(request, "count").unwrap_or(0);
    match text(request, "allocationMode") {
        "All" if count != 0 => {
            let detail = "must not be specified when allocationMode is 'All'";
            faults.invalid(&path.field("count"), count, detail);
        }
        "ExactCount" if count <= 0 => {
            faults.invalid(&path.field("count"), count, "must be greater than zero");
        }
        "All" | "ExactCount" => {}
        other => faults.not_supported(&path.field("allocationMode"), other, MODES),
    }
}

fn fixed_spec(faults: &mut Faults, new: &Value, old: &Value) {
    if !equivalent(spec(new), spec(old)) {
        faults.invalid(&SPEC, spec(new).clone(), "field is immutable");
    }
}

/// The `State` column of a claim.
fn state(object: &Value) -> String {
    let status = status(object);
    let mut words = Vec::new();
    let leaving = is_terminating(object);
    if leaving {
        words.push("deleted");
    }
    if get(status, "allocation").is_some() {
        words.push("allocated");
        if len(status, "reservedFor") > 0 {
            words.push("reserved");
        }
    } else if !leaving {
        words.push("pending");
    }
    words.join(",")
}

fn claim_template() -> Kind {
    define::<ResourceClaimTemplate>().columns(&[("Name", "string", 0), ("Age", "string", 0)]).rules(
        Rules {
            default: |object| {
                if let Some(template) = child(object, "spec") {
                    child(template, "metadata");
                    if let Some(spec) = existing(template, "spec") {
                        default_claim(spec);
                    }
                }
            },
            check: |faults, object| {
                let claim = get(spec(object), "spec").unwrap_or(&Value::Null);
                metadata::template(faults, &SPEC, spec(object));
                check_claim(faults, &SPEC.field("spec"), claim);
            },
            check_change: fixed_spec,
            ..Rules::default()
        },
    )
}

fn slice() -> Kind {
    define::<ResourceSlice>()
        .columns(&[
            ("Name", "string", 0),
            ("Node", "string", 0),
            ("Driver", "string", 0),
            ("Pool", "string", 0),
            ("Age", "string", 0),
        ])
        .selectable(&["spec.nodeName", "spec.driver"])
        .generation()
        .rules(Rules {
            check: check_slice,
            check_change: |faults, new, old| {
                let (now, before) = (spec(new), spec(old));
                for key in ["driver", "nodeName"] {
                    faults.immutable(&SPEC.field(key), get(now, key), get(before, key));
                }
                let pool = |of: &Value| get(of, "pool").and_then(|p| get(p, "name")).cloned();
                let path = SPEC.field("pool");
                let (now, before) = (pool(now), pool(before));
                faults.immutable(&path.field("name"), now.as_ref(), before.as_ref());
            },
            cells: |object, _| {
                let spec = spec(object);
                vec![
                    or_unset(text(spec, "nodeName")),
                    text(spec, "driver").into(),
                    get(spec, "pool").map_or("", |p| text(p, "name")).into(),
                ]
            },
            selectable: |object| {
                let spec = spec(object);
                vec![text(spec, "nodeName").into(), text(spec, "driver").into()]
            },
            ..Rules::default()
        })
}

fn check_slice(faults: &mut Faults, object: &Value) {
    let spec = spec(object);
    let driver = text(spec, "driver");
    if driver.is_empty() {
        faults.required(&SPEC.field("driver"), "");
    } else {
        faults.each(&SPEC.field("driver"), driver, names::dns_subdomain(driver));
    }
    let pool_path = SPEC.field("pool");
    let pool = get(spec, "pool").unwrap_or(&Value::Null);
    let name = text(pool, "name");
    if name.is_empty() {
        faults.required(&pool_path.field("name"), "");
    }
    if int(pool, "resourceSliceCount").unwrap_or(0) <= 0 {
        let count = int(pool, "resourceSliceCount").unwrap_or(0);
        let path = pool_path.field("resourceSliceCount");
        faults.invalid(&path, count, "must be greater than zero");
    }
    let places = [
        !text(spec, "nodeName").is_empty(),
        get(spec, "nodeSelector").is_some(),
        spec["allNodes"] == true,
        spec["perDeviceNodeSelection"] == true,
    ];
    let set = places.iter().filter(|p| **p).count();
    let detail = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    match set {
        0 => faults.required(&SPEC, detail),
        1 => {}
        _ => faults.invalid(&SPEC, spec.clone(), detail),
    }
    if let Some(selector) = get(spec, "nodeSelector") {
        pod::node_selector(faults, &SPEC.field("nodeSelector"), selector);
    }
    let list = SPEC.field("devices");
    if len(spec, "devices") > MAX_DEVICES {
        faults.too_many(&list, len(spec, "devices"), MAX_DEVICES);
    }
    let mut seen = Vec::new();
    for (index, device) in items(spec, "devices") {
        let path = list.index(index);
        unique_name(faults, &path, device, &mut seen);
        let places = ["nodeName", "nodeSelector", "allNodes"];
        if spec["perDeviceNodeSelection"] != true {
            let detail = "can only be set if `perDeviceNodeSelection` is set to true";
            faults.forbidden_fields(&path, device, &places, detail);
        } else if places.iter().filter(|key| get(device, key).is_some()).count() != 1 {
            faults.required(
                &path,
                "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required",
            );
        }
        for (name, attribute) in fields(&device["attributes"]) {
            check_attribute(faults, &path.field("attributes").key(name), attribute);
        }
    }
}

fn check_attribute(faults: &mut Faults, path: &Path<'_>, attribute: &Value) {
    if fields(attribute).filter(|(_, value)| !value.is_null()).count() != 1 {
        faults.invalid(path, attribute.clone(), "exactly one value must be specified");
    }
    if let Some(text) = attribute["version"].as_str().filter(|text| version(text).is_none()) {
        faults.invalid(
            &path.field("version"),
            text,
            "must be a semantic version (semver.org 2.0.0)",
        );
    }
}
