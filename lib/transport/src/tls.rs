//! Verifiers and identities for rustls that accept the certificates that Go accepts.
//!
//! In addition to the Web PKI's certificates, these are: a leaf with `CA:TRUE`, a leaf that is itself
//! in the CA bundle, a leaf of X.509 version 1, and the extended key usage `any`.

use crate::crypto::{self, algorithms};
use crate::leaf::{Leaf, Purpose};
use anyhow::{Context as _, Result, anyhow, bail};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, verify_server_name};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConfig, ConfigBuilder, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    ServerConfig, SignatureScheme,
};
use std::sync::Arc;

/// Starts the configuration of a client.
pub fn client(
    verifier: Arc<dyn ServerCertVerifier>,
) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    ClientConfig::builder_with_provider(crypto::provider())
        .with_safe_default_protocol_versions()
        .expect("the provider supports TLS 1.2 and 1.3")
        .dangerous()
        .with_custom_certificate_verifier(verifier)
}

/// Starts the configuration of a server that requests client certificates.
pub fn server(
    verifier: Arc<dyn ClientCertVerifier>,
) -> ConfigBuilder<ServerConfig, rustls::server::WantsServerCert> {
    ServerConfig::builder_with_provider(crypto::provider())
        .with_safe_default_protocol_versions()
        .expect("the provider supports TLS 1.2 and 1.3")
        .with_client_cert_verifier(verifier)
}

/// Reads a certificate chain and its key from PEM.
///
/// # Errors
/// If one of them cannot be read, or the key does not belong to the first certificate.
pub fn identity(chain: &[u8], key: &[u8]) -> Result<Arc<SingleCertAndKey>> {
    let chain = certificates(chain).context("invalid certificate")?;
    let key = PrivateKeyDer::from_pem_slice(key).context("invalid private key")?;
    let key = crypto::provider().key_provider.load_private_key(key)?;
    let certified = Leaf::parse(&chain[0]).map_err(|e| anyhow!("invalid certificate: {e}"))?.key();
    if key.public_key().is_some_and(|own| *own != *certified) {
        bail!("the private key does not match the certificate");
    }
    Ok(Arc::new(CertifiedKey::new(chain, key).into()))
}

/// Reads at least one certificate.
fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>> {
    match CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>() {
        Ok(all) if all.is_empty() => Err(anyhow!("unable to parse bytes as PEM block")),
        all => Ok(all?),
    }
}

/// Verifies servers and clients against trusted certificates. Clients may send no certificate.
#[derive(Debug)]
pub struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    anchors: RootCertStore,
    subjects: Vec<DistinguishedName>,
}

impl Verifier {
    /// Trusts these certificates.
    ///
    /// # Errors
    /// If one of them is malformed.
    pub fn new(trusted: Vec<CertificateDer<'static>>) -> Result<Arc<Self>> {
        let mut anchors = RootCertStore::empty();
        for certificate in &trusted {
            anchors.add(certificate.clone())?;
        }
        Ok(Arc::new(Verifier { subjects: anchors.subjects(), anchors, trusted }))
    }

    /// Trusts the certificates of a PEM bundle.
    ///
    /// # Errors
    /// If it has none, or a malformed one.
    pub fn from_pem(bundle: &[u8]) -> Result<Arc<Self>> {
        Self::new(certificates(bundle)?)
    }

    /// Trusts the system's root certificates, skipping the malformed ones that some systems have.
    pub fn system() -> Arc<Self> {
        let trusted = rustls_native_certs::load_native_certs().certs;
        let mut anchors = RootCertStore::empty();
        anchors.add_parsable_certificates(trusted.iter().cloned());
        Arc::new(Verifier { subjects: Vec::new(), anchors, trusted })
    }

    pub fn trusted(&self) -> &[CertificateDer<'static>] {
        &self.trusted
    }

    fn verify<'a>(
        &self,
        certificate: &'a CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<Leaf<'a>, Error> {
        let leaf = Leaf::parse(certificate)?;
        if self.trusted.iter().any(|trusted| trusted == certificate) {
            leaf.verify_pinned(purpose, now)?;
        } else {
            leaf.verify_path(intermediates, &self.anchors.roots, purpose, now)?;
        }
        Ok(leaf)
    }
}

/// The methods that check a handshake's signature, which both of rustls's traits require.
macro_rules! verify_handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, &Leaf::parse(leaf)?.equivalent, signature, algorithms())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, &Leaf::parse(leaf)?.equivalent, signature, algorithms())
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            algorithms().supported_schemes()
        }
    };
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let leaf = self.verify(leaf, intermediates, Purpose::Server, now)?;
        verify_server_name(&ParsedCertificate::try_from(&leaf.equivalent)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    verify_handshake_signatures!();
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(leaf, intermediates, Purpose::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    verify_handshake_signatures!();
}

/// Requests a client certificate and checks only that the client has its key. The caller must verify the chain.
#[derive(Debug)]
pub struct AnyClient;

impl ClientCertVerifier for AnyClient {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _leaf: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    verify_handshake_signatures!();
}

/// Accepts any server, for `insecureSkipTLSVerify` and for pods, whose certificates have no known name.
/// Handshake signatures are not checked either: they would only prove possession of an unverified key.
#[derive(Debug)]
pub struct Insecure;

impl ServerCertVerifier for Insecure {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}
