//! Sends one message to a target.

use crate::message::request;
use crate::tracker::Changes;
use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use rkube_api::text::shortened;
use rkube_report::notifications::Target;
use rkube_transport::http::{connect, exchange};
use rkube_transport::tls::{self, Verifier};
use std::sync::Arc;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Redirects are not followed, because they would pass the token on. An error has neither the URL nor the response's
/// body, which may repeat the URL.
pub async fn deliver(target: &Target, changes: &Changes<'_>) -> Option<String> {
    let send = async {
        let mut request = request(target, changes, Timestamp::now())?;
        let config = || Arc::new(tls::client(Verifier::system()).with_no_client_auth());
        let stream = connect(&mut request, config).await.map_err(anyhow::Error::from_boxed);
        let status = exchange(stream.context("failed to connect")?, request).await?.status();
        ensure!(status.is_success(), "the server responded with {status}");
        Ok(())
    };
    let result: Result<()> =
        tokio::time::timeout(REQUEST_TIMEOUT, send).await.context("no response").flatten();
    result.err().map(|error| shortened(&format!("{error:#}"), 300))
}
