//! HTTP requests to the CA and to the nodes.

use crate::common::after;
use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::RETRY_AFTER;
use http::{Request, StatusCode};
use http_body_util::Full;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use jiff::fmt::rfc2822::DateTimeParser;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rkube_transport::http::exchange;
use rkube_transport::tls::{self, Verifier};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest period of Let's Encrypt's limits. A wrong header must not end renewals forever.
const MAX_RETRY_AFTER: SignedDuration = SignedDuration::from_hours(7 * 24);

/// The client of one job.
#[derive(Clone)]
pub struct CaClient(Arc<Shared>);

struct Shared {
    ca: Option<String>,
    system_roots: OnceLock<Arc<Verifier>>,
    /// The ACME library's errors omit this header.
    retry_after: Mutex<Option<Timestamp>>,
}

impl CaClient {
    pub fn new(ca: Option<String>) -> Self {
        CaClient(Arc::new(Shared {
            ca,
            system_roots: OnceLock::new(),
            retry_after: Mutex::default(),
        }))
    }

    /// Until when the CA rejects further requests.
    pub fn retry_after(&self) -> Option<Timestamp> {
        *self.0.retry_after.lock()
    }

    async fn send(self, mut request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse> {
        let verifier = match &self.0.ca {
            Some(bundle) => Verifier::from_pem(bundle.as_bytes()).context("invalid key ca")?,
            None => self.0.system_roots.get_or_init(Verifier::system).clone(),
        };
        let config = || Arc::new(tls::client(verifier).with_no_client_auth());
        let stream = rkube_transport::http::connect(&mut request, config).await;
        let response = exchange(stream.map_err(anyhow::Error::from_boxed)?, request).await?;
        let status = response.status();
        if status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error() {
            let header = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
            *self.0.retry_after.lock() =
                header.and_then(|value| parse_retry_after(value, Timestamp::now()));
        }
        ensure!(!status.is_server_error(), "{status}");
        Ok(response.map(Full::new).into())
    }
}

impl HttpClient for CaClient {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let response = tokio::time::timeout(REQUEST_TIMEOUT, self.clone().send(request));
        Box::pin(async move {
            let response = response.await.unwrap_or_else(|_| Err(anyhow!("timed out")));
            response.map_err(|error| {
                Error::Other(format!("a request to the CA at {host} failed: {error:#}").into())
            })
        })
    }
}

/// Parses the header `Retry-After`, which has either seconds or a date.
pub fn parse_retry_after(value: &str, now: Timestamp) -> Option<Timestamp> {
    let at = match value.parse::<u32>() {
        Ok(seconds) => after(now, SignedDuration::from_secs(seconds.into())),
        Err(_) => DateTimeParser::new().parse_timestamp(value).ok()?,
    };
    Some(at.min(after(now, MAX_RETRY_AFTER)))
}
