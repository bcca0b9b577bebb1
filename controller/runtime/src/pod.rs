//! The control plane's in-memory pod. It serializes like the API's pod, but replicas can share their spec, which is
//! half of a decoded pod's size.

use k8s_openapi::{
    NamespaceResourceScope,
    api::core::v1::{self, PodSpec, PodStatus},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    hash::{BuildHasher, RandomState},
    ops::{Deref, DerefMut},
    sync::{Arc, LazyLock, Weak},
};

/// A pod. A cached pod lacks the fields that `cache/pods.rs` trims.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(from = "v1::Pod", into = "v1::Pod")]
pub struct Pod {
    pub metadata: ObjectMeta,
    pub spec: Option<Spec>,
    pub status: Option<PodStatus>,
}

impl Pod {
    /// The node to which the pod is bound.
    pub fn node(&self) -> Option<&str> {
        self.spec.as_ref()?.node_name.as_deref().filter(|node| !node.is_empty())
    }
}

/// Whether the pod's phase is `Succeeded` or `Failed`.
pub fn is_terminal(pod: &Pod) -> bool {
    rkube_api::object::typed::is_finished(pod.status.as_ref())
}

/// A pod's node name, and behind `Deref` the rest of its spec, whose `node_name` is unset.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Spec {
    /// The node to which the pod is bound.
    pub node_name: Option<String>,
    rest: Arc<Rest>,
}

/// Boxed, so that a weak pointer keeps almost no memory allocated.
#[derive(Clone, Debug, Default, PartialEq)]
struct Rest(Box<PodSpec>);

/// Specs that hash to the same slot evict each other, which only costs time and memory.
const SPEC_CACHE_SLOTS: usize = 1 << 16;
/// A spec with a digest of its text.
type CachedSpec = (u64, Weak<Rest>);
/// The most recently decoded specs.
static SPEC_CACHE: Mutex<[Option<CachedSpec>; SPEC_CACHE_SLOTS]> =
    Mutex::new([const { None }; SPEC_CACHE_SLOTS]);
/// Keyed, so that a client cannot craft two specs with the same digest.
static DIGESTS: LazyLock<RandomState> = LazyLock::new(RandomState::new);

impl Spec {
    /// Decodes a spec without `nodeName`, sharing the result among all pods with the same text.
    pub(crate) fn shared<E>(
        node_name: Option<String>,
        text: &str,
        decode: impl FnOnce(&str) -> Result<PodSpec, E>,
    ) -> Result<Self, E> {
        let [slot, digest] = [0, 1].map(|salt: u8| DIGESTS.hash_one((salt, text)));
        let slot = slot as usize % SPEC_CACHE_SLOTS;
        let seen = SPEC_CACHE.lock()[slot]
            .as_ref()
            .and_then(|(seen, rest)| if *seen == digest { rest.upgrade() } else { None });
        if let Some(rest) = seen {
            return Ok(Spec { node_name, rest });
        }
        // Cloning drops spare capacity: a decoded list of one container has capacity for four.
        let rest = Arc::new(Rest(Box::new(decode(text)?.clone())));
        SPEC_CACHE.lock()[slot] = Some((digest, Arc::downgrade(&rest)));
        Ok(Spec { node_name, rest })
    }
}

impl Deref for Spec {
    type Target = PodSpec;

    fn deref(&self) -> &PodSpec {
        &self.rest.0
    }
}

impl DerefMut for Spec {
    fn deref_mut(&mut self) -> &mut PodSpec {
        &mut Arc::make_mut(&mut self.rest).0
    }
}

impl From<PodSpec> for Spec {
    fn from(mut spec: PodSpec) -> Self {
        Spec { node_name: spec.node_name.take(), rest: Arc::new(Rest(Box::new(spec))) }
    }
}

impl From<Spec> for PodSpec {
    fn from(Spec { node_name, rest }: Spec) -> Self {
        PodSpec { node_name, ..*Arc::unwrap_or_clone(rest).0 }
    }
}

impl From<v1::Pod> for Pod {
    fn from(v1::Pod { metadata, spec, status }: v1::Pod) -> Self {
        Pod { metadata, spec: spec.map(Into::into), status }
    }
}

impl From<Pod> for v1::Pod {
    fn from(Pod { metadata, spec, status }: Pod) -> Self {
        v1::Pod { metadata, spec: spec.map(Into::into), status }
    }
}

impl k8s_openapi::Resource for Pod {
    const API_VERSION: &str = v1::Pod::API_VERSION;
    const GROUP: &str = v1::Pod::GROUP;
    const KIND: &str = v1::Pod::KIND;
    const VERSION: &str = v1::Pod::VERSION;
    const URL_PATH_SEGMENT: &str = v1::Pod::URL_PATH_SEGMENT;
    type Scope = NamespaceResourceScope;
}

impl k8s_openapi::Metadata for Pod {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_specs_are_shared_until_modified() {
        let whole = |node: &str, priority| PodSpec {
            node_name: Some(node.into()),
            priority: Some(priority),
            ..PodSpec::default()
        };
        let [a, mut b, c] = [("a", 1), ("b", 1), ("c", 2)].map(|(node, priority)| {
            let text = format!(r#"{{"priority":{priority}}}"#);
            Spec::shared(Some(node.into()), &text, |text| serde_json::from_str(text)).unwrap()
        });
        assert!(Arc::ptr_eq(&a.rest, &b.rest));
        b.priority = Some(3);
        assert_eq!([a, b, c].map(PodSpec::from), [whole("a", 1), whole("b", 3), whole("c", 2)]);
    }
}
