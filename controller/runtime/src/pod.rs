//! A pod as the control plane holds it. It reads and is written like the API's, but replicas can share
//! their spec, which is half of a decoded pod.

use k8s_openapi::{
    NamespaceResourceScope,
    api::core::v1::{self, PodSpec, PodStatus},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    ops::{Deref, DerefMut},
    sync::{Arc, Weak},
};

/// A pod. One from a cache lacks what `cache/pods.rs` trims.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(from = "v1::Pod", into = "v1::Pod")]
pub struct Pod {
    /// Its metadata.
    pub metadata: ObjectMeta,
    /// Its spec.
    pub spec: Option<Spec>,
    /// Its status.
    pub status: Option<PodStatus>,
}

impl Pod {
    /// The node to which it is bound.
    pub fn node(&self) -> Option<&str> {
        self.spec.as_ref()?.node_name.as_deref().filter(|node| !node.is_empty())
    }
}

/// A pod's node, and behind `Deref` the rest of its spec, which names none.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Spec {
    /// Where it is bound.
    pub node_name: Option<String>,
    rest: Arc<Rest>,
}

/// Boxed, so that a weak pointer keeps next to nothing.
#[derive(Clone, Debug, Default, PartialEq)]
struct Rest(Box<PodSpec>);

/// Families that fall on one slot displace each other, which only costs memory.
const SLOTS: usize = 1 << 16;
/// The spec that was last seen of each family.
static SEEN: Mutex<[Option<Weak<Rest>>; SLOTS]> = Mutex::new([const { None }; SLOTS]);

impl Spec {
    /// Shares its memory with the family's last spec, if they are equal.
    pub(crate) fn share(&mut self, family: impl Hash) {
        let slot = BuildHasherDefault::<DefaultHasher>::new().hash_one(family) as usize % SLOTS;
        let seen = SEEN.lock()[slot].as_ref().and_then(Weak::upgrade);
        self.rest = seen.filter(|seen| *seen == self.rest).unwrap_or_else(|| {
            // A clone has no spare capacity: a decoded list of one container has room for four.
            let first = Arc::new(Rest::clone(&self.rest));
            SEEN.lock()[slot] = Some(Arc::downgrade(&first));
            first
        });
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
    fn equal_specs_of_a_family_are_one_until_either_is_changed() {
        let whole = |node: &str, priority| PodSpec {
            node_name: Some(node.into()),
            priority: Some(priority),
            ..PodSpec::default()
        };
        let [a, mut b, c] = [("a", 1), ("b", 1), ("c", 2)].map(|(node, priority)| {
            let mut spec = Spec::from(whole(node, priority));
            spec.share("of this test");
            spec
        });
        assert!(Arc::ptr_eq(&a.rest, &b.rest));
        b.priority = Some(3);
        assert_eq!([a, b, c].map(PodSpec::from), [whole("a", 1), whole("b", 3), whole("c", 2)]);
    }
}
