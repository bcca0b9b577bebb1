//! Raw HTTP requests and responses, for tests that check what a typed client hides.

use anyhow::{Context, Result, ensure};
use http::{Method, Request};
use http_body_util::BodyExt;
use kube::Client;
use kube::client::Body;
use serde_json::Value;
use std::time::{Duration, Instant};

/// How long to wait for a condition.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// A response with its complete body.
#[derive(Debug)]
pub struct ApiResponse {
    pub status: u16,
    pub text: String,
}

impl ApiResponse {
    /// The body, if the request succeeded.
    pub fn ok(self) -> Result<Value> {
        ensure!(self.status < 300, "{}: {}", self.status, self.text);
        serde_json::from_str(&self.text).context("a body in JSON")
    }

    /// The message of the Status, if the request failed with this code.
    pub fn fails(self, code: u16) -> Result<String> {
        ensure!(self.status == code, "{} and not {code}: {}", self.status, self.text);
        let status: Value = serde_json::from_str(&self.text)?;
        Ok(status["message"].as_str().unwrap_or_default().to_owned())
    }
}

/// Sends a request. `headers` may set the content type.
pub async fn send(
    client: &Client,
    method: Method,
    path: &str,
    headers: &[(&str, &str)],
    body: impl Into<String>,
) -> Result<ApiResponse> {
    let mut request = Request::builder().method(method).uri(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let body = body.into().into_bytes();
    let response = client.send(request.body(Body::from(body))?).await?;
    let (parts, body) = response.into_parts();
    let bytes = body.collect().await?.to_bytes();
    let text = String::from_utf8_lossy(&bytes).into_owned();
    Ok(ApiResponse { status: parts.status.as_u16(), text })
}

pub async fn get(client: &Client, path: &str) -> Result<ApiResponse> {
    send(client, Method::GET, path, &[], "").await
}

pub async fn post(client: &Client, path: &str, body: &Value) -> Result<ApiResponse> {
    let json = [("content-type", "application/json")];
    send(client, Method::POST, path, &json, body.to_string()).await
}

pub async fn put(client: &Client, path: &str, body: &Value) -> Result<ApiResponse> {
    let json = [("content-type", "application/json")];
    send(client, Method::PUT, path, &json, body.to_string()).await
}

pub async fn delete(client: &Client, path: &str) -> Result<ApiResponse> {
    send(client, Method::DELETE, path, &[], "").await
}

/// Sends a patch of type `kind`, such as `merge-patch` or `json-patch`.
pub async fn patch(client: &Client, path: &str, kind: &str, body: &Value) -> Result<ApiResponse> {
    let content = format!("application/{kind}+json");
    send(client, Method::PATCH, path, &[("content-type", &content)], body.to_string()).await
}

/// Applies a manifest server-side with strict field validation.
pub async fn apply(client: &Client, path: &str, manifest: &str) -> Result<ApiResponse> {
    let path = format!("{path}?fieldManager=field_validation_mgr&fieldValidation=Strict");
    let yaml = [("content-type", "application/apply-patch+yaml")];
    send(client, Method::PATCH, &path, &yaml, manifest).await
}

/// Polls until there is a value.
pub async fn until<T>(what: &str, mut poll: impl AsyncFnMut() -> Result<Option<T>>) -> Result<T> {
    let started = Instant::now();
    loop {
        if let Some(value) = poll().await? {
            return Ok(value);
        }
        ensure!(started.elapsed() < TIMEOUT, "not within {TIMEOUT:?}: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Returns a unique alphanumeric string.
pub fn unique() -> String {
    format!("{:08x}", rand::random::<u32>())
}
