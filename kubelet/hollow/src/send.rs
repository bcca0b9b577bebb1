//! Sends API requests without decoding response objects that are not needed.

use http::{Method, Request, StatusCode};
use kube::client::Body;
use kube::core::Status;
use serde_json::Value;
use thiserror::Error;

/// A failed API request.
#[derive(Debug, Error)]
pub enum HollowError {
    /// The API server rejected the request.
    #[error("{method} {path}: {message} ({code})")]
    Rejected {
        method: Method,
        path: String,
        /// The response's status code.
        code: StatusCode,
        /// The API server's message.
        message: String,
    },
    /// The nodes' server cannot listen.
    #[error("failed to listen on loopback for requests to simulated nodes: {0}")]
    Listen(#[source] std::io::Error),
    /// There was no response.
    #[error("{method} {path}: {source}")]
    NoResponse {
        method: Method,
        path: String,
        #[source]
        source: Box<kube::Error>,
    },
}

impl HollowError {
    /// The response's status code, if there was a response.
    pub fn code(&self) -> Option<StatusCode> {
        match self {
            HollowError::Rejected { code, .. } => Some(*code),
            HollowError::Listen(_) | HollowError::NoResponse { .. } => None,
        }
    }
}

/// The body of a request.
pub enum Content {
    /// A JSON body: an object or request options.
    Json(Value),
    /// A strategic merge patch.
    StrategicMerge(Value),
    /// A JSON merge patch (RFC 7396).
    Merge(Value),
}

impl Content {
    fn media_type(&self) -> &'static str {
        match self {
            Content::Json(_) => "application/json",
            Content::StrategicMerge(_) => "application/strategic-merge-patch+json",
            Content::Merge(_) => "application/merge-patch+json",
        }
    }

    fn bytes(self) -> Vec<u8> {
        match self {
            Content::Json(v) | Content::StrategicMerge(v) | Content::Merge(v) => {
                v.to_string().into_bytes()
            }
        }
    }
}

/// Sends a request and returns the body of a successful response.
pub async fn send(
    client: &kube::Client,
    method: Method,
    path: &str,
    content: Content,
) -> Result<Vec<u8>, HollowError> {
    let no_response = |source: kube::Error| HollowError::NoResponse {
        method: method.clone(),
        path: path.into(),
        source: Box::new(source),
    };
    let request = Request::builder()
        .method(method.clone())
        .uri(path)
        .header(http::header::USER_AGENT, "rkube-hollow")
        .header(http::header::CONTENT_TYPE, content.media_type())
        .body(Body::from(content.bytes()))
        .map_err(kube::Error::HttpError);
    let response = client.send(request.map_err(no_response)?).await.map_err(no_response)?;
    let code = response.status();
    let body = response.into_body().collect_bytes().await.map_err(no_response)?;
    if code.is_success() {
        return Ok(body.into());
    }
    Err(HollowError::Rejected { method, path: path.into(), code, message: message(&body) })
}

fn message(body: &[u8]) -> String {
    match serde_json::from_slice::<Status>(body) {
        Ok(status) => status.message,
        Err(_) => String::from_utf8_lossy(body).trim().to_string(),
    }
}
