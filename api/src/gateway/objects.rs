//! The kinds of the Gateway API, and all objects of them.

use crate::ingress::seniority;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The API group.
pub const GROUP: &str = "gateway.networking.k8s.io";
/// The controller of those classes whose Gateways the nodes serve.
pub const CONTROLLER: &str = "rkube.dev/gateway";
/// The class that is there as soon as its kind is.
pub const CLASS: &str = "rkube";

/// Namespace and name.
pub type Name = (String, String);

/// The kinds that are read, spelled as in objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum Kind {
    /// Who serves a Gateway.
    GatewayClass,
    /// Ports, hostnames and certificates.
    Gateway,
    /// Where requests go.
    HTTPRoute,
    /// Where calls of gRPC go.
    GRPCRoute,
    /// Where connections go whose TLS is the backend's business.
    TLSRoute,
    /// Who may refer to objects of a namespace.
    ReferenceGrant,
    /// Not carried out; read so that nothing goes unverified to a backend that has one.
    BackendTLSPolicy,
}

impl Kind {
    /// All of them, the class first.
    pub const ALL: [Kind; 7] = [
        Kind::GatewayClass,
        Kind::Gateway,
        Kind::HTTPRoute,
        Kind::GRPCRoute,
        Kind::TLSRoute,
        Kind::ReferenceGrant,
        Kind::BackendTLSPolicy,
    ];
    /// Those that attach to listeners.
    pub const ROUTES: [Kind; 3] = [Kind::HTTPRoute, Kind::GRPCRoute, Kind::TLSRoute];

    /// `HTTPRoute`
    pub fn name(self) -> &'static str {
        self.names().0
    }

    /// `httproutes`
    pub fn plural(self) -> &'static str {
        self.names().1
    }

    /// The name of its CustomResourceDefinition.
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

/// An object of one of these kinds.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Object {
    /// The version in which it was read.
    #[serde(default)]
    pub api_version: String,
    /// Its kind.
    pub kind: Kind,
    /// Its metadata.
    pub metadata: ObjectMeta,
    /// What it asks for.
    #[serde(default)]
    pub spec: Value,
    /// What controllers have said.
    #[serde(default)]
    pub status: Value,
}

impl Object {
    /// Empty for a class.
    pub fn namespace(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or_default()
    }

    /// Namespace and name.
    pub fn name(&self) -> Name {
        (self.namespace().to_owned(), self.metadata.name.clone().unwrap_or_default())
    }

    /// As events name it.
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

/// All that decides on Gateways and routes, beside Services and Secrets.
#[derive(Clone, Debug, Default)]
pub struct Objects {
    /// The kinds that are defined, with their objects.
    pub kinds: BTreeMap<Kind, BTreeMap<Name, Arc<Object>>>,
    /// The labels of namespaces.
    pub namespaces: BTreeMap<String, BTreeMap<String, String>>,
}

impl Objects {
    /// Whether the cluster has the Gateway API.
    pub fn is_installed(&self) -> bool {
        self.kinds.contains_key(&Kind::GatewayClass)
    }

    /// Adds one, or replaces it.
    pub fn insert(&mut self, object: Object) {
        self.kinds.entry(object.kind).or_default().insert(object.name(), Arc::new(object));
    }

    /// Those of a kind.
    pub fn of(&self, kind: Kind) -> impl Iterator<Item = &Arc<Object>> {
        self.kinds.get(&kind).into_iter().flat_map(BTreeMap::values)
    }

    /// One by its name.
    pub fn get(&self, kind: Kind, name: &Name) -> Option<&Arc<Object>> {
        self.kinds.get(&kind)?.get(name)
    }

    /// Whether both ask for the same, whatever their statuses say.
    pub fn ask_the_same(&self, other: &Objects) -> bool {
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
