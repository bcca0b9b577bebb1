//! Trims each object as it is decoded, so that an untrimmed list is never held in memory.

use super::Stored;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use rkube_api::json_scan::Scanner;
use serde::de::DeserializeOwned;
use std::{borrow::Cow, sync::Arc};

/// An object without the fields that no component reads.
#[derive(Clone, Debug)]
pub(crate) struct Trimmed<K>(pub Arc<K>);

impl<K: Stored> From<K> for Trimmed<K> {
    fn from(mut object: K) -> Self {
        object.object_meta_mut().managed_fields = None;
        object.trim();
        Trimmed(Arc::new(object))
    }
}

impl<K: Stored + DeserializeOwned> Trimmed<K> {
    pub(super) fn read(json: &str) -> serde_json::Result<Self> {
        let mut json = Scanner::new(json);
        let object = K::read(&mut json)?;
        json.end().map(|()| Trimmed(Arc::new(object)))
    }
}

impl<K: Resource + Clone> Resource for Trimmed<K> {
    type DynamicType = K::DynamicType;
    type Scope = K::Scope;

    fn kind(names: &K::DynamicType) -> Cow<'_, str> {
        K::kind(names)
    }

    fn group(names: &K::DynamicType) -> Cow<'_, str> {
        K::group(names)
    }

    fn version(names: &K::DynamicType) -> Cow<'_, str> {
        K::version(names)
    }

    fn plural(names: &K::DynamicType) -> Cow<'_, str> {
        K::plural(names)
    }

    fn metadata_api() -> bool {
        K::metadata_api()
    }

    fn meta(&self) -> &ObjectMeta {
        self.0.meta()
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        Arc::make_mut(&mut self.0).meta_mut()
    }
}
