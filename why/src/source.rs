//! The interface through which the crate reads the API.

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
