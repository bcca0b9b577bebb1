//! Builds a client for one server. kube's own clients have neither HTTP/2 pings nor Go's rules for
//! certificates and proxies.

use anyhow::{Context as _, Result, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{Request, Uri};
use hyper_rustls::{
    DefaultServerNameResolver, FixedServerNameResolver, HttpsConnector, ResolveServerName,
};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kube::client::retry::RetryPolicy;
use kube::client::{Body, ConfigExt};
use kube::config::{AuthInfo, Config, KubeConfigOptions, Kubeconfig, KubeconfigError};
use rkube_transport::proxy::{self, Proxy, ProxyError};
use rkube_transport::tls::{self, Insecure, Verifier};
use rustls::ClientConfig;
use secrecy::ExposeSecret;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tower::retry::RetryLayer;
use tower::{BoxError, Service};

/// The timeout for connecting, including the TLS handshake, unless the configuration sets another.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a connection with open requests may be silent before it gets a ping.
const PING_INTERVAL: Duration = Duration::from_secs(3);

/// Whether a server is inside the cluster. A `proxy-url` in the configuration applies in both cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// In the same cluster as this process, so the environment's proxies do not apply.
    Internal,
    /// Anywhere, so `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` apply.
    External,
}

/// The versions of HTTP that a client offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1 only, which can upgrade connections.
    Http1,
    /// HTTP/2 if the server supports it. If a ping gets no response in time, all requests on the connection fail.
    Http2 { ping_timeout: Duration },
}

/// Loads the current context of a kubeconfig. Unlike kube, it does not take `HTTPS_PROXY` as the
/// cluster's `proxy-url`.
///
/// # Errors
/// If the context is incomplete or its files cannot be read.
pub async fn load(mut kubeconfig: Kubeconfig) -> Result<Config, KubeconfigError> {
    const UNSET: &str = "http://unset.invalid/";
    for cluster in kubeconfig.clusters.iter_mut().filter_map(|named| named.cluster.as_mut()) {
        cluster.proxy_url.take_if(|url| url.is_empty());
        cluster.proxy_url.get_or_insert_with(|| UNSET.into());
    }
    let options = KubeConfigOptions::default();
    let mut config = Config::from_custom_kubeconfig(kubeconfig, &options).await?;
    config.proxy_url.take_if(|url| url == UNSET);
    Ok(config)
}

/// Builds a client for the server in `config`.
///
/// # Errors
/// If keys, certificates or the proxy's URL cannot be read.
pub fn connect(config: Config, route: Route, protocol: Protocol) -> kube::Result<kube::Client> {
    let server = config.cluster_url.clone();
    connect_to(server, config, route, protocol)
}

/// Builds a client whose requests are addressed to the server in `config`, but whose connections go to `server`.
pub fn connect_to(
    server: Uri,
    config: Config,
    route: Route,
    protocol: Protocol,
) -> kube::Result<kube::Client> {
    let proxy = match (&config.proxy_url, route) {
        (Some(url), _) => url.to_string().parse().map(Some).context("invalid proxy-url"),
        (None, Route::External) => Proxy::from_environment(&server),
        (None, Route::Internal) => Ok(None),
    };
    let proxy = proxy.map_err(invalid)?;
    let forwarder = proxy.clone().filter(|proxy| proxy.forwards(&server));
    let timed_out = {
        let proxy = proxy.clone();
        move || -> BoxError {
            let error = io::Error::new(io::ErrorKind::TimedOut, "connection timed out");
            match &proxy {
                Some(proxy) => ProxyError::new(proxy, &error).into(),
                None => error.into(),
            }
        }
    };
    let mut tls = tls_config(&config)?;
    let mut builder = hyper_util::client::legacy::Client::builder(TokioExecutor::new());
    builder.timer(TokioTimer::new()).pool_timer(TokioTimer::new());
    if let Protocol::Http2 { ping_timeout } = protocol {
        tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        builder.http2_keep_alive_interval(PING_INTERVAL).http2_keep_alive_timeout(ping_timeout);
    }
    let name: Arc<dyn ResolveServerName + Send + Sync> = match config.tls_server_name.clone() {
        Some(name) => Arc::new(FixedServerNameResolver::new(name.try_into().map_err(invalid)?)),
        None => Arc::new(DefaultServerNameResolver::default()),
    };
    let dial = tower::service_fn(move |_: Uri| {
        let server = server.clone();
        let proxy = proxy.clone();
        async move { proxy::connect(&server, proxy.as_ref()).await.map(TokioIo::new) }
    });
    let mut https = HttpsConnector::new(dial, tls, false, name);
    let timeout = config.connect_timeout.unwrap_or(CONNECT_TIMEOUT);
    let connector = tower::service_fn(move |uri: Uri| {
        let connecting = https.call(uri);
        let timed_out = timed_out.clone();
        Box::pin(async move {
            tokio::time::timeout(timeout, connecting).await.unwrap_or_else(|_| Err(timed_out()))
        })
    });
    let client = builder.build::<_, Body>(connector);
    let service = tower::ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.default_retry.then(|| RetryLayer::new(RetryPolicy::server_retry())))
        .layer(config.extra_headers_layer()?)
        .option_layer(config.auth_layer()?)
        .map_request(move |mut request: Request<Body>| {
            forwarder.iter().for_each(|proxy| proxy.authorize(request.headers_mut()));
            request
        })
        .map_err(BoxError::from)
        .service(client);
    Ok(kube::Client::new(service, config.default_namespace))
}

fn invalid(error: impl Into<BoxError>) -> kube::Error {
    kube::Error::Service(error.into())
}

fn tls_config(config: &Config) -> kube::Result<ClientConfig> {
    // kube supplies the certificate of an exec plugin, and in a pod a verifier that reloads the CA file.
    let mut base = config.clone();
    let user = &mut base.auth_info;
    user.client_certificate = None;
    user.client_certificate_data = None;
    user.client_key = None;
    user.client_key_data = None;
    base.root_cert = Some(Vec::new());
    let mut tls = base.rustls_client_config()?;
    if !tls.client_auth_cert_resolver.has_certs()
        && let Some((chain, key)) = client_certificate(&config.auth_info).map_err(invalid)?
    {
        let identity = tls::identity(&chain, &key);
        tls.client_auth_cert_resolver = identity.map_err(|error| {
            invalid(format!("failed to load the client certificate: {error:#}"))
        })?;
    }
    if config.accept_invalid_certs {
        tls.dangerous().set_certificate_verifier(Arc::new(Insecure));
    } else if config.root_cert_file.is_none() && config.cluster_url.scheme_str() == Some("https") {
        let verifier = match config.root_cert.clone() {
            Some(trusted) => Verifier::new(trusted.into_iter().map(Into::into).collect()),
            None => Ok(Verifier::system()),
        };
        let verifier = verifier.map_err(|e| invalid(format!("invalid certificate authority: {e}")));
        tls.dangerous().set_certificate_verifier(verifier?);
    }
    Ok(tls)
}

type Pem = Vec<u8>;

/// The user's certificate chain and key.
fn client_certificate(user: &AuthInfo) -> Result<Option<(Pem, Pem)>> {
    let read = |field: &str, data: Option<&str>, file: &Option<String>| match (data, file) {
        (Some(data), _) => STANDARD.decode(data).map(Some).with_context(|| format!("{field}-data")),
        (_, Some(file)) => std::fs::read(file).map(Some).with_context(|| format!("{field} {file}")),
        (None, None) => Ok(None),
    };
    let chain = user.client_certificate_data.as_deref();
    let key = user.client_key_data.as_ref().map(ExposeSecret::expose_secret);
    let chain = read("client-certificate", chain, &user.client_certificate)?;
    match (chain, read("client-key", key, &user.client_key)?) {
        (Some(chain), Some(key)) => Ok(Some((chain, key))),
        (None, None) => Ok(None),
        _ => Err(anyhow!("client-certificate and client-key must be specified together")),
    }
}
