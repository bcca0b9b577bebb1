//! Removes the values from Secrets before they enter the journal.
//!
//! Only fields that are known to be harmless are kept. Annotations lose their values as well, because tools copy the
//! data or its hash into them. The journal records the names of the values that changed, and nothing derived from a
//! value.

use crate::object::{NewObject, Object};
use rkube_api::meta::LAST_APPLIED;
use serde_json::{Map, Value, json};

const KEPT_FIELDS: [&str; 6] = ["apiVersion", "kind", "metadata", "type", "immutable", "data"];
const DATA: &str = "/data";
const ANNOTATIONS: &str = "/metadata/annotations";

/// A parsed Secret.
pub(super) struct Secret<'a> {
    object: &'a Object,
    value: Value,
}

impl<'a> Secret<'a> {
    pub(super) fn parse(object: &'a Object) -> Self {
        let mut fields: Map<_, _> = serde_json::from_slice(&object.json()).unwrap_or_default();
        fields.retain(|name, _| KEPT_FIELDS.contains(&name.as_str()));
        let mut value = Value::Object(fields);
        if !value["metadata"].is_object() {
            value["metadata"] = json!({});
        }
        value["metadata"]["name"] = json!(&*object.key.name);
        if let Some(Value::Object(annotations)) = value.pointer_mut(ANNOTATIONS) {
            annotations.retain(|name, _| name != LAST_APPLIED);
        }
        Self { object, value }
    }

    /// The keys, and the annotations, that have another value in `after`.
    pub(super) fn changed(&self, after: &Secret<'_>) -> [Vec<String>; 2] {
        [DATA, ANNOTATIONS].map(|path| {
            let old = self.value.pointer(path).and_then(Value::as_object).into_iter().flatten();
            let new = |name: &str| after.value.pointer(path)?.get(name);
            let changed = old.filter(|(name, old)| new(name).is_some_and(|new| new != *old));
            changed.map(|(name, _)| name.clone()).collect()
        })
    }

    /// The Secret without its values.
    pub(super) fn redacted(mut self) -> Object {
        for path in [DATA, ANNOTATIONS] {
            match self.value.pointer_mut(path) {
                Some(Value::Object(values)) => values.values_mut().for_each(|v| *v = json!("")),
                Some(other) => *other = Value::Null,
                None => {}
            }
        }
        let Object { key, header, created_revision, revision, .. } = self.object;
        let new = NewObject::encode(&self.value, header.clone());
        let new = new.expect("the value is an object whose metadata has a name");
        Object::place(key.clone(), &new, *created_revision, *revision)
    }
}
