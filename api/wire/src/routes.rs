//! Tests a route of an Ingress through the proxy of one node.
//!
//! The node looks the host and the path up in its proxy's routing table, and sends `OPTIONS /` to the route's backend
//! as it sends any request. The route's access control does not apply, and only the status code is returned. The test
//! needs `get` on `pods/log` in the Ingress's namespace.

use rkube_api::uri::escape;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The path segment after `pods/NAME/log`.
pub const SEGMENT: &str = "route";
/// The query parameter with a [`RouteTest`] in JSON.
pub const TEST_PARAMETER: &str = "test";
/// The query parameter that selects another node than the pod's.
pub const NODE_PARAMETER: &str = "node";
/// How long a node waits for the backend's response.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// A URL, and where its requests should go.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RouteTest {
    pub is_secure: bool,
    pub host: String,
    pub path: String,
    /// The name of the Ingress.
    pub ingress: String,
    /// The name of the Service.
    pub service: String,
    pub port: u16,
}

impl RouteTest {
    /// The path on the API server. `pod` is any scheduled pod of the Ingress's namespace.
    pub fn api_path(&self, namespace: &str, pod: &str, node: &str) -> String {
        let test = serde_json::json!(self).to_string();
        let [namespace, pod, node, test] = [namespace, pod, node, &test].map(escape);
        // No container has this name, so a server that ignores the segment rejects the request and sends no log.
        let query = format!("container=-&{NODE_PARAMETER}={node}&{TEST_PARAMETER}={test}");
        format!("/api/v1/namespaces/{namespace}/pods/{pod}/log/{SEGMENT}?{query}")
    }
}

/// What became of a [`RouteTest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type")]
pub enum RouteOutcome {
    /// The backend has responded, or the route redirects all requests.
    #[serde(rename_all = "camelCase")]
    Served {
        status: u16,
        /// That the node's firewall drops the connections of visitors, a semicolon, and the remedy.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        firewall: Option<String>,
    },
    /// The proxy does not listen on the port for the URL's scheme.
    PortClosed { cause: String },
    /// The proxy does not have the route, or has an earlier version of it.
    NotRouted,
    /// The URL belongs to a Gateway, or to an Ingress of another namespace.
    Taken,
    /// The Service has no endpoint that is ready.
    NoEndpoints,
    /// No endpoint has responded.
    Unanswered { cause: String },
}
