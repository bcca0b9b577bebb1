//! The mutual TLS configuration between members, which trusts only the cluster's CAs.

use parking_lot::Mutex;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{
    ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// An invalid CA, certificate or key.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {why}")]
pub struct TlsError {
    what: &'static str,
    why: String,
}

fn bad<E: std::fmt::Display>(what: &'static str) -> impl FnOnce(E) -> TlsError {
    move |why| TlsError { what, why: why.to_string() }
}

/// A member's certificate and trusted CAs, for both ends of a connection. Clones share them.
#[derive(Clone)]
pub struct PeerTls(pub(crate) Arc<Mutex<TlsConfigs>>);

/// The server and client configurations for new connections.
#[derive(Clone)]
pub(crate) struct TlsConfigs {
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
    roots: Arc<RootCertStore>,
    /// Cancelled once one of these CAs is retired.
    pub(crate) distrusted: CancellationToken,
}

impl PeerTls {
    /// Creates the configuration from the cluster's CA and the member's chain (leaf first) and key. The certificate
    /// must contain [`crate::peer_name`] and be valid for client and server use.
    pub fn new(
        ca: &CertificateDer<'_>,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, TlsError> {
        let certified_key =
            CertifiedKey::from_der(chain, key, &rkube_transport::crypto::provider())
                .map_err(bad("failed to load the member certificate"))?;
        Self::with_resolver(
            std::slice::from_ref(ca),
            Arc::new(SingleCertAndKey::from(certified_key)),
        )
    }

    /// Like [`PeerTls::new`], but resolves the certificate from `own` at each handshake.
    pub fn with_resolver(
        cas: &[CertificateDer<'_>],
        own: Arc<impl ResolvesServerCert + ResolvesClientCert + 'static>,
    ) -> Result<Self, TlsError> {
        let provider = rkube_transport::crypto::provider();
        let mut roots = RootCertStore::empty();
        for ca in cas {
            roots.add(ca.clone()).map_err(bad("failed to load the cluster CA bundle"))?;
        }
        let roots = Arc::new(roots);
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()
                .map_err(bad("failed to build the peer certificate verifier"))?;
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(bad("failed to select TLS versions"))?
            .with_client_cert_verifier(clients)
            .with_cert_resolver(own.clone());
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(bad("failed to select TLS versions"))?
            .with_root_certificates(Arc::clone(&roots))
            .with_client_cert_resolver(own);
        // Disable session resumption. Connections are few and long-lived, and each must be verified by its certificate.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        client.resumption = Resumption::disabled();
        server.alpn_protocols = vec![b"h2".to_vec()];
        client.alpn_protocols = vec![b"h2".to_vec()];
        let server = Arc::new(server);
        let client = Arc::new(client);
        let ends = TlsConfigs { server, client, roots, distrusted: CancellationToken::new() };
        Ok(PeerTls(Arc::new(Mutex::new(ends))))
    }

    pub(crate) fn ends(&self) -> TlsConfigs {
        self.0.lock().clone()
    }

    /// Switches to `next`. If it lacks one of the current CAs, all connections are closed, so that they are verified
    /// again.
    pub fn replace(&self, next: &PeerTls) {
        let mut next = next.ends();
        let mut ends = self.0.lock();
        if ends.roots.roots.iter().all(|ca| next.roots.roots.contains(ca)) {
            next.distrusted = ends.distrusted.clone();
        } else {
            ends.distrusted.cancel();
        }
        *ends = next;
    }

    /// Also serves this certificate to clients that request this name ([`crate::peer_name`]).
    pub fn with_alias(self, name: String, certificate: Arc<dyn ResolvesServerCert>) -> Self {
        let otherwise = Arc::clone(&self.ends().server.cert_resolver);
        let resolver = SniResolver { name, certificate, otherwise };
        Arc::make_mut(&mut self.0.lock().server).cert_resolver = Arc::new(resolver);
        self
    }
}

/// Resolves one server name to a specific certificate, and all others to the default.
#[derive(Debug)]
struct SniResolver {
    name: String,
    certificate: Arc<dyn ResolvesServerCert>,
    otherwise: Arc<dyn ResolvesServerCert>,
}

impl ResolvesServerCert for SniResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if hello.server_name() == Some(&self.name) {
            self.certificate.resolve(hello)
        } else {
            self.otherwise.resolve(hello)
        }
    }
}
