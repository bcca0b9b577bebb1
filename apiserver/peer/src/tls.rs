//! What members show each other and whom they believe: certificates of the cluster's CA only.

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

/// A CA, certificate or key that can't be used.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {why}")]
pub struct TlsError {
    what: &'static str,
    why: String,
}

fn bad<E: std::fmt::Display>(what: &'static str) -> impl FnOnce(E) -> TlsError {
    move |why| TlsError { what, why: why.to_string() }
}

/// A member's certificate and the CAs that it believes, for both ends of a connection. Clones share them.
#[derive(Clone)]
pub struct PeerTls(pub(crate) Arc<Mutex<Ends>>);

/// What a connection is made with.
#[derive(Clone)]
pub(crate) struct Ends {
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
    roots: Arc<RootCertStore>,
    /// Cancelled once one of these CAs is no longer believed.
    pub(crate) distrusted: CancellationToken,
}

impl PeerTls {
    /// With the cluster's CA and the member's own chain, its certificate first, and key. The
    /// certificate carries [`crate::peer_name`] and is good for client and server use.
    ///
    /// # Errors
    /// If one of them is unusable.
    pub fn new(
        ca: &CertificateDer<'_>,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, TlsError> {
        let own = CertifiedKey::from_der(chain, key, &rustls::crypto::ring::default_provider())
            .map_err(bad("failed to load the member certificate"))?;
        Self::showing(std::slice::from_ref(ca), Arc::new(SingleCertAndKey::from(own)))
    }

    /// The same with whichever certificate `own` has at each handshake.
    ///
    /// # Errors
    /// If a CA is unusable.
    pub fn showing(
        cas: &[CertificateDer<'_>],
        own: Arc<impl ResolvesServerCert + ResolvesClientCert + 'static>,
    ) -> Result<Self, TlsError> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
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
        // Connections are few and live long, and each one is to be judged by its certificate.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        client.resumption = Resumption::disabled();
        server.alpn_protocols = vec![b"h2".to_vec()];
        client.alpn_protocols = vec![b"h2".to_vec()];
        let (server, client) = (Arc::new(server), Arc::new(client));
        let ends = Ends { server, client, roots, distrusted: CancellationToken::new() };
        Ok(PeerTls(Arc::new(Mutex::new(ends))))
    }

    pub(crate) fn ends(&self) -> Ends {
        self.0.lock().clone()
    }

    /// Goes by `next` from now on. If that lacks a CA, all connections are cut, to be judged anew.
    pub fn replace(&self, next: &PeerTls) {
        let mut next = next.ends();
        let mut ends = self.0.lock();
        match ends.roots.roots.iter().all(|ca| next.roots.roots.contains(ca)) {
            true => next.distrusted = ends.distrusted.clone(),
            false => ends.distrusted.cancel(),
        }
        *ends = next;
    }

    /// Answers whoever calls it by this name ([`crate::peer_name`]) with this certificate, too.
    pub fn answering_to(self, name: String, shown: Arc<dyn ResolvesServerCert>) -> Self {
        let otherwise = Arc::clone(&self.ends().server.cert_resolver);
        let resolver = OtherName { name, shown, otherwise };
        Arc::make_mut(&mut self.0.lock().server).cert_resolver = Arc::new(resolver);
        self
    }
}

/// The certificate for one name, and whatever else there is for all others.
#[derive(Debug)]
struct OtherName {
    name: String,
    shown: Arc<dyn ResolvesServerCert>,
    otherwise: Arc<dyn ResolvesServerCert>,
}

impl ResolvesServerCert for OtherName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        match hello.server_name() == Some(&self.name) {
            true => self.shown.resolve(hello),
            false => self.otherwise.resolve(hello),
        }
    }
}
