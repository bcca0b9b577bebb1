//! The requests that `why` sends to the leader's own API server.

use anyhow::{Result, anyhow};
use bytes::Bytes;
use http::Request;
use kube::client::Body;
use rkube_api::discovery::{ACCEPT_AGGREGATED, ApiResource, ROOTS, aggregated};
use rkube_client::chain;
use rkube_why::Source;
use rkube_why::source::{ReadError, with_node_timeout};
use rkube_wire::status::Status;

/// The server responded with an error status.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.message)]
struct StatusError(Status);

/// The HTTP status code of a failed request, if the server responded.
fn status_code(error: &anyhow::Error) -> Option<u16> {
    error.downcast_ref::<StatusError>().map(|error| error.0.code)
}

fn connection_error(error: kube::Error) -> anyhow::Error {
    anyhow!("Unable to connect to the server: {}", chain(&error))
}

/// Reads any path, as a [`Source`] must.
pub struct Client(pub kube::Client);

impl Client {
    /// Returns the body of a successful response.
    async fn read(&self, path: &str, accept: &str) -> Result<Bytes> {
        let request = Request::get(path).header("accept", accept).body(Body::empty());
        let request = request.map_err(|error| anyhow!("invalid request {path:?}: {error}"))?;
        let response = self.0.send(request).await.map_err(connection_error)?;
        let code = response.status();
        let body = response.into_body().collect_bytes().await.map_err(connection_error)?;
        if !code.is_success() {
            return Err(StatusError(Status::parse(code.as_u16(), &body)).into());
        }
        Ok(body)
    }

    /// Returns all resource types. The server is part of this process, so it supports aggregated discovery.
    pub async fn discover(&self) -> Result<Vec<ApiResource>> {
        let mut resources = Vec::new();
        for root in ROOTS {
            let body = self.read(root, ACCEPT_AGGREGATED).await?;
            resources.extend(aggregated(&serde_json::from_slice(&body)?));
        }
        Ok(resources)
    }
}

impl Source for Client {
    async fn get(&self, path: &str, accept: &str) -> Result<Vec<u8>, ReadError> {
        let response = with_node_timeout(path, self.read(path, accept)).await?;
        response
            .map(Vec::from)
            .map_err(|error| ReadError::new(status_code(&error), error.to_string()))
    }
}
