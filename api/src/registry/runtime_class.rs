//! The registry entry of RuntimeClass.

use super::access::{get, text};
use super::builder::define;
use super::field::{ErrorList, Path};
use super::rules::Rules;
use super::{Kind, metadata, names, pod};
use k8s_openapi::api::node::v1::RuntimeClass;
use serde_json::Value;

pub(super) fn entries() -> Vec<Kind> {
    vec![
        define::<RuntimeClass>()
            .needs_revision()
            .columns(&[("Name", "string", 0), ("Handler", "string", 0), ("Age", "string", 0)])
            .rules(Rules {
                check,
                check_change: |errors, new, old| {
                    let path = Path::root("handler");
                    errors.immutable(&path, get(new, "handler"), get(old, "handler"));
                },
                cells: |object, _| vec![text(object, "handler").into()],
                ..Rules::default()
            }),
    ]
}

fn check(errors: &mut ErrorList, object: &Value) {
    let handler = text(object, "handler");
    errors.each(&Path::root("handler"), handler, names::dns_label(handler));
    if let Some(overhead) = get(object, "overhead") {
        let path = Path::root("overhead");
        let fixed = path.field("podFixed");
        let amounts = get(overhead, "podFixed").unwrap_or(&Value::Null);
        for (name, amount) in super::access::fields(amounts) {
            if pod::quantity(amount).is_some_and(|q| q.is_negative()) {
                let detail = "must be greater than or equal to 0";
                errors.invalid(&fixed.key(name), amount.clone(), detail);
            }
        }
    }
    if let Some(scheduling) = get(object, "scheduling") {
        let path = Path::root("scheduling");
        let labels = get(scheduling, "nodeSelector");
        metadata::labels(errors, &path.field("nodeSelector"), labels);
        pod::tolerations(errors, &path.field("tolerations"), scheduling);
        errors.unique_items(&path.field("tolerations"), scheduling, "tolerations");
    }
}
