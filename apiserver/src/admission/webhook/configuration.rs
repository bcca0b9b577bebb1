//! What the webhook and policy plugins share about the API objects that configure them.

use parking_lot::Mutex;
use rkube_store::Object;
use std::sync::Arc;

/// The API group of webhook configurations, policies and their bindings.
pub const GROUP: &str = "admissionregistration.k8s.io";

/// The webhooks or policies that were parsed from a list of stored objects.
pub struct ConfigurationCache<T>(Mutex<Parsed<T>>);

struct Parsed<T> {
    /// The name and revision of each stored object.
    sources: Vec<(String, u64)>,
    items: Arc<Vec<T>>,
}

impl<T> Default for ConfigurationCache<T> {
    fn default() -> Self {
        ConfigurationCache(Mutex::new(Parsed { sources: Vec::new(), items: Arc::default() }))
    }
}

impl<T> ConfigurationCache<T> {
    /// Returns the cached items. Calls `parse` first if an object was added, changed or removed since the last call.
    pub fn get_or_parse<'a>(
        &self,
        objects: impl IntoIterator<Item = &'a Arc<Object>>,
        parse: impl FnOnce() -> Vec<T>,
    ) -> Arc<Vec<T>> {
        let mut sources = Vec::new();
        for object in objects {
            sources.push((object.key.name.to_string(), object.revision));
        }
        let mut cached = self.0.lock();
        if cached.sources != sources {
            *cached = Parsed { sources, items: Arc::new(parse()) };
        }
        Arc::clone(&cached.items)
    }
}
