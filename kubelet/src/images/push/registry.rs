//! The uploads, downloads and listings of the OCI distribution protocol, with basic and token authentication.

use super::connection::{self, Content, SendError};
use super::hosts::{self, Host};
use super::retry::{Failure, Retries};
use crate::egress::Egress;
use crate::images::sharing::{Error, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::header::{
    AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, LOCATION, RETRY_AFTER, USER_AGENT,
    WWW_AUTHENTICATE,
};
use http::request::Builder;
use http::{Method, Request, Response, StatusCode, Uri};
use rkube_api::extensions::images::{qualified, registry_and_path, repository};
use rkube_api::uri::escape;
use rkube_cri::config::AuthConfig;
use rkube_cri::oci::{self, Descriptor};
use rkube_transport::http::resolve_location;
use rustls::ClientConfig;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const MAX_REDIRECTS: usize = 5;
/// The largest page of the catalog that registries accept by default.
const MAX_LISTED_REPOSITORIES: usize = 1000;

type Attempt<T> = std::result::Result<T, Failure>;

/// A request body that can be sent again.
struct Body<'a> {
    media_type: &'a str,
    size: u64,
    content: &'a (dyn Fn() -> Content + Sync),
}

/// One repository of a registry.
pub struct Registry {
    host: Host,
    egress: Egress,
    tls: Arc<ClientConfig>,
    repository: String,
    /// The access for which tokens are requested; empty for none.
    scope: String,
    credentials: AuthConfig,
    /// The response to the registry's last challenge.
    authorization: Option<String>,
}

impl Registry {
    pub fn new(
        mut host: Host,
        egress: Egress,
        repository: &str,
        credentials: AuthConfig,
    ) -> Result<Self> {
        if matches!(egress, Egress::Pod(_)) {
            // These are the node's credentials.
            host.client = None;
            host.headers.clear();
        }
        let tls = connection::tls_config(&host)?;
        let scope = format!("repository:{repository}:pull,push");
        let repository = repository.to_owned();
        Ok(Self { host, egress, tls, repository, scope, credentials, authorization: None })
    }

    /// The repository from which an image is pulled. `settings` is containerd's directory of `hosts.toml` files.
    pub fn for_pull(settings: &Path, image: &str, credentials: AuthConfig) -> Result<Self> {
        let image = qualified(image);
        let (host, path) = registry_and_path(repository(&image));
        Self::new(hosts::for_pull(settings, host)?, Egress::Node, path, credentials)
    }

    /// Switches to another repository of the registry, for [`tags`](Self::tags).
    pub fn set_repository(&mut self, repository: &str) {
        repository.clone_into(&mut self.repository);
    }

    /// The first page of the repository's tags.
    pub async fn tags(&mut self) -> Result<Vec<String>> {
        let scope = format!("repository:{}:pull", self.repository);
        self.list(self.url("tags/list")?, scope).await
    }

    /// The first page of the registry's repositories. Most public registries deny this request.
    pub async fn catalog(&mut self) -> Result<Vec<String>> {
        let url = parse(&format!("{}/_catalog?n={MAX_LISTED_REPOSITORIES}", self.host.url))?;
        self.list(url, "registry:catalog:*".to_owned()).await
    }

    /// Requests the root of the API, for which a registry accepts any valid user.
    pub async fn check_credentials(&mut self) -> Result<()> {
        self.scope.clear();
        let url = parse(&format!("{}/", self.host.url))?;
        Ok(success(self.request(Method::GET, url, None).await?).await.map(drop)?)
    }

    async fn list(&mut self, url: Uri, scope: String) -> Result<Vec<String>> {
        #[derive(Deserialize)]
        struct Page {
            #[serde(alias = "repositories")]
            tags: Option<Vec<String>>,
        }
        self.scope = scope;
        self.authorization = None;
        let response = success(self.request(Method::GET, url, None).await?).await?;
        let page = serde_json::from_slice::<Page>(response.body());
        let page =
            page.map_err(|error| Error(format!("the registry sent an invalid list: {error}")))?;
        Ok(page.tags.unwrap_or_default())
    }

    /// Whether the repository is known to have a blob. If the registry denies this request, the upload reports why.
    pub async fn has_blob(&mut self, digest: &str) -> Result<bool> {
        let url = self.url(&format!("blobs/{digest}"))?;
        Ok(self.retried(Method::HEAD, url, None).await?.status().is_success())
    }

    pub async fn get_blob(&mut self, digest: &str) -> Result<Content> {
        self.scope = format!("repository:{}:pull", self.repository);
        let response =
            self.retried(Method::GET, self.url(&format!("blobs/{digest}"))?, None).await?;
        if response.status().is_success() {
            Ok(response.into_body())
        } else {
            Err(rejection(response).await.into())
        }
    }

    /// A retry starts a new upload, because the registry may have a part of the failed one.
    pub async fn put_blob(
        &mut self,
        blob: &Descriptor,
        content: &(dyn Fn() -> Content + Sync),
    ) -> Result<()> {
        let body = Body { media_type: "application/octet-stream", size: blob.size, content };
        let mut retries = Retries::default();
        while let Err(failure) = self.upload(&blob.digest, &body).await {
            retries.wait(failure).await?;
        }
        Ok(())
    }

    async fn upload(&mut self, digest: &str, body: &Body<'_>) -> Attempt<()> {
        let start = self.url("blobs/uploads/")?;
        let started = success(self.request(Method::POST, start.clone(), None).await?).await?;
        let url = with_query(&location(&start, &started)?, &format!("digest={}", escape(digest)))?;
        success(self.request(Method::PUT, url, Some(body)).await?).await.map(drop)
    }

    pub async fn put_manifest(&mut self, tag: &str, manifest: Bytes) -> Result<()> {
        let content = || once(manifest.clone());
        let body =
            Body { media_type: oci::MANIFEST, size: manifest.len() as u64, content: &content };
        let url = self.url(&format!("manifests/{tag}"))?;
        Ok(success(self.retried(Method::PUT, url, Some(&body)).await?).await.map(drop)?)
    }

    /// Repeats an idempotent request until it gets a final response.
    async fn retried(
        &mut self,
        method: Method,
        url: Uri,
        body: Option<&Body<'_>>,
    ) -> Result<Response<Content>> {
        let mut retries = Retries::default();
        loop {
            let failure = match self.request(method.clone(), url.clone(), body).await {
                Ok(response) if retry_after(&response).is_none() => return Ok(response),
                Ok(response) => rejection(response).await,
                Err(failure) => failure,
            };
            retries.wait(failure).await?;
        }
    }

    fn url(&self, path: &str) -> Result<Uri> {
        parse(&format!("{}/{}/{path}", self.host.url, self.repository))
    }

    /// Sends a request, follows redirects, and responds to one challenge. Only the registry receives credentials.
    async fn request(
        &mut self,
        method: Method,
        mut url: Uri,
        body: Option<&Body<'_>>,
    ) -> Attempt<Response<Content>> {
        let registry = parse(&self.host.url)?;
        let mut is_challenged = false;
        for _ in 0..=MAX_REDIRECTS {
            let is_registry = origin(&url) == origin(&registry);
            let mut request = Request::builder().method(&method).uri(&url);
            if is_registry {
                request = self.with_credentials(request);
            }
            let response = self.send(request, body).await?;
            match response.status() {
                StatusCode::UNAUTHORIZED if is_registry && !is_challenged => {
                    self.authorization = self.authenticate(bearer_challenge(&response)).await?;
                    is_challenged = true;
                }
                status if status.is_redirection() => url = location(&url, &response)?,
                _ => return Ok(response),
            }
        }
        Err(Error(format!("stopped after {MAX_REDIRECTS} redirects")).into())
    }

    fn with_credentials(&self, mut request: Builder) -> Builder {
        for (name, value) in &self.host.headers {
            request = request.header(name, value);
        }
        self.authorization
            .iter()
            .fold(request, |request, value| request.header(AUTHORIZATION, value))
    }

    async fn send(&self, request: Builder, body: Option<&Body<'_>>) -> Attempt<Response<Content>> {
        let request = request
            .header(USER_AGENT, "rkube")
            .header(CONTENT_LENGTH, body.map_or(0, |body| body.size));
        let request = match body {
            Some(body) => request.header(CONTENT_TYPE, body.media_type).body((body.content)()),
            None => request.body(stream::empty().boxed()),
        };
        let request = request.map_err(|error| Error(format!("invalid request: {error}")))?;
        let server = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        connection::send(&self.egress, &self.tls, request)
            .await
            .map_err(|error| send_failure(&server, &error))
    }

    fn basic(&self) -> Option<String> {
        let AuthConfig { username, password, .. } = &self.credentials;
        (!password.is_empty())
            .then(|| format!("Basic {}", STANDARD.encode(format!("{username}:{password}"))))
    }

    /// The `Authorization` header that a 401 response requests.
    async fn authenticate(
        &self,
        bearer: Option<BTreeMap<String, String>>,
    ) -> Attempt<Option<String>> {
        let Some(parameters) = bearer else { return Ok(self.basic()) };
        let realm = parse(parameters.get("realm").map_or("", String::as_str))?;
        if realm.scheme_str() != Some("https") && self.host.url.starts_with("https:") {
            return Err(
                Error(format!("the registry's token server {realm} does not use HTTPS")).into()
            );
        }
        let mut pairs = Vec::new();
        if !self.scope.is_empty() {
            pairs.push(format!("scope={}", escape(&self.scope)));
        }
        pairs.extend(
            parameters.get("service").map(|service| format!("service={}", escape(service))),
        );
        let query = pairs.join("&");
        let response = if self.credentials.identity_token.is_empty() {
            let request = Request::get(with_query(&realm, &query)?);
            let request =
                self.basic().into_iter().fold(request, |r, basic| r.header(AUTHORIZATION, basic));
            self.send(request, None).await?
        } else {
            let token = escape(&self.credentials.identity_token);
            let form = Bytes::from(format!(
                "{query}&grant_type=refresh_token&client_id=rkube&refresh_token={token}"
            ));
            let size = form.len() as u64;
            let content = || once(form.clone());
            let body =
                Body { media_type: "application/x-www-form-urlencoded", size, content: &content };
            self.send(Request::post(realm), Some(&body)).await?
        };
        #[derive(Default, Deserialize)]
        struct Grant {
            token: Option<String>,
            access_token: Option<String>,
        }
        let grant: Grant =
            serde_json::from_slice(success(response).await?.body()).unwrap_or_default();
        let token =
            [grant.token, grant.access_token].into_iter().flatten().find(|token| !token.is_empty());
        let token =
            token.ok_or_else(|| Error("the registry's token server sent no token".to_owned()))?;
        Ok(Some(format!("Bearer {token}")))
    }
}

fn bearer_challenge<B>(response: &Response<B>) -> Option<BTreeMap<String, String>> {
    let challenges = response.headers().get_all(WWW_AUTHENTICATE);
    challenges.iter().find_map(|header| bearer_parameters(header.to_str().ok()?))
}

/// The parameters of a challenge such as `Bearer realm="URL",service="NAME"`. One header can have several challenges
/// (RFC 9110, 11.6.1).
fn bearer_parameters(header: &str) -> Option<BTreeMap<String, String>> {
    let mut is_quoted = false;
    let items = header.split(|c| {
        is_quoted ^= c == '"';
        c == ',' && !is_quoted
    });
    let mut scheme = "";
    let mut parameters = BTreeMap::new();
    for item in items {
        let (names, value) = item.split_once('=').unwrap_or((item, ""));
        let mut words = names.split_whitespace().rev();
        let name = if item.contains('=') { words.next() } else { None };
        scheme = words.next().unwrap_or(scheme);
        if let Some(name) = name
            && scheme.eq_ignore_ascii_case("bearer")
        {
            parameters.insert(name.to_ascii_lowercase(), value.trim().trim_matches('"').to_owned());
        }
    }
    Some(parameters).filter(|parameters| !parameters.is_empty())
}

fn send_failure(server: &str, error: &SendError) -> Failure {
    let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    let mut text =
        causes.fold(format!("{server}: {error}"), |text, cause| format!("{text}: {cause}"));
    if matches!(error, SendError::PlainHttp) {
        text += &format!(
            "; for plain HTTP, start the nodes with --registry-mirror {server}=http://{server}"
        );
    }
    let retry_after = matches!(error, SendError::Broken(_)).then_some(Duration::ZERO);
    Failure { error: Error(text), retry_after }
}

/// The delay that a response requests, if its status reports a transient failure.
fn retry_after<B>(response: &Response<B>) -> Option<Duration> {
    let seconds = response.headers().get(RETRY_AFTER).and_then(|v| v.to_str().ok()?.parse().ok());
    let is_transient = matches!(response.status().as_u16(), 408 | 429 | 500 | 502..=504);
    is_transient.then(|| Duration::from_secs(seconds.unwrap_or(0)))
}

/// Reads a response, and turns an error status into an error.
async fn success(response: Response<Content>) -> Attempt<Response<Bytes>> {
    if !response.status().is_success() {
        return Err(rejection(response).await);
    }
    connection::read(response).await.map_err(|error| send_failure("the registry", &error))
}

/// The error for a response with an error status, with the registry's message.
async fn rejection(response: Response<Content>) -> Failure {
    let status = response.status();
    let retry_after = retry_after(&response);
    let response = connection::read(response).await.unwrap_or_default();
    let body: serde_json::Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let detail =
        body["errors"][0]["message"].as_str().map(|text| format!(": {text}")).unwrap_or_default();
    let is_denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
    let advice = if is_denied {
        "; check the credentials, which `rkubectl docker login` stores"
    } else {
        ""
    };
    let error = Error(format!("the registry responded with {status}{detail}{advice}"));
    Failure { error, retry_after }
}

/// The `Location` of a response to a request for `base`.
fn location<B>(base: &Uri, response: &Response<B>) -> Result<Uri> {
    let header = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
    let target =
        header.ok_or_else(|| Error("the registry's response has no location".to_owned()))?;
    resolve_location(base, target).map_err(invalid_url)
}

fn origin(url: &Uri) -> (&str, Option<&str>, u16) {
    let scheme = url.scheme_str().unwrap_or("https");
    (scheme, url.host(), url.port_u16().unwrap_or(if scheme == "http" { 80 } else { 443 }))
}

fn with_query(url: &Uri, query: &str) -> Result<Uri> {
    parse(&format!("{url}{}{query}", if url.query().is_some() { '&' } else { '?' }))
}

fn parse(url: &str) -> Result<Uri> {
    url.parse().map_err(invalid_url)
}

fn invalid_url(error: http::uri::InvalidUri) -> Error {
    Error(format!("invalid registry URL: {error}"))
}

fn once(content: Bytes) -> Content {
    stream::iter([Ok(content)]).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::{BodyExt, Full};
    use hyper::body::Incoming;
    use parking_lot::Mutex;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_util::task::AbortOnDropHandle;

    /// A server that logs each request as `METHOD URI AUTHORIZATION BODY`.
    struct Server {
        url: String,
        log: Arc<Mutex<Vec<String>>>,
        _task: AbortOnDropHandle<()>,
    }

    /// Starts a registry with token authentication, which sends uploads to the server `storage`.
    async fn serve(storage: String) -> Server {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let log = Arc::new(Mutex::new(Vec::new()));
        let challenge = format!(r#"Bearer realm="{url}/token",scope="a:pull,push",service=reg"#);
        let respond = async |request: Request<Incoming>,
                             log: &Mutex<Vec<_>>,
                             challenge: &str,
                             storage: &str| {
            let (head, body) = request.into_parts();
            let body = String::from_utf8(body.collect().await?.to_bytes().into()).unwrap();
            let authorization =
                head.headers.get(AUTHORIZATION).map_or("-", |v| v.to_str().unwrap());
            log.lock().push(format!("{} {} {authorization} {body}", head.method, head.uri));
            let response = match (head.uri.path(), authorization) {
                ("/token" | "/upload", _) => Response::builder(),
                (_, "Bearer t") => {
                    Response::builder().header(LOCATION, format!("{storage}/upload?id=1"))
                }
                _ => Response::builder().status(401).header(WWW_AUTHENTICATE, challenge),
            };
            hyper::Result::Ok(
                response.body(Full::<Bytes>::from(r#"{"access_token": "t"}"#)).unwrap(),
            )
        };
        let requests = log.clone();
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let service =
                    hyper::service::service_fn(|r| respond(r, &requests, &challenge, &storage));
                let stream = hyper_util::rt::TokioIo::new(stream);
                let _ = hyper::server::conn::http1::Builder::new()
                    .serve_connection(stream, service)
                    .await;
            }
        });
        Server { url, log, _task: AbortOnDropHandle::new(task) }
    }

    #[tokio::test]
    async fn token_is_requested_with_the_credentials_and_sent_only_to_the_registry() {
        let query = "scope=repository%3Aa%3Apull%2Cpush&service=reg";
        let password =
            AuthConfig { username: "u".into(), password: "p".into(), ..AuthConfig::default() };
        let identity = AuthConfig { identity_token: "i".into(), ..AuthConfig::default() };
        let grant = "grant_type=refresh_token&client_id=rkube&refresh_token=i";
        for (credentials, token_request) in [
            (password, format!("GET /token?{query} Basic dTpw ")),
            (identity, format!("POST /token - {query}&{grant}")),
        ] {
            let storage = serve(String::new()).await;
            let server = serve(storage.url.clone()).await;
            let host = Host { url: format!("{}/v2", server.url), ..Host::default() };
            let mut registry = Registry::new(host, Egress::Node, "a", credentials).unwrap();
            registry
                .put_blob(&Descriptor::new("", "d".into(), 2), &|| once("xy".into()))
                .await
                .unwrap();
            let start = |authorization| format!("POST /v2/a/blobs/uploads/ {authorization} ");
            assert_eq!(*server.log.lock(), [start("-"), token_request, start("Bearer t")]);
            assert_eq!(*storage.log.lock(), ["PUT /upload?id=1&digest=d - xy"]);
        }
    }

    /// Starts a server that sends one of these responses on each connection. It closes the connection for `""`.
    async fn scripted(responses: &'static [&'static str]) -> (String, AbortOnDropHandle<()>) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let task = tokio::spawn(async move {
            for response in responses {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
                if !response.is_empty() {
                    let text = format!(
                        "HTTP/1.1 {response}\r\nlocation: /u\r\ncontent-length: 2\r\n\r\nxy"
                    );
                    stream.write_all(text.as_bytes()).await.unwrap();
                    let _ = stream.read_to_end(&mut Vec::new()).await;
                }
            }
        });
        (address, AbortOnDropHandle::new(task))
    }

    fn registry(url: String) -> Registry {
        Registry::new(Host { url, ..Host::default() }, Egress::Node, "a", AuthConfig::default())
            .unwrap()
    }

    #[tokio::test]
    async fn only_transient_failures_are_retried() {
        let cases: [(&[&str], &str); 4] = [
            (&["429 a\r\nretry-after: 0", "202 a", "503 a", "202 a", "", "202 a", "201 a"], ""),
            (&["500 a"; 5], "500 Internal Server Error (5 attempts)"),
            (&["429 a\r\nretry-after: 3600"], "429 Too Many Requests"),
            (&["202 a", "400 a"], "400 Bad Request"),
        ];
        for (responses, expected) in cases {
            let (address, server) = scripted(responses).await;
            let mut registry = registry(format!("http://{address}/v2"));
            let blob = Descriptor::default();
            let error = registry.put_blob(&blob, &|| stream::empty().boxed()).await.err();
            let error = error.map(|error| error.0).unwrap_or_default();
            assert_eq!(error.trim_start_matches("the registry responded with "), expected);
            server.await.unwrap();
        }
        let (address, _server) = scripted(&["", "504 a", "200 a"]).await;
        let content = registry(format!("http://{address}/v2")).get_blob("d").await.unwrap();
        assert_eq!(content.map(|data| data.unwrap().to_vec()).concat().await, b"xy");
    }

    #[tokio::test]
    async fn registry_on_plain_http_gets_a_remedy() {
        let (address, _server) = scripted(&["400 a"]).await;
        let error = registry(format!("https://{address}/v2")).has_blob("d").await.unwrap_err();
        assert!(
            error.0.ends_with(&format!("--registry-mirror {address}=http://{address}")),
            "{error}"
        );
    }

    #[test]
    fn bearer_challenge_is_found_among_others() {
        let expected = [("realm", "http://a/t?b=c"), ("scope", "a:pull,push")];
        let expected = BTreeMap::from(expected.map(|(name, value)| (name.into(), value.into())));
        let bearer = r#"bearer realm="http://a/t?b=c", scope = "a:pull,push""#;
        for header in [
            format!(r#"Basic realm="x, Bearer y=z", {bearer}"#),
            format!(r#"Negotiate, {bearer}, Basic realm="x""#),
        ] {
            assert_eq!(bearer_parameters(&header).as_ref(), Some(&expected), "{header}");
        }
        assert_eq!(bearer_parameters(r#"Basic realm="x""#), None);
    }

    #[test]
    fn pod_does_not_get_the_credentials_of_the_node() {
        let headers = vec![("authorization".to_owned(), "Bearer node".to_owned())];
        let client = Some(("/missing/node.crt".into(), "/missing/node.key".into()));
        let host = Host { headers, client, ..Host::default() };
        let egress = Egress::Pod(tempfile::tempfile().unwrap().into());
        let registry = Registry::new(host, egress, "a", AuthConfig::default()).unwrap();
        assert_eq!(registry.host, Host::default());
    }
}
