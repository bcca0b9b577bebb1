//! The interface through which the crate reads the API.

use std::time::Duration;

/// How long a node may take to send a log or its diagnostics, for which it may query a registry.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends GET requests to an API server as the user. A source for the past or for a plan adds its path prefix.
pub trait Source {
    /// Returns the response body for a path with its query. `accept` is the value of the `Accept` header.
    fn get(&self, path: &str, accept: &str) -> impl Future<Output = Result<Vec<u8>, ReadError>>;
}

/// Why a request returned no body.
#[derive(Clone, Debug, PartialEq)]
pub enum ReadError {
    /// Status 404.
    NotFound,
    /// Status 403.
    Forbidden,
    /// Any other failure, with its message.
    Failed(String),
}

impl ReadError {
    /// Classifies a failed request by its HTTP status code, which is `None` if the server did not respond.
    pub fn new(code: Option<u16>, message: String) -> Self {
        match code {
            Some(403) => ReadError::Forbidden,
            Some(404) => ReadError::NotFound,
            _ => ReadError::Failed(message),
        }
    }
}

/// Awaits the request for `path`, with a timeout if the API server forwards the request to a node.
pub async fn with_node_timeout<T>(
    path: &str,
    request: impl Future<Output = T>,
) -> Result<T, ReadError> {
    if !path.contains("?container=") {
        return Ok(request.await);
    }
    let response = tokio::time::timeout(NODE_TIMEOUT, request).await;
    response.map_err(|_| ReadError::Failed("the node did not respond".into()))
}
