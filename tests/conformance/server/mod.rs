//! The servers that tests run in pods. Their image contains this test binary and its libraries. In the image, the first
//! argument selects the server: `netexec` (compatible with the command of that name in upstream's image) or `flunders`
//! (the sample API server).

mod flunders;
mod plain;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use std::process::ExitCode;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// An environment variable that is set in the image and makes this binary act as a server.
const SERVER_MODE_ENV: &str = "RKUBE_TEST_SERVER";

type FullResponse = Response<Full<Bytes>>;

/// A request extension that marks clients with a certificate from the configured CA.
#[derive(Clone, Copy)]
struct VerifiedClient;

/// Handles a request whose body has been read.
type Handler = Arc<dyn Fn(Request<Bytes>) -> BoxFuture<'static, FullResponse> + Send + Sync>;

/// If this process runs in the server image, serves until SIGTERM.
pub fn run_if_in_image() -> Option<ExitCode> {
    std::env::var_os(SERVER_MODE_ENV)?;
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let ended = runtime.block_on(async {
        let mut terminate =
            tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
        tokio::select! {
            served = serve(std::env::args().skip(1).collect()) => served,
            _ = terminate.recv() => Ok(()),
        }
    });
    Some(match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:?}");
            ExitCode::FAILURE
        }
    })
}

async fn serve(args: Vec<String>) -> Result<()> {
    let value = |name: &str| -> Result<&str> {
        let found = args.iter().find_map(|arg| arg.strip_prefix(name)?.strip_prefix('='));
        found.with_context(|| format!("{name} is missing"))
    };
    let port = || -> Result<u16> { Ok(value("--port")?.parse()?) };
    match args.first().map(String::as_str) {
        Some("flunders") => {
            let acceptor = acceptor(
                value("--tls-cert-file")?,
                value("--tls-private-key-file")?,
                value("--requestheader-client-ca-file")?,
            )?;
            let flunders = flunders::Flunders::default();
            listen(port()?, Some(acceptor), Arc::new(move |r| flunders.respond(r))).await
        }
        Some("netexec") => {
            plain::netexec(port()?, value("--udp-port").ok().map(str::parse).transpose()?).await
        }
        other => bail!("not a server: {other:?}"),
    }
}

/// Builds a TLS acceptor for which client certificates are optional.
fn acceptor(certificate: &str, key: &str, client_ca: &str) -> Result<TlsAcceptor> {
    let read = |file| CertificateDer::pem_file_iter(file)?.collect::<Result<Vec<_>, _>>();
    let provider = rkube_transport::crypto::provider();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(read(client_ca)?);
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier.allow_unauthenticated().build()?)
        .with_single_cert(read(certificate)?, PrivateKeyDer::from_pem_file(key)?)?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

async fn listen(port: u16, tls: Option<TlsAcceptor>, handler: Handler) -> Result<()> {
    let listener = TcpListener::bind(("0.0.0.0", port)).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        let tls = tls.clone();
        let handler = handler.clone();
        tokio::spawn(async move {
            match tls {
                None => serve_connection(stream, handler, None).await,
                Some(tls) => match tls.accept(stream).await {
                    Ok(stream) => {
                        let verified =
                            stream.get_ref().1.peer_certificates().map(|_| VerifiedClient);
                        serve_connection(stream, handler, verified).await;
                    }
                    Err(error) => eprintln!("TLS handshake: {error}"),
                },
            }
        });
    }
}

async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    handler: Handler,
    verified: Option<VerifiedClient>,
) {
    let service = service_fn(move |request: Request<Incoming>| {
        let handler = handler.clone();
        async move {
            let (mut head, body) = request.into_parts();
            if let Some(verified) = verified {
                head.extensions.insert(verified);
            }
            let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
            let method = head.method.clone();
            let path = head.uri.path().to_owned();
            let response = handler(Request::from_parts(head, body)).await;
            println!("{method} {path}: {}", response.status());
            Ok::<_, !>(response)
        }
    });
    // Ignore clients that disconnect mid-request.
    let _ =
        Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await;
}

fn text(code: u16, text: impl Into<String>) -> FullResponse {
    typed(code, "text/plain; charset=utf-8", text.into())
}

fn json(value: &serde_json::Value) -> FullResponse {
    typed(200, "application/json", value.to_string())
}

fn typed(code: u16, kind: &str, body: String) -> FullResponse {
    let response = Response::builder().status(code).header("content-type", kind);
    response.body(Full::from(body)).expect("a response")
}
