//! The items of a list, in a form that takes little memory.
//!
//! A pod takes 40 kB as a [`Value`]. Each item is therefore kept as compressed JSON, with the few fields by which rules
//! look it up, and is decoded when a rule reads it. The engine releases decoded items between evaluations.

use rkube_api::object::{claims_of, controller, list, name, namespace, text};
use rkube_api::selector::{LabelSelector, Operator};
use serde_json::Value;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// The index terms of an event, a pod and an Ingress. None of them is a valid label key.
pub const EVENT_SUBJECT: &str = ".involvedObject.name";
pub const EVENT_REASON: &str = ".reason";
pub const POD_CLAIM: &str = ".claimName";
pub const INGRESS_HOST: &str = ".host";

/// This many consecutive items are compressed with the first of them as dictionary. Servers list replicas together.
const ITEMS_PER_BASE: usize = 32;

/// The size of the JSON of the items that are currently decoded.
pub type DecodedBytes = Arc<AtomicUsize>;

pub struct Item {
    pub namespace: Box<str>,
    pub name: Box<str>,
    pub labels: Arc<Value>,
    /// The owner reference of the controller, or null.
    pub controller: Arc<Value>,
    /// The index terms other than labels, as `key=value`.
    terms: Box<[String]>,
    base: Arc<[u8]>,
    compressed: Box<[u8]>,
    length: usize,
    decoded: OnceLock<Box<Value>>,
    decoded_bytes: DecodedBytes,
    likeness: OnceLock<Box<Likeness>>,
}

/// What tells whether one replica can represent another.
pub struct Likeness {
    pub hash: u64,
    /// The creation timestamp.
    pub created: Box<str>,
}

impl Item {
    /// Computes the likeness once, without keeping the object.
    pub fn likeness(&self, compute: fn(&Value) -> Likeness) -> &Likeness {
        self.likeness.get_or_init(|| Box::new(compute(&self.decode())))
    }

    /// The whole object.
    pub fn value(&self) -> &Value {
        self.decoded.get_or_init(|| {
            self.decoded_bytes.fetch_add(self.length, Ordering::Relaxed);
            Box::new(self.decode())
        })
    }

    fn decode(&self) -> Value {
        let json = lz4_flex::block::decompress_with_dict(&self.compressed, self.length, &self.base);
        serde_json::from_slice(&json.expect("compressed here")).expect("serialized here")
    }
}

/// Collects the items of a list, one at a time.
pub struct Builder {
    items: Vec<Item>,
    base: Arc<[u8]>,
    /// The labels and owner references so far, by their JSON, so that replicas share them.
    shared: HashMap<String, Arc<Value>>,
    decoded_bytes: DecodedBytes,
}

impl Builder {
    pub fn new(decoded_bytes: DecodedBytes) -> Self {
        Builder { items: Vec::new(), base: Arc::default(), shared: HashMap::new(), decoded_bytes }
    }

    pub fn push(&mut self, object: &Value) {
        let json = serde_json::to_vec(object).expect("a value has only string keys");
        if self.items.len().is_multiple_of(ITEMS_PER_BASE) {
            self.base = json.as_slice().into();
        }
        let item = Item {
            namespace: namespace(object).into(),
            name: name(object).into(),
            labels: self.share(&object["metadata"]["labels"]),
            controller: self.share(controller(object).unwrap_or(&Value::Null)),
            terms: terms(object).into(),
            base: self.base.clone(),
            compressed: lz4_flex::block::compress_with_dict(&json, &self.base).as_slice().into(),
            length: json.len(),
            decoded: OnceLock::new(),
            decoded_bytes: self.decoded_bytes.clone(),
            likeness: OnceLock::new(),
        };
        self.items.push(item);
    }

    fn share(&mut self, value: &Value) -> Arc<Value> {
        self.shared.entry(value.to_string()).or_insert_with(|| Arc::new(value.clone())).clone()
    }

    pub fn finish(mut self) -> Collection {
        self.items.sort_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
        self.items.shrink_to_fit();
        Collection { items: self.items, ..Collection::empty() }
    }
}

fn terms(object: &Value) -> Vec<String> {
    match text(&object["kind"]) {
        "Event" => vec![
            term(EVENT_SUBJECT, text(&object["involvedObject"]["name"])),
            term(EVENT_REASON, text(&object["reason"])),
        ],
        "Pod" => {
            let mut claims = claims_of(object);
            claims.sort();
            claims.dedup();
            claims.iter().map(|claim| term(POD_CLAIM, claim)).collect()
        }
        "Ingress" => hosts_of(object).iter().map(|host| term(INGRESS_HOST, host)).collect(),
        _ => Vec::new(),
    }
}

/// The hosts of an Ingress. An empty one stands for a rule without a host, or for the default backend.
pub fn hosts_of(ingress: &Value) -> BTreeSet<&str> {
    let fallback = ingress["spec"]["defaultBackend"].is_object().then_some("");
    list(&ingress["spec"]["rules"]).iter().map(|rule| text(&rule["host"])).chain(fallback).collect()
}

fn term(key: &str, value: &str) -> String {
    [key, "=", value].concat()
}

/// The items of a list, sorted by namespace and name.
pub struct Collection {
    items: Vec<Item>,
    /// The positions of the items by `key=value` of each label or other term.
    index: OnceLock<HashMap<String, Vec<usize>>>,
    /// All items, if a rule has read the whole list. They are never released, because such a rule tends to read the
    /// list again for the next object.
    values: OnceLock<Vec<Value>>,
}

impl Collection {
    pub const fn empty() -> Self {
        Collection { items: Vec::new(), index: OnceLock::new(), values: OnceLock::new() }
    }

    /// The items of a namespace, or all items if it is empty or the kind is cluster-scoped.
    pub fn within(&self, namespace: &str) -> &[Item] {
        &self.items[self.range(namespace)]
    }

    /// The whole objects of [`Collection::within`].
    pub fn values(&self, namespace: &str) -> &[Value] {
        let all = self.values.get_or_init(|| self.items.iter().map(Item::decode).collect());
        &all[self.range(namespace)]
    }

    fn range(&self, wanted: &str) -> Range<usize> {
        if wanted.is_empty() || self.items.first().is_some_and(|item| item.namespace.is_empty()) {
            return 0..self.items.len();
        }
        let start = self.items.partition_point(|item| *item.namespace < *wanted);
        start..self.items.partition_point(|item| *item.namespace <= *wanted)
    }

    pub fn find(&self, namespace: &str, name: &str) -> Option<&Value> {
        let items = self.within(namespace);
        Some(items[items.binary_search_by(|item| (*item.name).cmp(name)).ok()?].value())
    }

    pub fn with_term(
        &self,
        key: &str,
        value: &str,
    ) -> impl ExactSizeIterator<Item = &Item> + use<'_> {
        let index = self.index.get_or_init(|| {
            let mut index = HashMap::<String, Vec<usize>>::new();
            for (position, item) in self.items.iter().enumerate() {
                let labels = item.labels.as_object().into_iter().flatten();
                let labels = labels.filter_map(|(key, value)| Some(term(key, value.as_str()?)));
                for term in labels.chain(item.terms.iter().cloned()) {
                    index.entry(term).or_default().push(position);
                }
            }
            index
        });
        let positions = index.get(&term(key, value)).map_or(&[][..], Vec::as_slice);
        positions.iter().map(|position| &self.items[*position])
    }

    pub fn select(&self, within: &str, selector: &LabelSelector) -> Vec<&Item> {
        let exact = selector.requirements().iter().filter(|r| r.operator == Operator::Equals);
        let terms = exact.filter_map(|r| Some(self.with_term(&r.key, r.values.first()?)));
        let mut found: Vec<&Item> = match terms.min_by_key(ExactSizeIterator::len) {
            Some(candidates) => candidates.collect(),
            None => self.within(within).iter().collect(),
        };
        found.retain(|item| {
            (within.is_empty() || [within, ""].contains(&&*item.namespace))
                && selector.matches(&*item.labels)
        });
        found
    }

    /// Drops the decoded form of the items that were read one by one.
    pub fn release(&mut self) {
        self.items.iter_mut().for_each(|item| drop(item.decoded.take()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn replica(index: usize) -> Value {
        let env =
            Vec::from_iter((0..40).map(|i| json!({"name": format!("VARIABLE_{}", i * 7919)})));
        let claim = json!({"persistentVolumeClaim": {"claimName": format!("data-{}", index % 2)}});
        json!({"kind": "Pod", "spec": {"containers": [{"env": env}], "volumes": [claim, claim]},
            "metadata": {"namespace": "ns", "name": format!("web-{index:03}"), "labels": {"app": "web"}}})
    }

    fn replicas(decoded_bytes: &DecodedBytes) -> Collection {
        let mut builder = Builder::new(decoded_bytes.clone());
        (0..100).rev().for_each(|index| builder.push(&replica(index)));
        builder.finish()
    }

    #[test]
    fn replicas_are_compressed_without_loss() {
        let collection = replicas(&DecodedBytes::default());
        assert_eq!(collection.values("ns"), Vec::from_iter((0..100).map(replica)));
        assert!(collection.items.iter().all(|item| item.compressed.len() * 5 < item.length));
    }

    #[test]
    fn lookups_decode_only_the_items_that_are_read() {
        let decoded_bytes = DecodedBytes::default();
        let mut collection = replicas(&decoded_bytes);
        assert_eq!(collection.select("ns", &LabelSelector::from_map([("app", "web")])).len(), 100);
        assert_eq!(collection.with_term(POD_CLAIM, "data-1").len(), 50);
        assert_eq!(collection.find("ns", "web-042"), Some(&replica(42)));
        assert_eq!(decoded_bytes.load(Ordering::Relaxed), replica(42).to_string().len());
        collection.release();
        assert!(collection.items.iter().all(|item| item.decoded.get().is_none()));
    }
}
