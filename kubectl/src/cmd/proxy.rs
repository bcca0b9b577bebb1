//! `proxy`: serves the API on a local port, so that clients need no credentials.

use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use kube::client::Body;
use percent_encoding::percent_decode_str;
use regex::Regex;
use rkube_cli::client::Http;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Further connections wait.
const MAX_CONNECTIONS: usize = 256;
/// How long a client may take to send a request's headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(60);

/// Run a proxy to the Kubernetes API server.
#[derive(clap::Args, Debug)]
pub struct ProxyArgs {
    /// Port to listen on; 0 selects a free port
    #[arg(long, short = 'p', default_value_t = 8001)]
    port: u16,
    /// IP address to listen on
    #[arg(long, default_value = "127.0.0.1")]
    address: String,
    /// Unix socket to listen on instead of a port
    #[arg(long, short = 'u', default_value = "", hide_default_value = true)]
    unix_socket: String,
    /// Path prefix under which the API is served
    #[arg(long, default_value = "/")]
    api_prefix: String,
    /// Directory of static files to serve
    #[arg(long, short = 'w', default_value = "", hide_default_value = true)]
    www: String,
    /// Path prefix under which the static files are served
    #[arg(long, short = 'P', default_value = "/static/")]
    www_prefix: String,
    /// Regular expressions for the hosts to accept
    #[arg(long, default_value = r"^localhost$,^127\.0\.0\.1$,^\[::1\]$")]
    accept_hosts: String,
    /// Regular expressions for the paths to accept
    #[arg(long, default_value = "^.*")]
    accept_paths: String,
    /// Regular expressions for the paths to reject, even if --accept-paths matches
    #[arg(long, default_value = "^/api/.*/pods/.*/exec,^/api/.*/pods/.*/attach")]
    reject_paths: String,
    /// Regular expressions for the HTTP methods to reject
    #[arg(long, default_value = "^$")]
    reject_methods: String,
    /// Accept all requests, ignoring the accept and reject patterns
    #[arg(long)]
    disable_filter: bool,
    /// Ignored; accepted for compatibility with kubectl
    #[arg(long, hide = true, default_value = "0s")]
    keepalive: String,
    /// Prepend the path of the kubeconfig's server URL to each request
    #[arg(long)]
    append_server_path: bool,
}

struct Proxy {
    http: Http,
    filter: Option<Filter>,
    api_prefix: String,
    files: Option<(PathBuf, String)>,
}

struct Filter {
    hosts: Vec<Regex>,
    paths: Vec<Regex>,
    rejected_paths: Vec<Regex>,
    rejected_methods: Vec<Regex>,
}

impl Filter {
    fn new(args: &ProxyArgs) -> Result<Self> {
        let list = |text: &str| -> Result<Vec<Regex>> {
            let made =
                text.split(',').map(|p| Regex::new(p).map_err(|e| Error::msg(format!("{p}: {e}"))));
            made.collect()
        };
        Ok(Filter {
            hosts: list(&args.accept_hosts)?,
            paths: list(&args.accept_paths)?,
            rejected_paths: list(&args.reject_paths)?,
            rejected_methods: list(&args.reject_methods)?,
        })
    }

    fn allows(&self, method: &str, path: &str, host: &str) -> bool {
        let any = |list: &[Regex], text: &str| list.iter().any(|p| p.is_match(text));
        any(&self.hosts, host)
            && any(&self.paths, path)
            && !any(&self.rejected_paths, path)
            && !any(&self.rejected_methods, method)
    }
}

pub async fn run(ctx: &Context, args: &ProxyArgs) -> Result<()> {
    let filter = if args.disable_filter { None } else { Some(Filter::new(args)?) };
    if args.disable_filter && args.unix_socket.is_empty() {
        ctx.io.note(
            "Request filter disabled, your proxy is vulnerable to XSRF attacks, please be cautious",
        );
    }
    let slashed = |prefix: &str| {
        format!("/{}", format!("{}/", prefix.trim_matches('/')).trim_start_matches('/'))
    };
    let files =
        (!args.www.is_empty()).then(|| (PathBuf::from(&args.www), slashed(&args.www_prefix)));
    let proxy = Proxy {
        http: ctx.http().await?.clone(),
        filter,
        api_prefix: slashed(&args.api_prefix),
        files,
    };
    let proxy = Arc::new(proxy);
    let connections = Arc::new(tokio::sync::Semaphore::new(MAX_CONNECTIONS));
    #[cfg(windows)]
    if !args.unix_socket.is_empty() {
        return Err(Error::msg("--unix-socket is not supported on Windows; use --port"));
    }
    #[cfg(unix)]
    if !args.unix_socket.is_empty() {
        let listener = tokio::net::UnixListener::bind(&args.unix_socket)?;
        ctx.io.line(format!("Starting to serve on {}", args.unix_socket));
        loop {
            let permit = connections.clone().acquire_owned().await;
            let (stream, _) = listener.accept().await?;
            let proxy = proxy.clone();
            tokio::spawn(async move {
                serve(proxy, stream).await;
                drop(permit);
            });
        }
    }
    let listener = tokio::net::TcpListener::bind((args.address.as_str(), args.port))
        .await
        .map_err(|e| Error::msg(format!("listen tcp {}:{}: bind: {e}", args.address, args.port)))?;
    ctx.io.line(format!("Starting to serve on {}", listener.local_addr()?));
    loop {
        let permit = connections.clone().acquire_owned().await;
        let (stream, _) = listener.accept().await?;
        let proxy = proxy.clone();
        tokio::spawn(async move {
            serve(proxy, stream).await;
            drop(permit);
        });
    }
}

async fn serve(
    proxy: Arc<Proxy>,
    stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static,
) {
    let service = hyper::service::service_fn(move |request| {
        let proxy = proxy.clone();
        async move { Ok::<_, !>(proxy.handle(request).await) }
    });
    let mut server = hyper::server::conn::http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    // An error here is a broken connection, which needs no report.
    let _ = server.serve_connection(TokioIo::new(stream), service).with_upgrades().await;
}

fn text_response(code: StatusCode, text: impl Into<String>) -> Response<Body> {
    let mut response = Response::new(Body::from(text.into().into_bytes()));
    *response.status_mut() = code;
    response
}

impl Proxy {
    async fn handle(&self, request: Request<Incoming>) -> Response<Body> {
        // Filter on the decoded path, as the server sees it: `%65xec` means `exec`.
        let path = unescaped(request.uri().path());
        let host = request.headers().get("host").and_then(|h| h.to_str().ok()).unwrap_or("");
        if let Some(filter) = &self.filter
            && !filter.allows(request.method().as_str(), &path, without_port(host))
        {
            return text_response(StatusCode::FORBIDDEN, "Forbidden\n");
        }
        if let Some((dir, prefix)) = &self.files
            && let Some(rest) = path.strip_prefix(prefix.as_str())
        {
            return serve_file(dir, rest);
        }
        let path = request.uri().path().to_owned();
        let Some(rest) = path.strip_prefix(self.api_prefix.as_str()) else {
            return text_response(StatusCode::NOT_FOUND, "404 page not found\n");
        };
        let query = request.uri().query().map(|q| format!("?{q}")).unwrap_or_default();
        let target = format!("/{rest}{query}");
        match self.forward(request, &target).await {
            Ok(response) => response,
            Err(e) => text_response(StatusCode::BAD_GATEWAY, format!("{e}\n")),
        }
    }

    async fn forward(
        &self,
        mut request: Request<Incoming>,
        target: &str,
    ) -> Result<Response<Body>> {
        let upgrade = request.headers().get(header::UPGRADE).cloned();
        let client = upgrade.is_some().then(|| hyper::upgrade::on(&mut request));
        let (head, body) = request.into_parts();
        let body = body.collect().await.map_err(|e| Error::msg(e.to_string()))?.to_bytes();
        let mut forwarded = Request::builder().method(head.method).uri(target);
        for (name, value) in &head.headers {
            // These headers are hop-by-hop, or carry the client's credentials.
            let own = [
                "host",
                "connection",
                "content-length",
                "transfer-encoding",
                "upgrade",
                "authorization",
            ];
            if !own.contains(&name.as_str()) {
                forwarded = forwarded.header(name, value);
            }
        }
        let mut forwarded =
            forwarded.body(Body::from(body)).map_err(|e| Error::msg(e.to_string()))?;
        let (Some(upgrade), Some(client)) = (upgrade, client) else {
            return Ok(without_connection_headers(self.http.forward(forwarded).await?));
        };
        forwarded.headers_mut().insert(header::UPGRADE, upgrade);
        forwarded.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        let mut response = self.http.forward_upgrade(forwarded).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Ok(without_connection_headers(response));
        }
        let server = hyper::upgrade::on(&mut response);
        tokio::spawn(async move {
            // The upgrade fails if either side has already closed its connection.
            if let Ok((client, server)) = tokio::try_join!(client, server) {
                rkube_streaming::join(TokioIo::new(client), TokioIo::new(server)).await;
            }
        });
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        Ok(response.map(|_| Body::empty()))
    }
}

/// Percent-decodes a path; returns it unchanged if the result is not UTF-8.
fn unescaped(path: &str) -> String {
    percent_decode_str(path).decode_utf8().unwrap_or(path.into()).into_owned()
}

/// Removes the hop-by-hop headers of a response.
fn without_connection_headers(mut response: Response<Body>) -> Response<Body> {
    for name in [header::CONNECTION, header::TRANSFER_ENCODING] {
        response.headers_mut().remove(name);
    }
    response
}

/// Strips the port from a host such as `[::1]:80` or `localhost:80`.
fn without_port(host: &str) -> &str {
    match host.rfind(':') {
        Some(at) if !host.ends_with(']') => &host[..at],
        _ => host,
    }
}

/// Serves a file from a directory. Paths outside of it get 404.
fn serve_file(dir: &Path, name: &str) -> Response<Body> {
    let missing = || text_response(StatusCode::NOT_FOUND, "404 page not found\n");
    let name = Path::new(name);
    if name.components().any(|c| !matches!(c, Component::Normal(_))) {
        return missing();
    }
    let path = dir.join(name);
    let path = if path.is_dir() { path.join("index.html") } else { path };
    match (path.canonicalize(), dir.canonicalize()) {
        (Ok(real), Ok(root)) if real.starts_with(&root) => match std::fs::read(real) {
            Ok(bytes) => Response::new(Body::from(bytes)),
            Err(_) => missing(),
        },
        _ => missing(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_filter_checks_host_and_path() {
        let cli = crate::cli::parse(["rkubectl", "proxy"].map(Into::into)).unwrap();
        let crate::cli::Verb::Proxy(args) = cli.verb else { panic!() };
        let filter = Filter::new(&args).unwrap();
        for (method, path, host, wanted) in [
            ("GET", "/api/v1/pods", "localhost", true),
            ("POST", "/api/v1/namespaces/a/pods/b/exec", "localhost", false),
            ("GET", "/", "evil.example", false),
            ("GET", "/", "127.0.0.1", true),
        ] {
            assert_eq!(filter.allows(method, path, host), wanted, "{method} {path} {host}");
        }
        assert_eq!(without_port("[::1]:80"), "[::1]");
        assert_eq!(without_port("localhost"), "localhost");
    }

    #[test]
    fn paths_are_decoded_before_filtering() {
        assert_eq!(unescaped("/api/v1/pods/x/%65x%65c"), "/api/v1/pods/x/exec");
        assert_eq!(unescaped("/a%2Fb%zz%"), "/a/b%zz%");
        assert_eq!(unescaped("/%ff"), "/%ff");
    }

    #[test]
    fn files_outside_the_directory_are_not_served() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("a.txt"), "a").unwrap();
        assert_eq!(serve_file(dir.path(), "a.txt").status(), StatusCode::OK);
        for name in ["../a.txt", "/etc/passwd", "none", "x/../a.txt"] {
            assert_eq!(serve_file(dir.path(), name).status(), StatusCode::NOT_FOUND, "{name}");
        }
    }
}
