//! Events that a node emits about Services and about itself.

use k8s_openapi::api::core::v1::{Node, Service};
use kube::{Api, Client};
use rkube_net::services::Name;
use rkube_runtime::{EventType, Recorder, decode};

/// Logs messages and records them as events.
pub struct ServiceEvents {
    client: Client,
    node: String,
    /// Created on the first event, because most nodes never emit one.
    events: Option<Recorder>,
}

impl ServiceEvents {
    pub fn new(client: Client, node: &str) -> Self {
        ServiceEvents { client, node: node.into(), events: None }
    }

    pub async fn record(&mut self, name: &Name, kind: EventType, reason: &str, message: &str) {
        tracing::info!(service = %format!("{}/{}", name.0, name.1), "{message}");
        let services = Api::<Service>::namespaced(self.client.clone(), &name.0);
        // The event needs the Service's UID. A deleted Service gets no event.
        if let Ok(service) = decode::get(services, &name.1).await {
            self.events().event(&service, kind, reason, message);
        }
    }

    pub fn record_for_node(&mut self, kind: EventType, reason: &str, message: &str) {
        tracing::info!("{message}");
        let mut node = Node::default();
        // Use the name as the UID, as kubelets do: clients look up a node's events that way.
        node.metadata.name = Some(self.node.clone());
        node.metadata.uid = Some(self.node.clone());
        self.events().event(&node, kind, reason, message);
    }

    fn events(&mut self) -> &Recorder {
        let client = &self.client;
        let node = &self.node;
        self.events.get_or_insert_with(|| Recorder::alone(client.clone(), "kube-proxy", node))
    }
}
