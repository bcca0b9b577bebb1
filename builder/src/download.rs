//! Downloads the URLs of `ADD`.

use crate::node::Node;
use anyhow::{Context as _, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::header::{AUTHORIZATION, LAST_MODIFIED, LOCATION, USER_AGENT};
use http::{Request, Response, Uri};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use percent_encoding::percent_decode_str;
use rkube_transport::http::{handshake, resolve_location};
use std::io;
use std::time::Duration;

/// The timeout for the response, and for each part of its body.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_REDIRECTS: usize = 10;

/// Requests a URL. Returns the file's modification time in Unix seconds, or 0, and its content.
pub async fn get(
    node: &dyn Node,
    url: &str,
) -> Result<(i64, impl Stream<Item = io::Result<Bytes>> + use<>)> {
    let mut url: Uri = url.parse()?;
    for _ in 0..=MAX_REDIRECTS {
        let response = tokio::time::timeout(READ_TIMEOUT, request(node, &url))
            .await
            .context("no response")??;
        let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
        if let Some(location) = header(LOCATION)
            && response.status().is_redirection()
        {
            url = resolve_location(&url, location).context("invalid redirect")?;
            continue;
        }
        if !response.status().is_success() {
            bail!("the server responded with {}", response.status());
        }
        let modified = header(LAST_MODIFIED).and_then(|time| jiff::fmt::rfc2822::parse(time).ok());
        let parts =
            tokio_stream::StreamExt::timeout(response.into_body().into_data_stream(), READ_TIMEOUT);
        let content = parts.map(|part| part?.map_err(io::Error::other));
        return Ok((modified.map_or(0, |time| time.timestamp().as_second()), content));
    }
    bail!("the server redirected more than {MAX_REDIRECTS} times")
}

/// The URL for messages, without the credentials and the query, which often has a token.
pub fn redacted(url: &str) -> String {
    let Ok(url) = url.parse::<Uri>() else { return "an invalid URL".to_owned() };
    format!("{}://{}{}", url.scheme_str().unwrap_or_default(), authority(&url).1, url.path())
}

/// The credentials, and the host with the port.
fn authority(url: &Uri) -> (Option<&str>, &str) {
    let authority = url.authority().map_or("", |authority| authority.as_str());
    authority.rsplit_once('@').map_or((None, authority), |(user, host)| (Some(user), host))
}

async fn request(node: &dyn Node, url: &Uri) -> Result<Response<Incoming>> {
    let (user, host) = authority(url);
    let scheme = url.scheme_str().unwrap_or_default();
    if !["http", "https"].contains(&scheme) {
        bail!("the scheme {scheme:?} is not supported");
    }
    let path = url.path_and_query().map_or("/", |path| path.as_str());
    let mut request = Request::get(format!("{scheme}://{host}{path}")).header(USER_AGENT, "rkube");
    if let Some(user) = user {
        let separator = if user.contains(':') { "" } else { ":" };
        let credentials = Vec::from_iter(percent_decode_str(user).chain(separator.bytes()));
        request = request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(credentials)));
    }
    let mut request = request.body(Empty::<Bytes>::new())?;
    let stream = node.connect(&mut request).await?;
    Ok(handshake(stream).await?.0.send_request(request).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_stay_with_their_host_and_out_of_messages() {
        let from = "https://user:word@a.test:8443/files/x?token=1";
        for (location, expected) in [
            ("http://b.test/y", "http://b.test/y"),
            ("//b.test/y", "https://b.test/y"),
            ("/y?to=http://c", "https://user:word@a.test:8443/y?to=http://c"),
            ("y", "https://user:word@a.test:8443/files/y"),
            ("?page=2", "https://user:word@a.test:8443/files/x?page=2"),
        ] {
            assert_eq!(
                resolve_location(&from.parse().unwrap(), location).unwrap().to_string(),
                expected
            );
        }
        assert_eq!(redacted(from), "https://a.test:8443/files/x");
    }
}
