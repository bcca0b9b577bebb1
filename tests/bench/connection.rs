//! A keep-alive TLS connection with the admin certificate; HTTP/1.1 by default.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use std::path::Path;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The server address and the client's TLS configuration.
#[derive(Clone)]
pub struct Credentials {
    address: String,
    tls: Arc<rustls::ClientConfig>,
}

impl Credentials {
    /// Reads the credentials from a kubeconfig with embedded certificates.
    pub fn read(kubeconfig: &Path) -> Result<Self, BoxError> {
        use base64::Engine as _;
        let text = std::fs::read_to_string(kubeconfig)?;
        let value: serde_json::Value = serde_yaml::from_str(&text)?;
        let pem = |value: &serde_json::Value| -> Result<Vec<u8>, BoxError> {
            let text = value.as_str().ok_or("no embedded certificate")?;
            Ok(base64::engine::general_purpose::STANDARD.decode(text)?)
        };
        let cluster = &value["clusters"][0]["cluster"];
        let user = &value["users"][0]["user"];
        let mut roots = rustls::RootCertStore::empty();
        let ca = pem(&cluster["certificate-authority-data"])?;
        roots.add(CertificateDer::from_pem_slice(&ca).map_err(|e| format!("{e:?}"))?)?;
        let certificate = pem(&user["client-certificate-data"])?;
        let certificate =
            CertificateDer::from_pem_slice(&certificate).map_err(|e| format!("{e:?}"))?;
        let key = pem(&user["client-key-data"])?;
        let key = PrivateKeyDer::from_pem_slice(&key).map_err(|e| format!("{e:?}"))?;
        let tls = rustls::ClientConfig::builder_with_provider(rkube_transport::crypto::provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key)?;
        let server = cluster["server"].as_str().ok_or("no server")?;
        let address = server.trim_start_matches("https://").to_string();
        Ok(Credentials { address, tls: Arc::new(tls) })
    }

    pub async fn connect(&self) -> Connection {
        self.try_connect().await.expect("a connection")
    }

    /// Opens an HTTP/2 connection, as nodes do.
    pub async fn multiplexed(&self) -> Result<http2::SendRequest<Full<Bytes>>, BoxError> {
        let (sender, driver) = http2::handshake(TokioExecutor::new(), self.dial().await?).await?;
        tokio::spawn(driver);
        Ok(sender)
    }

    async fn dial(&self) -> Result<TokioIo<TlsStream<TcpStream>>, BoxError> {
        let tcp = TcpStream::connect(&self.address).await?;
        tcp.set_nodelay(true)?;
        let name = ServerName::try_from("localhost")?;
        Ok(TokioIo::new(TlsConnector::from(self.tls.clone()).connect(name, tcp).await?))
    }

    pub async fn try_connect(&self) -> Result<Connection, BoxError> {
        let (sender, driver) = handshake(self.dial().await?).await?;
        tokio::spawn(async move {
            let _ = driver.await;
        });
        Ok(Connection { sender, host: self.address.clone() })
    }
}

/// Splits a watch response into lines.
pub struct Lines {
    body: Incoming,
    buffer: Vec<u8>,
    /// Where the next line begins in the buffer.
    start: usize,
}

impl Lines {
    pub fn new(body: Incoming) -> Self {
        Lines { body, buffer: Vec::new(), start: 0 }
    }

    /// The next line without its newline, or `None` when the watch has ended.
    pub async fn next(&mut self) -> Option<&[u8]> {
        let mut seen = self.start;
        loop {
            if let Some(at) = memchr::memchr(b'\n', &self.buffer[seen..]) {
                let line = self.start..seen + at;
                self.start = line.end + 1;
                return Some(&self.buffer[line]);
            }
            self.buffer.drain(..self.start);
            self.start = 0;
            seen = self.buffer.len();
            let frame = self.body.frame().await?.ok()?;
            self.buffer.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        }
    }
}

/// An HTTP/1.1 connection to the API server.
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    host: String,
}

impl Connection {
    /// Sends a request and returns the response with a streaming body.
    pub async fn send(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<hyper::Response<Incoming>, BoxError> {
        self.sender.ready().await?;
        let mut request = Request::builder().method(method).uri(path).header("host", &self.host);
        let typed = headers.iter().any(|(name, _)| *name == "content-type");
        if !body.is_empty() && !typed {
            request = request.header("content-type", "application/json");
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        Ok(self.sender.send_request(request.body(Full::new(body))?).await?)
    }

    /// Sends a GET and returns the status code and the full body.
    pub async fn get(&mut self, path: &str) -> Result<(u16, Bytes), BoxError> {
        let response = self.send("GET", path, &[], Bytes::new()).await?;
        let status = response.status().as_u16();
        Ok((status, response.into_body().collect().await?.to_bytes()))
    }

    /// Sends a POST and panics if it fails.
    pub async fn create(&mut self, path: &str, body: Bytes) {
        self.must("POST", path, body).await;
    }

    /// Sends a DELETE and panics if it fails.
    pub async fn delete(&mut self, path: &str) {
        self.must("DELETE", path, Bytes::new()).await;
    }

    async fn must(&mut self, method: &str, path: &str, body: Bytes) {
        let response = self.send(method, path, &[], body).await.expect("a response");
        let status = response.status();
        let body = response.into_body().collect().await.expect("a body").to_bytes();
        assert!(status.is_success(), "{method} {path}: {}", String::from_utf8_lossy(&body));
    }
}
