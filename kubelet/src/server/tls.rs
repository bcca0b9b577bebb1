//! TLS of the kubelet's server.

use crate::KubeletError;
use crate::config::KubeletConfig;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{RootCertStore, ServerConfig, ServerConnection};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::TlsAcceptor;
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, X509Certificate};

const MASTERS: &str = "system:masters";

/// What greets clients; none if no certificate is configured.
pub fn acceptor(config: &KubeletConfig) -> Result<Option<TlsAcceptor>, KubeletError> {
    let (Some(cert), Some(key), Some(ca)) =
        (&config.tls_cert_file, &config.tls_private_key_file, &config.client_ca_file)
    else {
        return Ok(None);
    };
    let own = FromFiles { certificate: cert.clone(), key: key.clone(), last: Mutex::default() };
    own.current()?;
    let mut roots = RootCertStore::empty();
    for certificate in certificates(ca).map_err(|error| failed(ca, error))? {
        roots.add(certificate).map_err(|error| failed(ca, error.to_string()))?;
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    // Monitors show a token instead.
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .allow_unauthenticated()
        .build()
        .map_err(|error| failed(ca, error.to_string()))?;
    let mut server = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| KubeletError::Tls(error.to_string()))?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(own));
    // Upgraded streams need HTTP/1.1; nothing here gains from HTTP/2.
    server.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Some(TlsAcceptor::from(Arc::new(server))))
}

fn failed(what: &Path, error: String) -> KubeletError {
    KubeletError::Tls(format!("{}: {error}", what.display()))
}

/// Shows what the files hold at each handshake, so that a renewal needs no restart.
#[derive(Debug)]
struct FromFiles {
    certificate: PathBuf,
    key: PathBuf,
    last: Mutex<Option<Arc<CertifiedKey>>>,
}

impl FromFiles {
    fn current(&self) -> Result<Arc<CertifiedKey>, KubeletError> {
        let chain = certificates(&self.certificate).map_err(|e| failed(&self.certificate, e))?;
        if let Some(last) = self.last.lock().as_ref().filter(|last| last.cert == chain) {
            return Ok(Arc::clone(last));
        }
        let key = PrivateKeyDer::from_pem_file(&self.key)
            .map_err(|e| failed(&self.key, e.to_string()))?;
        let pair = CertifiedKey::from_der(chain, key, &rustls::crypto::ring::default_provider())
            .map_err(|e| failed(&self.certificate, e.to_string()))?;
        Ok(Arc::clone(self.last.lock().insert(Arc::new(pair))))
    }
}

impl ResolvesServerCert for FromFiles {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let current = self.current().inspect_err(|error| tracing::warn!("{error}"));
        current.ok().or_else(|| self.last.lock().clone())
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let all = CertificateDer::pem_file_iter(path).map_err(|error| error.to_string())?;
    all.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())
}

/// Who is at the other end of a connection; nobody in particular without a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    pub user: String,
    pub groups: Vec<String>,
}

impl Caller {
    /// The one that the client's certificate names.
    pub fn of(connection: &ServerConnection) -> Self {
        let certificate = connection.peer_certificates().and_then(|list| list.first());
        let parsed = certificate.and_then(|der| X509Certificate::from_der(der).ok());
        let Some((_, parsed)) = parsed else { return Self::default() };
        let text = |name: &AttributeTypeAndValue<'_>| name.as_str().map(str::to_owned).ok();
        let subject = parsed.subject();
        Self {
            user: subject.iter_common_name().find_map(text).unwrap_or_default(),
            groups: subject.iter_organization().filter_map(text).collect(),
        }
    }

    /// Whether somebody has signed who it is.
    pub fn is_known(&self) -> bool {
        !self.user.is_empty()
    }

    /// Whether it is of the organization that may do everything.
    pub fn is_master(&self) -> bool {
        self.groups.iter().any(|group| group == MASTERS)
    }
}
