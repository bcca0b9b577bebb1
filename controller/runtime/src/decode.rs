//! Decodes what the API server sends, one object at a time, so that an object that cannot be decoded
//! affects no other.

use crate::{ObjectKey, metrics};
use kube::core::request::Request;
use kube::{Api, Resource};
use rkube_api::typed::Decoder;
use rkube_api::{GroupVersionKind, typed};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

/// Like [`Api::get`], for every object that the API accepts (see [`rkube_api::typed`]).
///
/// # Errors
/// The error of the request or of decoding.
pub async fn get<K: Resource + DeserializeOwned>(api: Api<K>, name: &str) -> kube::Result<K> {
    let request = Request::new(api.resource_url()).get(name, &Default::default());
    let json = api.into_client().request_text(request.map_err(kube::Error::BuildRequest)?).await?;
    typed::from_json(&json, None).map_err(kube::Error::SerdeError)
}

/// An object that exists but cannot be decoded. It keeps its last known state and is not deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Undecodable {
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub resource_version: String,
}

impl Undecodable {
    /// A stub object with only these fields, used to report the deletion.
    pub(crate) fn stub<K>(&self, decode: Decoder<K>) -> Option<K> {
        decode(&self.stub_json()).ok()
    }

    fn stub_json(&self) -> String {
        let namespace = Some(&self.namespace).filter(|namespace| !namespace.is_empty());
        let metadata = json!({"namespace": namespace, "name": self.name, "uid": self.uid,
            "resourceVersion": self.resource_version});
        json!({"metadata": metadata}).to_string()
    }
}

/// The objects of a list that cannot be decoded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Skipped(pub Vec<Undecodable>);

impl Skipped {
    /// Whether this object was skipped. `namespace` is empty for a cluster-scoped object.
    pub fn contains(&self, namespace: &str, name: &str) -> bool {
        self.0.iter().any(|object| object.namespace == namespace && object.name == name)
    }

    /// Whether the object with this uid was skipped.
    pub fn contains_uid(&self, uid: &str) -> bool {
        self.0.iter().any(|object| object.uid == uid)
    }
}

/// Decodes an object of `resource`. A failure is logged and counted.
pub(crate) fn object<K>(
    decode: Decoder<K>,
    resource: &str,
    json: &str,
    item_kind: Option<&GroupVersionKind>,
) -> Result<K, Undecodable> {
    typed::decode_with(decode, json, item_kind).map_err(|error| report(resource, json, &error))
}

fn report(resource: &str, json: &str, error: &serde_json::Error) -> Undecodable {
    #[derive(Default, Deserialize)]
    struct Object {
        metadata: Undecodable,
    }
    let object = serde_json::from_str::<Object>(json).unwrap_or_default().metadata;
    let key = ObjectKey::new(&object.namespace, &object.name);
    tracing::error!(resource, object = %key, %error, "failed to decode object, skipping it");
    metrics::count_undecodable(resource);
    object
}
