//! Outbound connections, direct or through an HTTP, HTTPS or SOCKS5 proxy.

mod environment;
mod stream;

pub use environment::no_proxy_with;
pub use stream::Stream;

use crate::tls::{self, Verifier};
use anyhow::{Context as _, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{HOST, PROXY_AUTHORIZATION};
use http::{HeaderMap, HeaderValue, Request, Uri};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::GaiResolver;
use hyper_util::client::legacy::connect::proxy::SocksV5;
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio_rustls::TlsConnector;
use tower::util::MapErr;
use tower::{BoxError, ServiceExt};

/// Keepalive probes detect a dead peer within 30 s.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(15);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 3;

/// A proxy. It is displayed without its credentials.
#[derive(Clone)]
pub struct Proxy {
    /// Scheme, host and port.
    url: Uri,
    /// User and password.
    credentials: Option<(String, String)>,
}

/// A proxy is unreachable, or rejects a tunnel. The message is that of Go.
#[derive(Debug, thiserror::Error)]
#[error("proxyconnect {proxy}: {cause}")]
pub struct ProxyError {
    proxy: String,
    cause: String,
}

impl ProxyError {
    pub fn new(proxy: &Proxy, cause: &(dyn Error + 'static)) -> Self {
        let causes = std::iter::successors(Some(cause), |cause| Error::source(*cause));
        let cause = Vec::from_iter(causes.map(ToString::to_string)).join(": ");
        ProxyError { proxy: proxy.to_string(), cause }
    }
}

/// A host name has no address. hyper's own error does not reveal that.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct ResolveError(io::Error);

impl std::str::FromStr for Proxy {
    type Err = anyhow::Error;

    /// Reads `[SCHEME://][USER[:PASSWORD]@]HOST[:PORT]`. An error does not repeat the password.
    fn from_str(text: &str) -> Result<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let scheme = scheme.to_lowercase();
        let default_port = match scheme.as_str() {
            "http" => 80,
            "https" => 443,
            "socks5" | "socks5h" => 1080,
            _ => bail!("the scheme must be http, https or socks5"),
        };
        let (user, address) = rest.rsplit_once('@').map_or((None, rest), |(u, a)| (Some(u), a));
        let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let credentials = user.map(|user| user.split_once(':').unwrap_or((user, "")));
        let credentials = credentials.map(|(user, password)| (decoded(user), decoded(password)));
        let address = address.split('/').next().unwrap_or_default();
        let url = match address.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
            Some(_) => format!("{scheme}://{address}"),
            None => format!("{scheme}://{address}:{default_port}"),
        };
        let url = url.parse().ok().filter(|url: &Uri| url.port().is_some());
        Ok(Proxy { url: url.context("expected a URL such as http://HOST:3128")?, credentials })
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.url.to_string().trim_end_matches('/'))
    }
}

impl Proxy {
    /// Returns the proxy that `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` select for a URL. Loopback is never proxied.
    /// Callers do not use this for destinations inside the cluster.
    ///
    /// # Errors
    /// If the selected variable is not a valid URL, because a direct connection would bypass the user's setting.
    pub fn from_environment(url: &Uri) -> Result<Option<Self>> {
        environment::select(url, |name| std::env::var(name).ok())
    }

    /// Whether requests for a URL are sent to the proxy itself, in absolute form and with
    /// [`Proxy::authorize`], instead of through a tunnel. Many proxies allow tunnels only to port 443.
    pub fn forwards(&self, url: &Uri) -> bool {
        !self.is_socks() && !is_https(url)
    }

    /// Adds the credentials to a request that the proxy itself reads.
    pub fn authorize(&self, headers: &mut HeaderMap) {
        let Some((user, password)) = &self.credentials else { return };
        let value = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
        let mut value = HeaderValue::try_from(value).expect("base64 is valid in a header");
        value.set_sensitive(true);
        headers.insert(PROXY_AUTHORIZATION, value);
    }

    fn is_socks(&self) -> bool {
        self.url.scheme_str().is_some_and(|scheme| scheme.starts_with("socks"))
    }

    async fn connect(&self, url: &Uri) -> Result<Stream, BoxError> {
        let host = url.host().unwrap_or_default();
        let port = host_and_port(url).1;
        let target = format!("{host}:{port}");
        if self.is_socks() {
            let mut socks = SocksV5::new(self.url.clone(), tcp());
            if let Some((user, password)) = self.credentials.clone() {
                socks = socks.with_auth(user, password);
            }
            return Ok(Stream::new(socks.oneshot(target.parse()?).await?.into_inner()));
        }
        let mut stream = Stream::new(tcp().oneshot(self.url.clone()).await?.into_inner());
        if is_https(&self.url) {
            let config = tls::client(Verifier::system()).with_no_client_auth();
            let name = host_and_port(&self.url).0.to_owned().try_into()?;
            stream = Stream::new(TlsConnector::from(Arc::new(config)).connect(name, stream).await?);
        }
        if self.forwards(url) { Ok(stream.forwarded()) } else { self.tunnel(stream, &target).await }
    }

    async fn tunnel(&self, stream: Stream, target: &str) -> Result<Stream, BoxError> {
        let mut request = Request::connect(target).header(HOST, target).body(String::new())?;
        self.authorize(request.headers_mut());
        let mut builder = hyper::client::conn::http1::Builder::new();
        let (mut sender, connection) =
            builder.title_case_headers(true).handshake(TokioIo::new(stream)).await?;
        let upgrade = async move {
            let response = sender.send_request(request).await?;
            match response.status() {
                status if status.is_success() => Ok(hyper::upgrade::on(response).await?),
                status => Err(BoxError::from(format!("CONNECT {target} returned {status}"))),
            }
        };
        // If the connection fails, so does the request, with the same cause.
        let connection = async { Ok(connection.with_upgrades().await) };
        let (upgraded, _) = tokio::try_join!(upgrade, connection)?;
        Ok(Stream::new(TokioIo::new(upgraded)))
    }
}

/// Connects to the host of a URL. The caller adds TLS and a timeout.
///
/// # Errors
/// If the host or the proxy cannot be reached, or the proxy rejects the tunnel.
pub async fn connect(url: &Uri, proxy: Option<&Proxy>) -> Result<Stream, BoxError> {
    let Some(proxy) = proxy else {
        return Ok(Stream::new(tcp().oneshot(url.clone()).await?.into_inner()));
    };
    proxy.connect(url).await.map_err(|error| ProxyError::new(proxy, &*error).into())
}

type Resolver = MapErr<GaiResolver, fn(io::Error) -> ResolveError>;

fn tcp() -> HttpConnector<Resolver> {
    let resolver = Resolver::new(GaiResolver::new(), ResolveError);
    let mut tcp = HttpConnector::new_with_resolver(resolver);
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_keepalive(Some(KEEPALIVE_IDLE));
    tcp.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
    tcp.set_keepalive_retries(Some(KEEPALIVE_PROBES));
    tcp
}

fn is_https(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

/// The host without brackets, and the port or the scheme's default.
pub(crate) fn host_and_port(url: &Uri) -> (&str, u16) {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    (host, url.port_u16().unwrap_or(if is_https(url) { 443 } else { 80 }))
}
