//! The kinds that clients use without API discovery, and their paths.

use crate::object::references::Target;
use crate::uri::escape;
use serde_json::Value;

/// A kind and the resource that serves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Kind {
    pub api_version: &'static str,
    pub name: &'static str,
    pub plural: &'static str,
    pub namespaced: bool,
}

macro_rules! kinds {
    ($($constant:ident: $api_version:literal, $name:literal, $plural:literal, $namespaced:literal;)*) => {
        $(pub const $constant: Kind =
            Kind { api_version: $api_version, name: $name, plural: $plural, namespaced: $namespaced };)*
        pub const ALL: &[Kind] = &[$($constant),*];
    };
}

kinds! {
    CLAIM: "v1", "PersistentVolumeClaim", "persistentvolumeclaims", true;
    CONFIG_MAP: "v1", "ConfigMap", "configmaps", true;
    EVENT: "v1", "Event", "events", true;
    LIMIT_RANGE: "v1", "LimitRange", "limitranges", true;
    NAMESPACE: "v1", "Namespace", "namespaces", false;
    NODE: "v1", "Node", "nodes", false;
    POD: "v1", "Pod", "pods", true;
    QUOTA: "v1", "ResourceQuota", "resourcequotas", true;
    REPLICATION_CONTROLLER: "v1", "ReplicationController", "replicationcontrollers", true;
    SECRET: "v1", "Secret", "secrets", true;
    SERVICE: "v1", "Service", "services", true;
    SERVICE_ACCOUNT: "v1", "ServiceAccount", "serviceaccounts", true;
    VOLUME: "v1", "PersistentVolume", "persistentvolumes", false;
    MUTATING_WEBHOOKS: "admissionregistration.k8s.io/v1", "MutatingWebhookConfiguration", "mutatingwebhookconfigurations", false;
    VALIDATING_WEBHOOKS: "admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", "validatingwebhookconfigurations", false;
    API_SERVICE: "apiregistration.k8s.io/v1", "APIService", "apiservices", false;
    DAEMON_SET: "apps/v1", "DaemonSet", "daemonsets", true;
    DEPLOYMENT: "apps/v1", "Deployment", "deployments", true;
    REPLICA_SET: "apps/v1", "ReplicaSet", "replicasets", true;
    STATEFUL_SET: "apps/v1", "StatefulSet", "statefulsets", true;
    AUTOSCALER: "autoscaling/v2", "HorizontalPodAutoscaler", "horizontalpodautoscalers", true;
    CRON_JOB: "batch/v1", "CronJob", "cronjobs", true;
    JOB: "batch/v1", "Job", "jobs", true;
    LEASE: "coordination.k8s.io/v1", "Lease", "leases", true;
    ENDPOINT_SLICE: "discovery.k8s.io/v1", "EndpointSlice", "endpointslices", true;
    GATEWAY: "gateway.networking.k8s.io/v1", "Gateway", "gateways", true;
    GATEWAY_CLASS: "gateway.networking.k8s.io/v1", "GatewayClass", "gatewayclasses", false;
    GRPC_ROUTE: "gateway.networking.k8s.io/v1", "GRPCRoute", "grpcroutes", true;
    HTTP_ROUTE: "gateway.networking.k8s.io/v1", "HTTPRoute", "httproutes", true;
    INGRESS: "networking.k8s.io/v1", "Ingress", "ingresses", true;
    INGRESS_CLASS: "networking.k8s.io/v1", "IngressClass", "ingressclasses", false;
    NETWORK_POLICY: "networking.k8s.io/v1", "NetworkPolicy", "networkpolicies", true;
    RUNTIME_CLASS: "node.k8s.io/v1", "RuntimeClass", "runtimeclasses", false;
    DISRUPTION_BUDGET: "policy/v1", "PodDisruptionBudget", "poddisruptionbudgets", true;
    CLUSTER_ROLE: "rbac.authorization.k8s.io/v1", "ClusterRole", "clusterroles", false;
    CLUSTER_ROLE_BINDING: "rbac.authorization.k8s.io/v1", "ClusterRoleBinding", "clusterrolebindings", false;
    ROLE: "rbac.authorization.k8s.io/v1", "Role", "roles", true;
    ROLE_BINDING: "rbac.authorization.k8s.io/v1", "RoleBinding", "rolebindings", true;
    PRIORITY_CLASS: "scheduling.k8s.io/v1", "PriorityClass", "priorityclasses", false;
    STORAGE_CLASS: "storage.k8s.io/v1", "StorageClass", "storageclasses", false;
}

impl From<Target> for Kind {
    fn from(target: Target) -> Self {
        match target {
            Target::ConfigMap => CONFIG_MAP,
            Target::Secret => SECRET,
            Target::Claim => CLAIM,
        }
    }
}

impl Kind {
    /// Finds a kind by the fields of an object or a reference. The version may differ.
    pub fn find(api_version: &str, name: &str) -> Option<Kind> {
        let is_wanted = |k: &&Kind| k.name == name && group(k.api_version) == group(api_version);
        ALL.iter().find(is_wanted).copied()
    }

    /// The kind of an object, if it is in this table.
    pub fn of(object: &Value) -> Option<Kind> {
        Kind::find(object["apiVersion"].as_str()?, object["kind"].as_str()?)
    }

    /// The path of the collection. An empty namespace stands for all namespaces.
    pub fn collection(self, namespace: &str) -> String {
        let root = if self.api_version.contains('/') { "apis" } else { "api" };
        let Kind { api_version, plural, .. } = self;
        if self.namespaced && !namespace.is_empty() {
            format!("/{root}/{api_version}/namespaces/{}/{plural}", escape(namespace))
        } else {
            format!("/{root}/{api_version}/{plural}")
        }
    }

    /// The path of an object.
    pub fn path(self, namespace: &str, name: &str) -> String {
        format!("{}/{}", self.collection(namespace), escape(name))
    }

    /// Sets the `apiVersion` and `kind`, which the items of a list lack.
    pub fn typed(self, mut object: Value) -> Value {
        object["apiVersion"] = self.api_version.into();
        object["kind"] = self.name.into();
        object
    }

    /// The items of a list.
    pub fn items(self, mut list: Value) -> Vec<Value> {
        match list["items"].take() {
            Value::Array(items) => items.into_iter().map(|item| self.typed(item)).collect(),
            _ => Vec::new(),
        }
    }
}

/// The API group of an `apiVersion`.
pub fn group(api_version: &str) -> &str {
    crate::meta::split_api_version(api_version).0
}
