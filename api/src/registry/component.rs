//! ComponentStatus: the health of control plane components, computed on request.

use super::Kind;
use super::access::{items, text};
use super::builder::define;
use super::rules::Rules;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ComponentStatus;
use serde_json::Value;

pub(super) fn entries() -> Vec<Kind> {
    vec![
        define::<ComponentStatus>()
            .short_names(&["cs"])
            .computed(&["get", "list"])
            .deprecated("v1 ComponentStatus is deprecated in v1.19+")
            .columns(&[
                ("Name", "string", 0),
                ("Status", "string", 0),
                ("Message", "string", 0),
                ("Error", "string", 0),
            ])
            .rules(Rules { cells, ..Rules::default() }),
    ]
}

fn cells(object: &Value, _now: Timestamp) -> Vec<Value> {
    let healthy = items(object, "conditions").find(|(_, c)| text(c, "type") == "Healthy");
    let Some((_, condition)) = healthy else {
        return vec!["Unknown".into(), "".into(), "".into()];
    };
    let word = if text(condition, "status") == "True" { "Healthy" } else { "Unhealthy" };
    vec![word.into(), text(condition, "message").into(), text(condition, "error").into()]
}
