//! Pure helpers shared by several controllers: owners, pod conditions, names and patches.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::core::v1::PodCondition,
    apimachinery::pkg::{
        apis::meta::v1::{ObjectMeta, OwnerReference, Time},
        util::intstr::IntOrString,
    },
};
use rkube_api::percent;
use rkube_runtime::Pod;
use serde::Serialize;
use serde_json::{Map, Value};

pub use rkube_runtime::is_terminal;

/// The object's uid, or an empty string if it has none yet.
pub fn uid(meta: &ObjectMeta) -> &str {
    meta.uid.as_deref().unwrap_or("")
}

/// The object's name, or an empty string if it has none yet.
pub fn name(meta: &ObjectMeta) -> &str {
    meta.name.as_deref().unwrap_or("")
}

/// The namespace, empty for cluster-scoped objects.
pub fn namespace(meta: &ObjectMeta) -> &str {
    meta.namespace.as_deref().unwrap_or("")
}

/// A reference that makes `owner` the controller of an object.
pub fn controlled_by(owner: &ObjectMeta, api_version: &str, kind: &str) -> OwnerReference {
    OwnerReference {
        api_version: api_version.into(),
        kind: kind.into(),
        name: name(owner).into(),
        uid: uid(owner).into(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    }
}

/// Truncates to whole seconds, the precision of API timestamps.
pub fn seconds(at: Timestamp) -> Time {
    Time(rkube_runtime::clock::whole_seconds(at))
}

/// Converts seconds from a spec to a duration.
pub fn spec_seconds(seconds: i64) -> SignedDuration {
    SignedDuration::from_secs(seconds)
}

/// `at` plus `by`, saturating at `Timestamp::MAX`.
pub fn after(at: Timestamp, by: SignedDuration) -> Timestamp {
    at.saturating_add(by).unwrap_or(Timestamp::MAX)
}

/// The pod's condition of this type.
pub fn pod_condition<'a>(pod: &'a Pod, condition: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.as_ref()?.iter().find(|c| c.type_ == condition)
}

/// A pod's phase, empty before the kubelet or the API server has set one.
pub fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|s| s.phase.as_deref()).unwrap_or("")
}

/// Whether the pod counts as a replica: neither terminal nor being deleted.
pub fn is_active(pod: &Pod) -> bool {
    !is_terminal(pod) && pod.metadata.deletion_timestamp.is_none()
}

/// Whether the pod is being deleted and is not terminal yet.
pub fn is_terminating(pod: &Pod) -> bool {
    !is_terminal(pod) && pod.metadata.deletion_timestamp.is_some()
}

/// Whether the pod's `Ready` condition is true.
pub fn is_ready(pod: &Pod) -> bool {
    pod_condition(pod, "Ready").is_some_and(|c| c.status == "True")
}

/// The time at which a pod becomes available, after being ready for `min_ready_seconds`. `None` if it is not ready.
pub fn available_at(pod: &Pod, min_ready_seconds: i32) -> Option<Timestamp> {
    let ready = pod_condition(pod, "Ready").filter(|c| c.status == "True")?;
    if min_ready_seconds == 0 {
        return Some(Timestamp::MIN);
    }
    let since = ready.last_transition_time.as_ref()?.0;
    Some(after(since, spec_seconds(min_ready_seconds.into())))
}

/// Resolves an absolute number or a percentage of `total`, rounding up if `up` is set and down otherwise.
pub fn count_of(value: &IntOrString, total: i32, up: bool) -> i32 {
    match value {
        IntOrString::Int(n) => (*n).max(0),
        IntOrString::String(text) => percent::share(percent::parse(text).unwrap_or(0), total, up),
    }
}

/// 32-bit FNV-1a.
pub fn fnv32<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u32 {
    let bytes = parts.into_iter().flatten();
    bytes.fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

/// The alphabet of generated names: no vowels, so that no words are formed, and no confusable characters.
const NAME_ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";

/// Encodes a number as at most ten characters that are safe in a name.
pub fn letters_of(number: u32) -> String {
    number
        .to_string()
        .bytes()
        .map(|b| char::from(NAME_ALPHABET[usize::from(b) % NAME_ALPHABET.len()]))
        .collect()
}

/// A five-letter suffix derived from a number, like the one that API servers append for `generateName`.
pub fn suffix_of(mut number: u32) -> String {
    let mut suffix = String::with_capacity(5);
    for _ in 0..5 {
        suffix.push(char::from(NAME_ALPHABET[(number % 27) as usize]));
        number /= 27;
    }
    suffix
}

/// Appends a suffix to `base`, truncating `base` so that the result fits a DNS label.
pub fn generated_name(base: &str, suffix: &str) -> String {
    let max_len = 63 - 1 - suffix.len();
    let cut = base.char_indices().map(|(i, _)| i).find(|i| *i >= max_len).unwrap_or(base.len());
    format!("{}-{suffix}", base[..cut].trim_end_matches(['-', '.']))
}

/// The JSON merge patch that turns `old` into `new`.
pub fn merge_diff(old: &Value, new: &Value) -> Value {
    let (Value::Object(old), Value::Object(new)) = (old, new) else { return new.clone() };
    let mut patch = Map::new();
    for key in old.keys().filter(|key| !new.contains_key(*key)) {
        patch.insert(key.clone(), Value::Null);
    }
    for (key, value) in new {
        match old.get(key) {
            Some(before) if before == value => {}
            Some(before) => {
                patch.insert(key.clone(), merge_diff(before, value));
            }
            None => {
                patch.insert(key.clone(), value.clone());
            }
        }
    }
    Value::Object(patch)
}

/// The merge patch between two typed values; `None` if they are equal.
pub fn typed_diff<T: Serialize>(old: Option<&T>, new: &T) -> Option<Value> {
    // Typed API structs have string keys and finite numbers, so they always serialize.
    let json = |value: &T| serde_json::to_value(value).unwrap_or_default();
    let old = old.map(json).unwrap_or_else(|| Value::Object(Map::new()));
    let patch = merge_diff(&old, &json(new));
    patch.as_object().is_some_and(|fields| !fields.is_empty()).then_some(patch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn merge_diff_contains_only_changed_fields() {
        let old = json!({"a": 1, "b": {"c": 1, "d": 2}, "e": [1], "gone": 1});
        let new = json!({"a": 1, "b": {"c": 1, "d": 3}, "e": [1, 2], "n": 0});
        let patch = merge_diff(&old, &new);
        assert_eq!(patch, json!({"b": {"d": 3}, "e": [1, 2], "gone": null, "n": 0}));
    }

    #[test]
    fn generated_names_fit_a_dns_label_and_have_no_vowels() {
        let name = generated_name(&"a".repeat(80), "bcdfg");
        assert_eq!(name.len(), 63);
        assert_eq!(generated_name("web-1-", "xx"), "web-1-xx");
        assert_eq!(letters_of(4_294_967_295).len(), 10);
        assert!(!suffix_of(123_456).contains(['a', 'e', 'i', 'o', 'u']));
        assert_ne!(suffix_of(1), suffix_of(2));
    }

    #[test]
    fn fnv32_matches_known_values() {
        assert_eq!(fnv32([b"foobar".as_slice()]), 0xbf9c_f968);
        assert_eq!(fnv32([b"foo".as_slice(), b"bar".as_slice()]), 0xbf9c_f968);
    }
}
