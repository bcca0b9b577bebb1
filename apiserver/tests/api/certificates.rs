//! Client certificates: which are accepted, and how the others are rejected.

use crate::common::{self, Client, Harness, PODS};
use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::SendRequest;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use rkube_apiserver::pki::{Pair, make_ca};
use rustls::SupportedProtocolVersion;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::ServerName;
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use std::io::Write;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Issues an administrator's certificate that is valid from a day ago to `until`, with these extended key usages.
fn issue(ca: &Pair, until: SystemTime, purposes: Vec<ExtendedKeyUsagePurpose>) -> Pair {
    let ca_key = KeyPair::from_pem(&ca.key).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&ca.certificate, ca_key).unwrap();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "jane");
    params.distinguished_name.push(DnType::OrganizationName, "system:masters");
    params.not_before = (SystemTime::now() - DAY).into();
    params.not_after = until.into();
    params.extended_key_usages = purposes;
    let key = rkube_apiserver::pki::private_key::generate().unwrap();
    let certificate = params.signed_by(&key, &issuer).unwrap().pem();
    Pair { certificate, key: key.serialize_pem() }
}

/// Presents one pair's certificate and signs with another pair's key.
#[derive(Debug)]
struct CertResolver(Arc<CertifiedKey>);

impl CertResolver {
    fn new(certificate: &Pair, key: &Pair) -> Self {
        let (chain, _) = certificate.der().unwrap();
        let (_, key) = key.der().unwrap();
        let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&key).unwrap();
        CertResolver(Arc::new(CertifiedKey::new(chain, key)))
    }
}

impl ResolvesClientCert for CertResolver {
    fn resolve(&self, _: &[&[u8]], _: &[rustls::SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// A client configuration that is limited to one TLS version.
fn config(
    h: &Harness,
    version: &'static SupportedProtocolVersion,
    resolver: CertResolver,
) -> Arc<rustls::ClientConfig> {
    let provider = rkube_transport::crypto::provider();
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(common::roots(&h.server.ca_pem()))
        .with_client_cert_resolver(Arc::new(resolver));
    Arc::new(config)
}

fn client(
    h: &Harness,
    version: &'static SupportedProtocolVersion,
    resolver: CertResolver,
) -> Client {
    Client::with(h.address, config(h, version, resolver))
}

/// Writes a long request, finishes it once the failed handshake is logged, and reads the response.
async fn write_past_failed_handshake(
    h: &Harness,
    config: Arc<rustls::ClientConfig>,
    log: &Log,
) -> std::io::Result<usize> {
    let stream = TcpStream::connect(h.address).await?;
    let name = ServerName::try_from("localhost").unwrap();
    let mut stream = TlsConnector::from(config).connect(name, stream).await?;
    stream.write_all(&[b'x'; 1 << 20]).await?;
    while log.lines("TLS handshake failed").is_empty() {
        tokio::task::yield_now().await;
    }
    stream.write_all(b"x").await?;
    stream.flush().await?;
    stream.read(&mut [0; 1024]).await
}

/// Sends a GET on a persistent connection and returns the status code and body.
async fn get(sender: &mut SendRequest<Full<Bytes>>, path: &str) -> (u16, String) {
    let request = Request::get(path).header("host", "localhost").body(Full::default()).unwrap();
    sender.ready().await.unwrap();
    let (head, body) = sender.send_request(request).await.unwrap().into_parts();
    let bytes = body.collect().await.unwrap().to_bytes();
    (head.status.as_u16(), String::from_utf8(bytes.to_vec()).unwrap())
}

/// Captures this thread's log in memory.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    fn start() -> (Self, tracing::subscriber::DefaultGuard) {
        let log = Log::default();
        let writer = log.clone();
        let subscriber =
            tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).finish();
        (log, tracing::subscriber::set_default(subscriber))
    }

    fn lines(&self, with: &str) -> Vec<String> {
        let text = String::from_utf8(self.0.lock().unwrap().clone()).unwrap();
        text.lines().filter(|line| line.contains(with)).map(str::to_owned).collect()
    }
}

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn certificates_of_the_cluster_ca_are_accepted() {
    let h = Harness::start().await;
    let ca = &h.server.pki().ca_pair();
    let tomorrow = SystemTime::now() + DAY;
    let client_use = issue(ca, tomorrow, vec![ExtendedKeyUsagePurpose::ClientAuth]);
    // A certificate without extended key usages is valid for any usage.
    for pair in [client_use, issue(ca, tomorrow, Vec::new())] {
        h.client(Some(pair.clone())).get(PODS).await.expect(200);
        for version in [&TLS12, &TLS13] {
            client(&h, version, CertResolver::new(&pair, &pair)).get(PODS).await.expect(200);
        }
    }
    h.stop().await;
}

#[tokio::test]
async fn invalid_certificates_get_401_on_every_path() {
    let h = Harness::start().await;
    let namesake = Harness::start().await;
    let pki = h.server.pki();
    let now = SystemTime::now();
    let client_use = || vec![ExtendedKeyUsagePurpose::ClientAuth];
    let own = make_ca("other-ca", SystemTime::now()).unwrap();
    let cases = [
        ("expired", issue(&pki.ca_pair(), now - Duration::from_secs(3600), client_use())),
        ("not valid yet", pki.issue_client("late", Some("system:masters"), now + DAY).unwrap()),
        ("for servers", pki.server.pair()),
        ("of an unknown authority", issue(&own, now + DAY, client_use())),
        ("of an authority of the same name", namesake.server.pki().admin.pair()),
        ("its own authority", own),
    ];
    for (what, pair) in cases {
        for version in [&TLS12, &TLS13] {
            let client = client(&h, version, CertResolver::new(&pair, &pair));
            for path in [PODS, "/api", "/healthz", "/readyz", "/version", "/rkube/v1/ca"] {
                let response = client.get(path).await;
                assert_eq!(response.status, 401, "{what}, {path}: {}", response.text());
                assert_eq!(
                    response.rejected(401, "Unauthorized"),
                    "Unauthorized",
                    "{what}, {path}"
                );
            }
            let join = client.send(Method::POST, "/rkube/v1/join", &[], "{}").await;
            join.rejected(401, "Unauthorized");
        }
    }
    h.admin().get(PODS).await.expect(200);
    // Conversely, a client that trusts another CA rejects the server.
    let wrong = Client::new(h.address, &namesake.server.ca_pem(), None);
    assert!(wrong.try_send(Method::GET, "/version", &[], "").await.is_err());
    namesake.stop().await;
    h.stop().await;
}

#[tokio::test]
async fn a_certificate_without_its_key_fails_the_handshake() {
    let h = Harness::start().await;
    let thief = h.server.pki().issue_client("thief", None, SystemTime::now()).unwrap();
    for version in [&TLS12, &TLS13] {
        client(&h, version, CertResolver::new(&thief, &thief)).get("/version").await.expect(200);
        let (log, _guard) = Log::start();
        let stolen = CertResolver::new(&h.server.pki().admin.pair(), &thief);
        let attempt = write_past_failed_handshake(&h, config(&h, version, stolen), &log);
        let response =
            tokio::time::timeout(Duration::from_secs(20), attempt).await.expect("an end");
        let error = response.expect_err("the handshake fails").to_string();
        // The client receives the TLS alert even though it kept writing.
        assert!(error.contains("DecryptError"), "{version:?}: {error}");
        let lines = log.lines("TLS handshake failed");
        assert!(lines.len() == 1 && lines[0].contains("BadSignature"), "{lines:?}");
    }
    h.stop().await;
}

#[tokio::test]
async fn a_rejected_certificate_is_logged_once_per_connection() {
    let h = Harness::start().await;
    let (log, _guard) = Log::start();
    let hour_ago = SystemTime::now() - Duration::from_secs(3600);
    let expired = issue(&h.server.pki().ca_pair(), hour_ago, Vec::new());
    let mut sender = h.client(Some(expired)).open().await.unwrap();
    for _ in 0..3 {
        assert_eq!(get(&mut sender, PODS).await.0, 401);
    }
    let lines = log.lines("rejected client certificate");
    let [line] = lines.as_slice() else { panic!("{lines:?}") };
    assert!(line.contains("INFO") && line.contains("127.0.0.1:"), "{line}");
    assert!(line.contains("\"jane\"") && line.contains("expired"), "{line}");
    h.stop().await;
}

#[tokio::test]
async fn an_open_connection_gets_401_once_its_certificate_expires() {
    let h = Harness::start().await;
    let (log, _guard) = Log::start();
    // Long enough for the first request to succeed on a busy machine.
    let soon = SystemTime::now() + Duration::from_secs(6);
    let pair = issue(&h.server.pki().ca_pair(), soon, Vec::new());
    let mut sender = h.client(Some(pair)).open().await.unwrap();
    assert_eq!(get(&mut sender, PODS).await.0, 200);
    let started = Instant::now();
    let body = loop {
        match get(&mut sender, PODS).await {
            (200, _) => assert!(started.elapsed() < Duration::from_secs(30), "it never expires"),
            (code, body) => {
                assert_eq!(code, 401, "{body}");
                break body;
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    assert!(body.contains(r#""reason":"Unauthorized""#), "{body}");
    assert_eq!(get(&mut sender, "/version").await.0, 401);
    let lines = log.lines("rejected client certificate");
    assert!(lines.len() == 1 && lines[0].contains("expired at"), "{lines:?}");
    h.stop().await;
}
