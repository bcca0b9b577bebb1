//! The kinds of the Gateway API, and a collection of their objects.

use crate::ingress::seniority;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The API group.
pub const GROUP: &str = "gateway.networking.k8s.io";
/// The `controllerName` of the classes whose Gateways the nodes serve.
pub const CONTROLLER: &str = "rkube.dev/gateway";
/// The GatewayClass that is created as soon as its CRD is installed.
pub const CLASS: &str = "rkube";

/// Namespace and name.
pub type Name = (String, String);

/// The Gateway API kinds that rkube reads, spelled as in `kind`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Kind {
    /// Selects the controller of a Gateway.
    GatewayClass,
    Gateway,
    /// Routes HTTP requests.
    HTTPRoute,
    /// Routes gRPC calls.
    GRPCRoute,
    /// Routes TLS connections that the backend terminates.
    TLSRoute,
    /// Permits references to a namespace's objects from other namespaces.
    ReferenceGrant,
    /// Not implemented. It is read so that no unverified traffic is sent to a backend that has one.
    BackendTLSPolicy,
}

impl Kind {
    /// All kinds, GatewayClass first.
    pub const ALL: [Kind; 7] = [
        Kind::GatewayClass,
        Kind::Gateway,
        Kind::HTTPRoute,
        Kind::GRPCRoute,
        Kind::TLSRoute,
        Kind::ReferenceGrant,
        Kind::BackendTLSPolicy,
    ];
    /// The kinds that attach to listeners.
    pub const ROUTES: [Kind; 3] = [Kind::HTTPRoute, Kind::GRPCRoute, Kind::TLSRoute];

    /// The kind's name, such as `HTTPRoute`.
    pub fn name(self) -> &'static str {
        self.names().0
    }

    /// The resource name, such as `httproutes`.
    pub fn plural(self) -> &'static str {
        self.names().1
    }

    /// The name of the kind's CustomResourceDefinition.
    pub fn definition(self) -> String {
        format!("{}.{GROUP}", self.plural())
    }

    fn names(self) -> (&'static str, &'static str) {
        match self {
            Kind::GatewayClass => ("GatewayClass", "gatewayclasses"),
            Kind::Gateway => ("Gateway", "gateways"),
            Kind::HTTPRoute => ("HTTPRoute", "httproutes"),
            Kind::GRPCRoute => ("GRPCRoute", "grpcroutes"),
            Kind::TLSRoute => ("TLSRoute", "tlsroutes"),
            Kind::ReferenceGrant => ("ReferenceGrant", "referencegrants"),
            Kind::BackendTLSPolicy => ("BackendTLSPolicy", "backendtlspolicies"),
        }
    }
}

/// A Gateway API object of any [`Kind`].
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Object {
    /// The API version in which the object was read.
    #[serde(default)]
    pub api_version: String,
    pub kind: Kind,
    pub metadata: ObjectMeta,
    #[serde(default)]
    pub spec: Value,
    #[serde(default)]
    pub status: Value,
}

impl Object {
    /// The namespace; empty for a GatewayClass.
    pub fn namespace(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or_default()
    }

    /// Namespace and name.
    pub fn name(&self) -> Name {
        (self.namespace().to_owned(), self.metadata.name.clone().unwrap_or_default())
    }

    /// The reference to use in events.
    pub fn reference(&self) -> ObjectReference {
        ObjectReference {
            api_version: Some(self.api_version.clone()),
            kind: Some(self.kind.name().into()),
            namespace: self.metadata.namespace.clone(),
            name: self.metadata.name.clone(),
            uid: self.metadata.uid.clone(),
            ..ObjectReference::default()
        }
    }
}

/// All inputs for Gateways and routes, except Services and Secrets.
#[derive(Clone, Debug, Default)]
pub struct Objects {
    /// The installed kinds, with their objects.
    pub kinds: BTreeMap<Kind, BTreeMap<Name, Arc<Object>>>,
    /// The labels of namespaces.
    pub namespaces: BTreeMap<String, BTreeMap<String, String>>,
}

impl Objects {
    /// Whether the Gateway API is installed in the cluster.
    pub fn is_installed(&self) -> bool {
        self.kinds.contains_key(&Kind::GatewayClass)
    }

    /// Adds or replaces an object.
    pub fn insert(&mut self, object: Object) {
        self.kinds.entry(object.kind).or_default().insert(object.name(), Arc::new(object));
    }

    /// The objects of a kind.
    pub fn of(&self, kind: Kind) -> impl Iterator<Item = &Arc<Object>> {
        self.kinds.get(&kind).into_iter().flat_map(BTreeMap::values)
    }

    /// Looks up an object by name.
    pub fn get(&self, kind: Kind, name: &Name) -> Option<&Arc<Object>> {
        self.kinds.get(&kind)?.get(name)
    }

    /// Whether both have the same specs and namespace labels, ignoring statuses.
    pub fn has_same_specs(&self, other: &Objects) -> bool {
        self.namespaces == other.namespaces && self.specs().eq(other.specs())
    }

    fn specs(&self) -> impl Iterator<Item = (&Option<String>, &Value)> {
        let all = self.kinds.values().flat_map(BTreeMap::values);
        all.map(|object| (&object.metadata.uid, &object.spec))
    }

    pub(super) fn oldest_first(&self, kinds: &[Kind]) -> Vec<&Arc<Object>> {
        let mut all: Vec<_> = kinds.iter().flat_map(|kind| self.of(*kind)).collect();
        all.sort_by_key(|object| seniority(&object.metadata));
        all
    }
}

impl FromIterator<Object> for Objects {
    fn from_iter<I: IntoIterator<Item = Object>>(all: I) -> Self {
        let mut objects = Objects::default();
        all.into_iter().for_each(|object| objects.insert(object));
        objects
    }
}
