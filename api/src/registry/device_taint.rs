//! The registry entry of DeviceTaintRule.

use super::access::{default_to, existing, get, len, text};
use super::builder::define;
use super::field::{ErrorList, Path};
use super::rules::{Rules, spec, status};
use super::{Kind, conditions, names};
use crate::meta::metadata_str;
use k8s_openapi::api::resource::v1::DeviceTaintRule;
use serde_json::Value;

const SPEC: Path<'static> = Path::root("spec");
const EFFECTS: &[&str] = &["NoExecute", "NoSchedule", "None"];
const MAX_CONDITIONS: usize = 8;
const MAX_DRIVER_NAME_LEN: usize = 63;

pub(super) fn entries() -> Vec<Kind> {
    vec![
        define::<DeviceTaintRule>()
            .idle("evict pods that already use the devices")
            .columns(&[("Name", "string", 0), ("Age", "string", 0)])
            .generation()
            .status_ignoring(&["metadata", "spec"])
            .rules(Rules {
                identify: |rule| {
                    let created = metadata_str(rule, "creationTimestamp").to_owned();
                    set_time(rule, &created);
                },
                update: |new, old| set_time(new, added(old)),
                check,
                check_status: |errors, new, _| {
                    let path = Path::root("status");
                    let count = len(status(new), "conditions");
                    conditions::check(errors, &path.field("conditions"), status(new));
                    if count > MAX_CONDITIONS {
                        errors.too_many(&path.field("conditions"), count, MAX_CONDITIONS);
                    }
                },
                ..Rules::default()
            }),
    ]
}

/// When the taint was added.
fn added(rule: &Value) -> &str {
    get(spec(rule), "taint").map_or("", |taint| text(taint, "timeAdded"))
}

/// Sets `timeAdded` if the client did not.
fn set_time(rule: &mut Value, time: &str) {
    let taint = existing(rule, "spec").and_then(|spec| existing(spec, "taint"));
    if let Some(taint) = taint
        && !time.is_empty()
    {
        default_to(taint, "timeAdded", time);
    }
}

fn check(errors: &mut ErrorList, rule: &Value) {
    if let Some(selector) = get(spec(rule), "deviceSelector") {
        check_selector(errors, &SPEC.field("deviceSelector"), selector);
    }
    let path = SPEC.field("taint");
    let taint = get(spec(rule), "taint").unwrap_or(&Value::Null);
    let key = text(taint, "key");
    let value = text(taint, "value");
    let effect = text(taint, "effect");
    errors.each(&path.field("key"), key, names::label_key(key));
    errors.each(&path.field("value"), value, names::label_value(value));
    match effect {
        "" => errors.required(&path.field("effect"), ""),
        _ => errors.one_of(&path.field("effect"), effect, EFFECTS),
    }
}

fn check_selector(errors: &mut ErrorList, path: &Path<'_>, selector: &Value) {
    if get(selector, "driver").is_some() {
        let path = path.field("driver");
        let driver = text(selector, "driver");
        match driver {
            "" => errors.required(&path, ""),
            _ if driver.len() > MAX_DRIVER_NAME_LEN => errors.too_long(&path, MAX_DRIVER_NAME_LEN),
            _ => errors.each(&path, driver, names::dns_subdomain(driver)),
        }
    }
    if get(selector, "pool").is_some() {
        let path = path.field("pool");
        let pool = text(selector, "pool");
        match pool {
            "" => errors.required(&path, ""),
            _ => pool
                .split('/')
                .for_each(|part| errors.each(&path, part, names::dns_subdomain(part))),
        }
    }
    if get(selector, "device").is_some() {
        let device = text(selector, "device");
        errors.each(&path.field("device"), device, names::dns_label(device));
    }
}
