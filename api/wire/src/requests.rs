//! The failed and the slow requests of an Ingress or a route, which the proxy of each node keeps in memory.
//!
//! `GET` [`RequestLog::path`] merges those of all nodes. It needs `get` on `pods/log` in the namespace.

use jiff::Timestamp;
use rkube_api::uri::escape;
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub const PATH: &str = "/rkube/v1/requests";
/// The agent's route, which the namespace and the site follow.
pub const AGENT_ROUTE: &str = "requests";
/// A request is slow if its response begins later.
pub const SLOW: Duration = Duration::from_secs(3);
/// The reason of the event about a site whose requests keep failing on a node.
pub const FAILING_REASON: &str = "RequestsFailing";
/// The reason of the event that ends it.
pub const RECOVERED_REASON: &str = "RequestsSucceeding";

/// The name of an Ingress or a route among the sites of its namespace. `None` for other kinds.
pub fn site_name(kind: &str, name: &str) -> Option<String> {
    match kind {
        "Ingress" => Some(name.to_owned()),
        "HTTPRoute" | "GRPCRoute" => Some(format!("{}/{name}", kind.to_lowercase())),
        _ => None,
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RequestLog {
    /// The oldest first.
    pub requests: Vec<LoggedRequest>,
    /// The nodes that did not respond.
    pub silent: Vec<String>,
}

impl RequestLog {
    pub fn path(namespace: &str, site: &str) -> String {
        format!("{PATH}?namespace={}&site={}", escape(namespace), escape(site))
    }
}

/// It has neither the query nor a header. The host and the path are a client's text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LoggedRequest {
    /// When the response began, or the client disconnected.
    pub time: Timestamp,
    /// The API server sets it.
    #[serde(default)]
    pub node: String,
    pub method: String,
    pub host: String,
    pub path: String,
    /// `None` if the client disconnected before the response.
    pub status: Option<u16>,
    pub milliseconds: u64,
    /// The last pod that was tried.
    pub pod: Option<String>,
    pub reason: String,
}

impl LoggedRequest {
    pub fn status_text(&self) -> String {
        self.status.map_or_else(|| "-".to_owned(), |status| status.to_string())
    }

    pub fn duration_text(&self) -> String {
        format!("{:.3}s", Duration::from_millis(self.milliseconds).as_secs_f64())
    }
}
