//! Validation of `meta.v1.Condition`, the condition type that newer kinds share.

use super::access::{get, int, items, text};
use super::field::{ErrorList, Path};
use super::names;
use serde_json::Value;

const STATUSES: &[&str] = &["False", "True", "Unknown"];
const MAX_REASON_LEN: usize = 1024;
const MAX_MESSAGE_LEN: usize = 32 * 1024;

/// Validates the conditions of a status.
pub(super) fn check(errors: &mut ErrorList, path: &Path<'_>, status: &Value) {
    let mut seen = Vec::new();
    for (index, condition) in items(status, "conditions") {
        let path = path.index(index);
        let kind = text(condition, "type");
        let reason = text(condition, "reason");
        if seen.contains(&kind) {
            errors.duplicate(&path.field("type"), kind);
        }
        seen.push(kind);
        errors.each(&path.field("type"), kind, names::label_key(kind));
        let state = text(condition, "status");
        if !STATUSES.contains(&state) {
            errors.not_supported(&path.field("status"), state, STATUSES);
        }
        if int(condition, "observedGeneration").is_some_and(|generation| generation < 0) {
            let value = condition["observedGeneration"].clone();
            let path = path.field("observedGeneration");
            errors.invalid(&path, value, "must be greater than or equal to zero");
        }
        if get(condition, "lastTransitionTime").is_none() {
            errors.required(&path.field("lastTransitionTime"), "must be set");
        }
        if reason.is_empty() {
            errors.required(&path.field("reason"), "must be set");
        } else {
            errors.each(&path.field("reason"), reason, names::condition_reason(reason));
        }
        for (field, max) in [("reason", MAX_REASON_LEN), ("message", MAX_MESSAGE_LEN)] {
            if text(condition, field).len() > max {
                errors.too_long(&path.field(field), max);
            }
        }
    }
}
