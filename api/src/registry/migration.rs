//! The registry entry of StorageVersionMigration.

use super::access::{equivalent, get, text};
use super::builder::define;
use super::conditions;
use super::field::{ErrorList, Path};
use super::rules::{Rules, condition, spec, status};
use super::{Kind, names};
use k8s_openapi::api::storagemigration::v1::StorageVersionMigration;
use serde_json::Value;

const SPEC: Path<'static> = Path::root("spec");
const STATUS: Path<'static> = Path::root("status");

pub(super) fn entries() -> Vec<Kind> {
    vec![
        define::<StorageVersionMigration>()
            .needs_revision()
            .idle("rewrite the objects")
            .columns(&[("Name", "string", 0), ("Resource", "string", 0)])
            .status_ignoring(&["metadata", "spec"])
            .rules(Rules {
                check,
                check_change: |errors, new, old| {
                    if !equivalent(spec(new), spec(old)) {
                        errors.invalid(&SPEC, spec(new).clone(), "field is immutable");
                    }
                },
                check_status,
                cells: |object, _| vec![resource(object).into()],
                ..Rules::default()
            }),
    ]
}

fn check(errors: &mut ErrorList, object: &Value) {
    let path = SPEC.field("resource");
    let (group, plural) = names_of(object);
    if plural.is_empty() {
        errors.required(&path.field("resource"), "resource is required to be set");
    } else {
        errors.each(&path.field("resource"), plural, names::dns_label(plural));
    }
    if !group.is_empty() {
        errors.each(&path.field("group"), group, names::dns_subdomain(group));
    }
}

fn names_of(object: &Value) -> (&str, &str) {
    let resource = get(spec(object), "resource").unwrap_or(&Value::Null);
    (text(resource, "group"), text(resource, "resource"))
}

/// The qualified name of the resource to migrate, such as `deployments.apps`.
fn resource(object: &Value) -> String {
    match names_of(object) {
        ("", plural) => plural.into(),
        (group, plural) => format!("{plural}.{group}"),
    }
}

fn check_status(errors: &mut ErrorList, new: &Value, old: &Value) {
    conditions::check(errors, &STATUS.field("conditions"), status(new));
    let path = STATUS.field("resourceVersion");
    let now = text(status(new), "resourceVersion");
    let before = text(status(old), "resourceVersion");
    if !now.bytes().all(|b| b.is_ascii_digit()) {
        errors.invalid(&path, now, format!("resource version is not well formed: {now}"));
    }
    if !before.is_empty() && now != before {
        errors.invalid(&path, now, "field is immutable");
    }
    let holds = |object: &Value, kind: &str| condition(object, kind) == "True";
    let done = holds(new, "Succeeded");
    let failed = holds(new, "Failed");
    let running = holds(new, "Running");
    for (wrong, detail) in [
        (done && failed, "Both success and failed conditions cannot be true at the same time"),
        (done && running, "Running condition cannot be true when success condition is true"),
        (failed && running, "Running condition cannot be true when failed condition is true"),
        (
            holds(old, "Succeeded") && !done,
            "Success condition cannot be set to false once it is true",
        ),
        (
            holds(old, "Failed") && !failed,
            "Failed condition cannot be set to false once it is true",
        ),
    ] {
        if wrong {
            let all = get(status(new), "conditions").cloned().unwrap_or_default();
            errors.invalid(&STATUS.field("conditions"), all, detail);
        }
    }
}
