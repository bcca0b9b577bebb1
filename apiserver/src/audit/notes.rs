//! The annotations and object name that handlers add to a request's audit events.

use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A request extension. The default value, for a request that is not audited, discards everything.
#[derive(Clone, Default)]
pub struct AuditContext(Option<Arc<Mutex<Recorded>>>);

#[derive(Default)]
struct Recorded {
    annotations: BTreeMap<String, String>,
    name: String,
}

impl AuditContext {
    pub(super) fn enabled() -> Self {
        AuditContext(Some(Arc::default()))
    }

    /// Whether the request is audited, so that computing annotations is worthwhile.
    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Adds an annotation. The first value of a key wins, so that a webhook cannot overwrite the server's annotations.
    pub fn annotate(&self, key: &str, value: &str) {
        if let Some(noted) = &self.0 {
            noted.lock().annotations.entry(key.into()).or_insert_with(|| value.into());
        }
    }

    /// Records the object's name, which the path of a create does not contain.
    pub fn name(&self, name: &str) {
        if let Some(noted) = &self.0 {
            name.clone_into(&mut noted.lock().name);
        }
    }

    pub(super) fn write_into(&self, event: &mut Value) {
        let Some(noted) = &self.0 else { return };
        let noted = noted.lock();
        for (key, value) in &noted.annotations {
            event["annotations"][key] = value.as_str().into();
        }
        if event["verb"] == "create" && !noted.name.is_empty() {
            event["objectRef"]["name"] = noted.name.as_str().into();
        }
    }
}
