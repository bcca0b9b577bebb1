//! The registry entries for Dynamic Resource Allocation: DeviceClass, ResourceClaim, ResourceClaimTemplate and
//! ResourceSlice.

use super::access::{
    child, default_to, equivalent, existing, fields, get, int, items, items_mut, len, text,
};
use super::builder::define;
use super::field::{ErrorList, Path};
use super::print::or_unset;
use super::rules::{Rules, spec, status};
use super::{Kind, metadata, names, pod};
use crate::cel::device::{Selector, version};
use crate::object::is_terminating;
use k8s_openapi::api::resource::v1::{
    DeviceClass, ResourceClaim, ResourceClaimTemplate, ResourceSlice,
};
use serde_json::Value;

const SPEC: Path<'static> = Path::root("spec");
const ALLOCATION_MODES: &[&str] = &["All", "ExactCount"];
const MAX_REQUESTS: usize = 32;
const MAX_SUBREQUESTS: usize = 8;
const MAX_EXPRESSION_LEN: usize = 10 * 1024;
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
            check: |errors, object| {
                let list = SPEC.field("selectors");
                selectors(errors, &list, spec(object));
                configurations(errors, &SPEC, spec(object));
            },
            // Only a warning: drivers' Helm charts set it, and their classes still work for claims.
            warnings: |object| {
                let warning = "spec.extendedResourceName is not supported: pods get these devices by resourceClaims only";
                get(spec(object), "extendedResourceName").map(|_| warning.into()).into_iter().collect()
            },
            ..Rules::default()
        })
}

/// Validates that each selector has an expression that compiles.
fn selectors(errors: &mut ErrorList, list: &Path<'_>, of: &Value) {
    if len(of, "selectors") > MAX_REQUESTS {
        errors.too_many(list, len(of, "selectors"), MAX_REQUESTS);
    }
    for (index, selector) in items(of, "selectors") {
        let path = list.index(index);
        let cel = path.field("cel");
        let path = cel.field("expression");
        match get(selector, "cel").map(|cel| text(cel, "expression")) {
            None => errors.required(&cel, ""),
            Some("") => errors.required(&path, ""),
            Some(long) if long.len() > MAX_EXPRESSION_LEN => {
                errors.too_long(&path, MAX_EXPRESSION_LEN)
            }
            Some(expression) => {
                if let Err(why) = Selector::compile(expression) {
                    errors.invalid(&path, expression, why);
                }
            }
        }
    }
}

fn configurations(errors: &mut ErrorList, path: &Path<'_>, of: &Value) {
    let list = path.field("config");
    for (index, config) in items(of, "config") {
        let item = list.index(index);
        let path = item.field("opaque");
        let Some(opaque) = get(config, "opaque") else {
            errors.required(&path, "");
            continue;
        };
        errors.required_fields(&path, opaque, &["driver"]);
        if !opaque["parameters"].is_object() {
            errors.required(&path.field("parameters"), "must be a JSON object");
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
            check: |errors, object| check_claim(errors, &SPEC, spec(object)),
            check_change: fixed_spec,
            check_status,
            cells: |object, _| vec![state(object).into()],
            ..Rules::default()
        })
}

fn check_status(errors: &mut ErrorList, new: &Value, old: &Value) {
    let root = Path::root("status");
    let path = root.field("reservedFor");
    let count = len(status(new), "reservedFor");
    let now = get(status(new), "allocation");
    let before = get(status(old), "allocation");
    if count > MAX_CONSUMERS {
        errors.too_many(&path, count, MAX_CONSUMERS);
    }
    for (index, consumer) in items(status(new), "reservedFor") {
        errors.required_fields(&path.index(index), consumer, &["resource", "name", "uid"]);
    }
    errors.unique_items(&path, status(new), "reservedFor");
    let allocation = root.field("allocation");
    let devices = allocation.field("devices");
    for (index, result) in items(&status(new)["allocation"]["devices"], "results") {
        let keys = ["request", "driver", "pool", "device"];
        let path = devices.field("results");
        errors.required_fields(&path.index(index), result, &keys);
        let request = text(result, "request").split('/').next();
        if !items(&new["spec"]["devices"], "requests")
            .any(|(_, r)| Some(text(r, "name")) == request)
        {
            let detail = "must be the name of a request in the claim";
            errors.invalid(&path.index(index).field("request"), result["request"].clone(), detail);
        }
    }
    if count > 0 && now.is_none() {
        errors.forbidden(&path, "may not be specified when `allocated` is not set");
    }
    let is_old = |one: &Value| items(status(old), "reservedFor").any(|(_, other)| other == one);
    if is_terminating(old) && !items(status(new), "reservedFor").all(|(_, one)| is_old(one)) {
        errors.forbidden(&path, "new entries may not be added while `deletionTimestamp` is set");
    }
    if now.is_some() && before.is_some() {
        errors.immutable(&root.field("allocation"), now, before);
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
    errors: &mut ErrorList,
    path: &Path<'_>,
    object: &'a Value,
    seen: &mut Vec<&'a str>,
) {
    let path = path.field("name");
    let name = text(object, "name");
    if name.is_empty() {
        errors.required(&path, "");
    } else {
        errors.each(&path, name, names::dns_label(name));
    }
    if seen.contains(&name) {
        errors.duplicate(&path, name);
    }
    seen.push(name);
}

fn check_claim(errors: &mut ErrorList, path: &Path<'_>, spec: &Value) {
    let path = path.field("devices");
    let list = path.field("requests");
    let devices = get(spec, "devices").unwrap_or(&Value::Null);
    if len(devices, "requests") > MAX_REQUESTS {
        errors.too_many(&list, len(devices, "requests"), MAX_REQUESTS);
    }
    let mut seen = Vec::new();
    for (index, request) in items(devices, "requests") {
        let path = list.index(index);
        unique_name(errors, &path, request, &mut seen);
        match (get(request, "exactly"), len(request, "firstAvailable")) {
            (None, 0) => {
                let detail = "exactly one of `exactly` or `firstAvailable` is required";
                errors.required(&path, detail);
            }
            (Some(_), 1..) => {
                let detail = "exactly one of `exactly` or `firstAvailable` is required";
                errors.invalid(&path, request.clone(), detail);
            }
            (Some(exact), 0) => check_request(errors, &path.field("exactly"), exact),
            (None, count) => {
                let list = path.field("firstAvailable");
                let mut seen = Vec::new();
                if count > MAX_SUBREQUESTS {
                    errors.too_many(&list, count, MAX_SUBREQUESTS);
                }
                for (at, one) in items(request, "firstAvailable") {
                    unique_name(errors, &list.index(at), one, &mut seen);
                    check_request(errors, &list.index(at), one);
                }
            }
        }
    }
    for key in ["constraints", "config"] {
        let list = path.field(key);
        if len(devices, key) > MAX_REQUESTS {
            errors.too_many(&list, len(devices, key), MAX_REQUESTS);
        }
        for (index, entry) in items(devices, key) {
            check_references(errors, &list.index(index), entry, devices);
        }
    }
    configurations(errors, &path, devices);
    for (index, constraint) in items(devices, "constraints") {
        check_constraint(errors, &path.field("constraints").index(index), constraint);
    }
}

/// A constraint or configuration refers to `REQUEST` or `REQUEST/SUBREQUEST`.
fn check_references(errors: &mut ErrorList, path: &Path<'_>, entry: &Value, devices: &Value) {
    fn named<'a>(of: &'a Value, list: &str, name: &str) -> Option<&'a Value> {
        items(of, list).map(|(_, one)| one).find(|one| text(one, "name") == name)
    }
    errors.unique_items(&path.field("requests"), entry, "requests");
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
            errors.invalid(&path.field("requests").index(index), reference, detail);
        }
    }
}

fn check_constraint(errors: &mut ErrorList, path: &Path<'_>, constraint: &Value) {
    let detail = "exactly one of `matchAttribute` or `distinctAttribute` is required";
    let key = match (get(constraint, "matchAttribute"), get(constraint, "distinctAttribute")) {
        (Some(_), None) => "matchAttribute",
        (None, Some(_)) => "distinctAttribute",
        (None, None) => return errors.required(path, detail),
        (Some(_), Some(_)) => return errors.invalid(path, constraint.clone(), detail),
    };
    let name = text(constraint, key);
    if name.split_once('/').is_none_or(|(domain, id)| domain.is_empty() || id.is_empty()) {
        errors.invalid(&path.field(key), name, "must be a domain and a name separated by '/'");
    }
}

fn check_request(errors: &mut ErrorList, path: &Path<'_>, request: &Value) {
    let class = text(request, "deviceClassName");
    if class.is_empty() {
        errors.required(&path.field("deviceClassName"), "");
    } else {
        errors.each(&path.field("deviceClassName"), class, names::dns_subdomain(class));
    }
    selectors(errors, &path.field("selectors"), request);
    let list = path.field("tolerations");
    for (index, toleration) in items(request, "tolerations") {
        let path = list.index(index);
        errors.optional_name(&path, toleration, "key", names::label_key);
        errors.optional_enum(&path, toleration, "operator", &["Equal", "Exists"]);
        errors.optional_enum(&path, toleration, "effect", &["NoExecute", "NoSchedule", "None"]);
    }
    let count = int(request, "count").unwrap_or(0);
    match text(request, "allocationMode") {
        "All" if count != 0 => {
            let detail = "must not be specified when allocationMode is 'All'";
            errors.invalid(&path.field("count"), count, detail);
        }
        "ExactCount" if count <= 0 => {
            errors.invalid(&path.field("count"), count, "must be greater than zero");
        }
        "All" | "ExactCount" => {}
        other => errors.not_supported(&path.field("allocationMode"), other, ALLOCATION_MODES),
    }
}

fn fixed_spec(errors: &mut ErrorList, new: &Value, old: &Value) {
    if !equivalent(spec(new), spec(old)) {
        errors.invalid(&SPEC, spec(new).clone(), "field is immutable");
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
            check: |errors, object| {
                let claim = get(spec(object), "spec").unwrap_or(&Value::Null);
                metadata::template(errors, &SPEC, spec(object));
                check_claim(errors, &SPEC.field("spec"), claim);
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
            check_change: |errors, new, old| {
                let now = spec(new);
                let before = spec(old);
                for key in ["driver", "nodeName"] {
                    errors.immutable(&SPEC.field(key), get(now, key), get(before, key));
                }
                let pool = |of: &Value| get(of, "pool").and_then(|p| get(p, "name")).cloned();
                let path = SPEC.field("pool");
                let now = pool(now);
                let before = pool(before);
                errors.immutable(&path.field("name"), now.as_ref(), before.as_ref());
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

fn check_slice(errors: &mut ErrorList, object: &Value) {
    let spec = spec(object);
    let driver = text(spec, "driver");
    if driver.is_empty() {
        errors.required(&SPEC.field("driver"), "");
    } else {
        errors.each(&SPEC.field("driver"), driver, names::dns_subdomain(driver));
    }
    let pool_path = SPEC.field("pool");
    let pool = get(spec, "pool").unwrap_or(&Value::Null);
    let name = text(pool, "name");
    if name.is_empty() {
        errors.required(&pool_path.field("name"), "");
    }
    if int(pool, "resourceSliceCount").unwrap_or(0) <= 0 {
        let count = int(pool, "resourceSliceCount").unwrap_or(0);
        let path = pool_path.field("resourceSliceCount");
        errors.invalid(&path, count, "must be greater than zero");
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
        0 => errors.required(&SPEC, detail),
        1 => {}
        _ => errors.invalid(&SPEC, spec.clone(), detail),
    }
    if let Some(selector) = get(spec, "nodeSelector") {
        pod::node_selector(errors, &SPEC.field("nodeSelector"), selector);
    }
    let list = SPEC.field("devices");
    if len(spec, "devices") > MAX_DEVICES {
        errors.too_many(&list, len(spec, "devices"), MAX_DEVICES);
    }
    let mut seen = Vec::new();
    for (index, device) in items(spec, "devices") {
        let path = list.index(index);
        unique_name(errors, &path, device, &mut seen);
        let places = ["nodeName", "nodeSelector", "allNodes"];
        if spec["perDeviceNodeSelection"] != true {
            let detail = "can only be set if `perDeviceNodeSelection` is set to true";
            errors.forbidden_fields(&path, device, &places, detail);
        } else if places.iter().filter(|key| get(device, key).is_some()).count() != 1 {
            errors.required(
                &path,
                "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required",
            );
        }
        for (name, attribute) in fields(&device["attributes"]) {
            check_attribute(errors, &path.field("attributes").key(name), attribute);
        }
    }
}

fn check_attribute(errors: &mut ErrorList, path: &Path<'_>, attribute: &Value) {
    if fields(attribute).filter(|(_, value)| !value.is_null()).count() != 1 {
        errors.invalid(path, attribute.clone(), "exactly one value must be specified");
    }
    if let Some(text) = attribute["version"].as_str().filter(|text| version(text).is_none()) {
        errors.invalid(
            &path.field("version"),
            text,
            "must be a semantic version (semver.org 2.0.0)",
        );
    }
}
