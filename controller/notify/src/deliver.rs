//! Sends one message to a target.

use crate::message::request;
use crate::tracker::Changes;
use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use http::Response;
use jiff::Timestamp;
use rkube_api::text::shortened;
use rkube_transport::http::{connect, exchange};
use rkube_transport::tls::{self, Verifier};
use rkube_wire::notifications::{Format, Target};
use std::sync::Arc;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_ERROR_BYTES: usize = 300;
/// The bodies with which the hosted Healthchecks ignores a request, although its status is 200.
const IGNORED_HEARTBEATS: [&str; 2] = ["OK (not found)", "OK (rate limited)"];

/// Returns the error, if the delivery has failed. The error is stored in a ConfigMap, so it has neither the URL, which
/// is often a credential, nor the response's body, which may repeat the URL.
pub async fn deliver(target: &Target, changes: &Changes<'_>) -> Option<String> {
    let response = tokio::time::timeout(REQUEST_TIMEOUT, send(target, changes)).await;
    let error = response.context("no response").flatten().err()?;
    Some(shortened(&format!("{error:#}"), MAX_ERROR_BYTES))
}

/// Redirects are not followed, because they would pass the token on.
async fn send(target: &Target, changes: &Changes<'_>) -> Result<()> {
    let mut request = request(target, changes, Timestamp::now())?;
    let config = || Arc::new(tls::client(Verifier::system()).with_no_client_auth());
    let stream = connect(&mut request, config).await.map_err(anyhow::Error::from_boxed);
    let response = exchange(stream.context("failed to connect")?, request).await?;
    check(target.format, &response)
}

fn check(format: Format, response: &Response<Bytes>) -> Result<()> {
    let status = response.status();
    ensure!(status.is_success(), "the server responded with {status}");
    let body = response.body().trim_ascii();
    let ignored = IGNORED_HEARTBEATS.into_iter().find(|ignored| ignored.as_bytes() == body);
    if format == Format::Heartbeat
        && let Some(ignored) = ignored
    {
        bail!("the server ignored the heartbeat, and responded with {ignored:?}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_that_healthchecks_ignores_has_failed() {
        let is_accepted =
            |body: &'static str| check(Format::Heartbeat, &Response::new(body.into())).is_ok();
        assert!(is_accepted("OK") && is_accepted(""));
        assert!(!is_accepted("OK (not found)") && !is_accepted("OK (rate limited)\n"));
    }
}
