//! Executes the checks of probes and hooks: HTTP, TCP or gRPC from the node, or a command in the container.

use super::probes::{Failure, Success};
use crate::host::files::is_exhaustion;
use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use rkube_api::extensions::compose::OTHER_PROTOCOL;
use rkube_api::uri::authority;
use rkube_api::version;
use rkube_cri::{Code, Runtime};
use rkube_transport::Cause;
use rkube_transport::http::handshake;
use rkube_transport::tls::{self, Insecure};
use rustls::pki_types::ServerName;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

/// The maximum length of a response that is read or shown.
const MAX_BODY_BYTES: usize = 10 << 10;
/// As in upstream, an HTTP probe fails at its tenth redirect.
const MAX_REQUESTS: usize = 10;

/// Executes checks from this node.
#[derive(Clone)]
pub struct Prober {
    runtime: Arc<dyn Runtime>,
    tls: Arc<rustls::ClientConfig>,
}

impl Prober {
    /// A prober that runs commands through `runtime`.
    pub fn new(runtime: Arc<dyn Runtime>) -> Self {
        // A probe checks that the application responds, not its identity.
        let tls = tls::client(Arc::new(Insecure));
        Self { runtime, tls: Arc::new(tls.with_no_client_auth()) }
    }

    /// Runs a command in a container. Fails if its exit code is not 0 or it times out.
    pub async fn exec(
        &self,
        id: &str,
        command: &[String],
        timeout: Duration,
    ) -> Result<(), Failure> {
        match self.runtime.exec_sync(id, command, timeout).await {
            Ok(output) if output.exit_code == 0 => Ok(()),
            Ok(output) => Err(Failure::Failed(shown(&[output.stdout, output.stderr].concat()))),
            Err(error) if error.code == Code::DeadlineExceeded => Err(Failure::Failed(format!(
                "command timed out: {command:?} timed out after {}s",
                timeout.as_secs()
            ))),
            Err(error) if error.is_unanswered() => Err(Failure::Unanswered(error.message)),
            // The runtime has no descriptor left to start the command.
            Err(error) if error.message.contains("too many open files") => {
                Err(Failure::Unanswered(error.message))
            }
            Err(error) => Err(Failure::Unable(error.message)),
        }
    }

    /// Whether the runtime responds to a request about the container within `timeout`.
    pub async fn runtime_responds(&self, id: &str, timeout: Duration) -> bool {
        let response = tokio::time::timeout(timeout, self.runtime.container_status(id)).await;
        response.is_ok_and(|status| !status.is_err_and(|error| error.is_unanswered()))
    }

    /// Sends a GET request and follows redirects on the same host. Fails unless the final status code is from 200 to
    /// 399.
    pub async fn http_get(
        &self,
        host: &str,
        mut port: u16,
        mut https: bool,
        path: &str,
        headers: &[(String, String)],
    ) -> Result<Success> {
        let mut path = path.to_owned();
        let mut headers = headers.to_vec();
        let mut requests = 0;
        loop {
            let scheme = if https { "https" } else { "http" };
            let url = format!("{scheme}://{}{path}", authority(host, port));
            let failed = || format!("Get \"{url}\"");
            if requests == MAX_REQUESTS {
                bail!("{}: stopped after {MAX_REQUESTS} redirects", failed());
            }
            requests += 1;
            let response =
                self.get(host, port, https, &path, &headers).await.with_context(failed)?;
            let location = response.headers().get(http::header::LOCATION);
            let location = match (response.status().as_u16(), location) {
                (301..=303 | 307 | 308, Some(location)) => shown(location.as_bytes()),
                (200..=399, _) => return Ok(Success::default()),
                (code, _) => bail!("HTTP probe failed with statuscode: {code}"),
            };
            let next = resolve(scheme, &path, &location)
                .with_context(|| format!("{}: invalid Location {location:?}", failed()))?;
            if let Some(other) = next.host() {
                if !other.trim_matches(['[', ']']).eq_ignore_ascii_case(host) {
                    let body = shown(response.body());
                    let warning = format!("Probe terminated redirects, Response body: {body}");
                    return Ok(Success { warning: Some(warning) });
                }
                https = next.scheme_str() == Some("https");
                port = next.port_u16().unwrap_or(if https { 443 } else { 80 });
                // The probe's own Host header applies only to relative redirects.
                headers.retain(|(name, _)| !name.eq_ignore_ascii_case("host"));
            }
            let query = next.query().map(|query| format!("?{query}")).unwrap_or_default();
            path = format!("{}{query}", without_dot_segments(next.path()));
        }
    }

    async fn get(
        &self,
        host: &str,
        port: u16,
        https: bool,
        path: &str,
        headers: &[(String, String)],
    ) -> Result<http::Response<Bytes>> {
        let request = get_request(host, port, path, headers)?;
        let stream = dial(host, port).await?;
        if !https {
            return exchange(stream, request).await;
        }
        let name = ServerName::try_from(host.to_owned())?;
        let connector = tokio_rustls::TlsConnector::from(self.tls.clone());
        let stream =
            connector.connect(name, stream).await.map_err(|error| match Cause::of(&error) {
                Some(Cause::PlainPeer) => {
                    anyhow!("http: server gave HTTP response to HTTPS client")
                }
                _ => error.into(),
            })?;
        exchange(stream, request).await
    }

    /// Opens a connection and closes it.
    pub async fn connect(&self, host: &str, port: u16) -> Result<()> {
        dial(host, port).await.map(drop)
    }

    /// Sends `OPTIONS /` for the host name `site`, and waits for a response with any status code.
    pub async fn any_response(&self, host: &str, port: u16, site: &str) -> Result<()> {
        let site_header = (!site.is_empty()).then(|| ("host".to_owned(), site.to_owned()));
        let mut request = get_request(host, port, "/", site_header.as_slice())?;
        *request.method_mut() = http::Method::OPTIONS;
        let stream = dial(host, port).await?;
        let Err(error) = exchange(stream, request).await else { return Ok(()) };
        let is_other_protocol = error.downcast_ref().is_some_and(hyper::Error::is_parse);
        Err(error.context(if is_other_protocol { OTHER_PROTOCOL } else { "no HTTP response" }))
    }

    /// Calls `grpc.health.v1.Health/Check` for a service.
    pub async fn grpc_health(&self, host: &str, port: u16, service: &str) -> Result<()> {
        let stream = dial(host, port).await?;
        let response = grpc_check(stream, &authority(host, port), service).await?;
        // HealthCheckResponse { status = 1 } with SERVING = 1.
        match response.get(5..) {
            Some([0x08, 0x01, ..]) => Ok(()),
            _ => Err(anyhow!("service unhealthy (responded with a status other than SERVING)")),
        }
    }
}

/// Resolves a `Location` header against the request's scheme and target (RFC 3986, section 5.2).
fn resolve(scheme: &str, target: &str, location: &str) -> Result<http::Uri, http::uri::InvalidUri> {
    let path = target.split('?').next().unwrap_or(target);
    let has_scheme = location.split(['/', '?', '#']).next().is_some_and(|s| s.ends_with(':'));
    let base = match location.as_bytes() {
        [b'/', b'/', ..] => &format!("{scheme}:"),
        [b'/', ..] => "",
        _ if has_scheme => "",
        [] | [b'?' | b'#', ..] => path,
        _ => path.trim_end_matches(|c| c != '/'),
    };
    format!("{base}{}", location.replace(' ', "%20")).parse()
}

fn without_dot_segments(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => _ = segments.pop(),
            segment => segments.push(segment),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        segments.push("");
    }
    format!("/{}", segments.join("/"))
}

fn shown(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_BODY_BYTES)]).into_owned()
}

/// Nothing listens on the port. The message is that of Go.
#[derive(Debug, thiserror::Error)]
#[error("connect: connection refused")]
pub struct Refused;

/// The node lacked a descriptor, memory or a local port for the connection, which shows nothing about the application.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotSent(io::Error);

async fn dial(host: &str, port: u16) -> Result<TcpStream> {
    let stream = TcpStream::connect((host, port)).await.map_err(dial_error);
    stream.with_context(|| format!("dial tcp {}", authority(host, port)))
}

fn dial_error(error: io::Error) -> anyhow::Error {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => anyhow!(Refused),
        io::ErrorKind::AddrNotAvailable => anyhow!(NotSent(error)),
        _ if is_exhaustion(&error) => anyhow!(NotSent(error)),
        _ => anyhow!(error),
    }
}

fn get_request(
    host: &str,
    port: u16,
    path: &str,
    headers: &[(String, String)],
) -> Result<http::Request<Full<Bytes>>> {
    let mut request = http::Request::builder().method("GET").uri(path);
    let own = |name: &str| headers.iter().any(|(n, _)| n.eq_ignore_ascii_case(name));
    for (name, value) in headers {
        request = request.header(name, value);
    }
    let defaults = [
        ("host", authority(host, port)),
        ("user-agent", format!("kube-probe/{}.{}", version::MAJOR, version::MINOR)),
        ("accept", "*/*".into()),
    ];
    for (name, value) in defaults.into_iter().filter(|(name, _)| !own(name)) {
        request = request.header(name, value);
    }
    Ok(request.body(Full::default())?)
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    request: http::Request<Full<Bytes>>,
) -> Result<http::Response<Bytes>> {
    let (mut sender, connection) = handshake(stream).await?;
    let _connection = AbortOnDropHandle::new(connection);
    let (head, body) = sender.send_request(request).await?.into_parts();
    // Reading the body spares the server a reset. Only the status code decides the result.
    let body = Limited::new(body, MAX_BODY_BYTES).collect().await;
    Ok(http::Response::from_parts(head, body.map(|body| body.to_bytes()).unwrap_or_default()))
}

async fn grpc_check(stream: TcpStream, authority: &str, service: &str) -> Result<Bytes> {
    let text = |error: hyper::Error| {
        let cause = std::error::Error::source(&error);
        anyhow!("no gRPC response: {}", cause.map_or(error.to_string(), ToString::to_string))
    };
    let executor = hyper_util::rt::TokioExecutor::new();
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(executor, TokioIo::new(stream))
            .await
            .map_err(text)?;
    let request = http::Request::builder()
        .method("POST")
        .uri(format!("http://{authority}/grpc.health.v1.Health/Check"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Full::new(health_request(service)))?;
    let roundtrip = async {
        let response = sender.send_request(request).await.map_err(text)?;
        let body = Limited::new(response.into_body(), MAX_BODY_BYTES).collect().await;
        body.map(|b| b.to_bytes()).map_err(|error| anyhow!("no gRPC response: {error}"))
    };
    tokio::select! {
        outcome = roundtrip => outcome,
        result = connection => Err(result.map_or_else(text, |()| anyhow!("no gRPC response: connection closed"))),
    }
}

/// A gRPC frame with `HealthCheckRequest { service = 1 }`.
fn health_request(service: &str) -> Bytes {
    let mut message = Vec::new();
    if let Some(length) = u8::try_from(service.len()).ok().filter(|l| (1..128).contains(l)) {
        message.extend([0x0a, length]);
        message.extend(service.as_bytes());
    }
    let length = u32::try_from(message.len()).unwrap_or(0).to_be_bytes();
    [&[0u8], length.as_slice(), &message].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_cri::{CriError, FakeRuntime};
    use rkube_testing::ErrorText;
    use std::assert_matches;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    async fn http_server(with: &'static str) -> u16 {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0; 1024];
                let _ = stream.read(&mut request).await;
                let _ = stream.write_all(with.as_bytes()).await;
            }
        });
        port
    }

    #[tokio::test]
    async fn http_and_tcp_probes_report_success_and_failure() {
        let prober = Prober::new(Arc::new(FakeRuntime::default()));
        let good = http_server("HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").await;
        let bad = http_server("HTTP/1.1 503 Busy\r\ncontent-length: 0\r\n\r\n").await;
        assert_eq!(
            prober.http_get("127.0.0.1", good, false, "/", &[]).await.unwrap(),
            Success::default()
        );
        let failed = prober.http_get("127.0.0.1", bad, false, "/x", &[]).await.error_text();
        assert_eq!(failed, "HTTP probe failed with statuscode: 503");
        assert!(prober.connect("127.0.0.1", good).await.is_ok());
        let refused = prober.connect("127.0.0.1", 1).await.map_err(Failure::from);
        assert_eq!(
            refused,
            Err(Failure::Refused("dial tcp 127.0.0.1:1: connect: connection refused".into()))
        );
        let plain = prober.http_get("127.0.0.1", good, true, "/", &[]).await.error_text();
        assert!(plain.ends_with("server gave HTTP response to HTTPS client"), "{plain}");
    }

    #[tokio::test]
    async fn redirects_are_followed_on_the_same_host() {
        let prober = Prober::new(Arc::new(FakeRuntime::default()));
        let redirect = async |location: String| {
            let response = format!(
                "HTTP/1.1 302 Found\r\nlocation: {location}\r\ncontent-length: 5\r\n\r\nFound"
            );
            prober
                .http_get("127.0.0.1", http_server(response.leak()).await, false, "/a/b", &[])
                .await
        };
        let good = http_server("HTTP/1.1 204 No Content\r\n\r\n").await;
        let bad = http_server("HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n").await;
        assert_eq!(
            redirect(format!("http://127.0.0.1:{good}/")).await.unwrap(),
            Success::default()
        );
        let failed = redirect(format!("//127.0.0.1:{bad}/")).await.error_text();
        assert_eq!(failed, "HTTP probe failed with statuscode: 404");
        let endless = redirect("../c".into()).await.error_text();
        assert!(endless.ends_with("/c\": stopped after 10 redirects"), "{endless}");
        let elsewhere = redirect(format!("http://localhost:{bad}/")).await.unwrap();
        assert_eq!(elsewhere.warning.unwrap(), "Probe terminated redirects, Response body: Found");
    }

    #[test]
    fn locations_are_resolved_against_the_request() {
        for (location, expected) in [
            ("c", "/a/c"),
            ("./", "/a/"),
            ("..", "/"),
            ("../../c", "/c"),
            ("?x", "/a/b"),
            ("/c#d", "/c"),
        ] {
            let next = resolve("http", "/a/b?q=/", location).unwrap();
            assert_eq!(without_dot_segments(next.path()), expected, "{location}");
        }
    }

    #[tokio::test]
    async fn a_command_that_does_not_return_fails_if_the_runtime_responds() {
        let runtime = Arc::new(FakeRuntime::default());
        let prober = Prober::new(runtime.clone());
        let hang = async |operation: &'static str| {
            runtime.script(|script| _ = script.delays.insert(operation, Duration::from_secs(60)));
            let check = crate::pod::probes::Check::Exec(vec!["check".into()]);
            crate::pod::probes::run_check(&prober, &check, "c1", Duration::ZERO).await
        };
        assert_eq!(hang("ExecSync").await, Err(Failure::Failed("timed out after 0 s".into())));
        assert_matches!(hang("ContainerStatus").await, Err(Failure::Unanswered(_)));
    }

    #[tokio::test]
    async fn command_that_cannot_be_run_is_an_error_not_a_failure() {
        let runtime = Arc::new(FakeRuntime::default());
        let prober = Prober::new(runtime.clone());
        let command = ["check".to_owned()];
        let exec_error = CriError::new("ExecSync", "c1", Code::Other, "no such file");
        runtime.script(|script| {
            script.exec_codes.insert("check".into(), 1);
            script.failures.insert("ExecSync", vec![exec_error]);
        });
        let second = Duration::from_secs(1);
        let not_run = prober.exec("c1", &command, second).await;
        assert_eq!(not_run, Err(Failure::Unable("no such file".into())));
        let failed = prober.exec("c1", &command, second).await;
        assert_eq!(failed, Err(Failure::Failed(String::new())));
        runtime.go_down();
        let unanswered = prober.exec("c1", &command, second).await;
        assert_matches!(unanswered, Err(Failure::Unanswered(_)));
    }

    /// A gRPC server that returns this message for every call.
    async fn grpc_server(message: &'static [u8]) -> u16 {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let respond = move |request: http::Request<hyper::body::Incoming>| async move {
            assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
            Ok::<_, !>(http::Response::new(Full::new(Bytes::from(message))))
        };
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let executor = hyper_util::rt::TokioExecutor::new();
                let service = hyper::service::service_fn(respond);
                let server = hyper::server::conn::http2::Builder::new(executor);
                tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
            }
        });
        port
    }

    #[tokio::test]
    async fn grpc_probe_succeeds_only_when_serving() {
        let prober = Prober::new(Arc::new(FakeRuntime::default()));
        let serving = grpc_server(&[0, 0, 0, 0, 2, 8, 1]).await;
        assert!(prober.grpc_health("127.0.0.1", serving, "").await.is_ok());
        // Two failures: NOT_SERVING, and an unknown service, which returns a status without a message.
        for message in [&[0, 0, 0, 0, 2, 8, 2][..], &[]] {
            let port = grpc_server(message).await;
            let failed = prober.grpc_health("127.0.0.1", port, "x").await.error_text();
            assert!(failed.contains("service unhealthy"), "{failed}");
        }
        let plain = http_server("HTTP/1.1 200 OK\r\n\r\n").await;
        let failed = prober.grpc_health("127.0.0.1", plain, "").await.error_text();
        assert!(failed.starts_with("no gRPC response: "), "{failed}");
    }

    #[test]
    fn a_health_request_is_framed() {
        assert_eq!(health_request("").as_ref(), [0, 0, 0, 0, 0]);
        assert_eq!(health_request("ab").as_ref(), [0, 0, 0, 0, 4, 0x0a, 2, b'a', b'b']);
    }

    #[test]
    fn probe_that_the_node_cannot_send_has_no_result() {
        use nix::errno::Errno;
        let failure = |errno: Errno| Failure::from(dial_error(errno.into()).context("Get"));
        for errno in [Errno::EMFILE, Errno::ENFILE, Errno::ENOBUFS, Errno::EADDRNOTAVAIL] {
            assert!(matches!(failure(errno), Failure::Unanswered(_)), "{errno}");
        }
        assert_matches!(failure(Errno::EHOSTUNREACH), Failure::Failed(_));
    }
}
