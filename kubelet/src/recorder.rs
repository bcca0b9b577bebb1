//! Records Kubernetes events about this node and its pods.

use crate::pod::spec::containers::{Role, find_any};
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use kube::Client;
use rkube_runtime::EventType;
use rkube_runtime::event::{node_reference, reference};

/// The kubelet's event recorder.
#[derive(Clone)]
pub struct Recorder(rkube_runtime::Recorder);

impl Recorder {
    /// Starts a recorder for the node named `host`. Its task ends when the last handle is dropped.
    pub fn start(client: Client, host: &str) -> Self {
        Self(rkube_runtime::Recorder::alone(client, "kubelet", host))
    }

    /// Records an event about a pod, or about one of its containers.
    pub fn pod(
        &self,
        pod: &Pod,
        container: Option<&str>,
        kind: EventType,
        reason: &str,
        message: impl AsRef<str>,
    ) {
        let list = |name: &str| match find_any(pod, name) {
            Some((_, Role::Init | Role::Sidecar)) => "initContainers",
            Some((_, Role::Ephemeral)) => "ephemeralContainers",
            _ => "containers",
        };
        let field = |name: &str| format!("spec.{}{{{name}}}", list(name));
        let involved = ObjectReference { field_path: container.map(field), ..reference(pod) };
        self.0.event_about(involved, kind, reason, message.as_ref());
    }

    /// Records a warning about a claim. A node knows only its name.
    pub fn claim_warning(&self, namespace: &str, name: &str, reason: &str, message: &str) {
        let [api_version, kind, namespace, name] =
            ["v1", "PersistentVolumeClaim", namespace, name].map(|text| Some(text.to_owned()));
        let involved = ObjectReference { api_version, kind, namespace, name, ..Default::default() };
        self.0.event_about(involved, EventType::Warning, reason, message);
    }

    /// Records an event about the node.
    pub fn node(&self, name: &str, kind: EventType, reason: &str, message: impl AsRef<str>) {
        self.0.event_about(node_reference(name), kind, reason, message.as_ref());
    }
}
