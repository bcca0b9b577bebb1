//! The TLS configuration of the API server, and client certificate authentication.
//!
//! As in upstream, the handshake only proves that a client has the key of its certificate. The chain is verified
//! afterwards, so that an invalid certificate gets a 401 that every client can read, and the reason is logged. A
//! resumed connection is verified again.

use crate::identity::{Caller, Identity};
use crate::pki::{Pki, PkiError};
use rkube_transport::tls::{self, Verifier};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme,
};
use std::sync::Arc;
use std::time::Duration;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The maximum length of a logged rejection, because an unauthenticated client controls the length of its certificate's
/// fields.
const MAX_REASON_CHARS: usize = 300;

fn tls_error(what: &str, why: impl std::fmt::Display) -> PkiError {
    PkiError::Crypto { what: what.into(), why: format!("{why:#}") }
}

fn verifier(pki: &Pki) -> Result<Arc<Verifier>, PkiError> {
    Verifier::from_pem(pki.bundle().as_bytes())
        .map_err(|e| tls_error("failed to load the cluster CA bundle", e))
}

/// The server's TLS configuration: HTTP/2 and HTTP/1.1, with optional client certificates.
#[derive(Clone)]
pub struct ServerTls {
    pub config: Arc<ServerConfig>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl ServerTls {
    /// Builds the configuration from the serving certificate and the cluster CA.
    ///
    /// # Errors
    /// If a certificate or key is unusable.
    pub fn new(pki: &Pki) -> Result<Self, PkiError> {
        let clients: Arc<dyn ClientCertVerifier> = verifier(pki)?;
        let mut config = tls::server(Arc::new(ProofOfPossession(Arc::clone(&clients))))
            .with_cert_resolver(pki.server.clone());
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(ServerTls { config: Arc::new(config), clients })
    }

    /// Authenticates a client by its certificate chain (leaf first) at `now`. The handshake has already proved that it
    /// has the key.
    pub fn caller(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Caller {
        let Some((leaf, intermediates)) = chain.split_first() else { return Caller::anonymous() };
        let identity = Identity::from_certificate(leaf);
        if let Err(error) = self.clients.verify_client_cert(leaf, intermediates, now) {
            let user = identity.map(|i| i.user).unwrap_or_default();
            let why = format!("{error}: the certificate of {user:?}");
            return Caller::Rejected(why.chars().take(MAX_REASON_CHARS).collect());
        }
        match identity {
            Some(identity) => Caller::Known { identity, until: Some(chain_expiry(chain, now)) },
            None => Caller::anonymous(),
        }
    }
}

/// The earliest expiry in a valid chain. Certificates that have already expired are ignored, because verification did
/// not need them.
fn chain_expiry(chain: &[CertificateDer<'_>], now: UnixTime) -> UnixTime {
    let ends = chain.iter().filter_map(|der| {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let seconds = u64::try_from(certificate.validity().not_after.timestamp()).ok()?;
        Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds)))
    });
    ends.filter(|end| *end >= now).min().unwrap_or(now)
}

/// Accepts any certificate whose key the client proves to have. The inner verifier checks the handshake signatures and
/// supplies the CA hints.
#[derive(Debug)]
struct ProofOfPossession(Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for ProofOfPossession {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// The client configuration for kubelets: they must present a certificate from the cluster CA, and receive this
/// server's client certificate.
pub fn kubelet_client_config(pki: &Pki) -> Result<Arc<ClientConfig>, PkiError> {
    let mut config =
        tls::client(verifier(pki)?).with_client_cert_resolver(pki.kubelet_client.clone());
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ApiServerConfig;
    use crate::pki::Pair;
    use std::time::SystemTime;

    const DAY: u64 = 24 * 3600;
    /// When the PKIs of these tests are created.
    const CREATED_AT: u64 = 2_000_000_000;

    fn made() -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(CREATED_AT)
    }

    fn pki() -> (tempfile::TempDir, Pki) {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::open(&ApiServerConfig::new(dir.path()), made()).unwrap();
        (dir, pki)
    }

    fn at(seconds: u64) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_secs(seconds))
    }

    /// Why a certificate is rejected at a given time.
    fn rejection(tls: &ServerTls, pair: &Pair, seconds: u64) -> String {
        match tls.caller(&pair.der().unwrap().0, at(seconds)) {
            Caller::Rejected(why) => why,
            known => panic!("{known:?}"),
        }
    }

    #[test]
    fn cluster_certificate_is_accepted_until_it_expires() {
        let (_dir, pki) = pki();
        let tls = ServerTls::new(&pki).unwrap();
        let end = CREATED_AT + 365 * DAY;
        let identity = Identity::new("kubernetes-admin", [crate::identity::MASTERS.to_owned()]);
        let known = Caller::Known { identity, until: Some(at(end)) };
        let (mut chain, _) = pki.admin.pair_at(made()).der().unwrap();
        for now in [CREATED_AT, end] {
            assert_eq!(tls.caller(&chain, at(now)), known);
        }
        // The CA expires later, so adding it changes nothing.
        chain.extend(pki.ca_pair().der().unwrap().0);
        assert_eq!(tls.caller(&chain, at(CREATED_AT)), known);
        assert_eq!(tls.caller(&[], at(CREATED_AT)), Caller::anonymous());
    }

    #[test]
    fn rejections_give_the_reason() {
        let ((_dir, pki), (_other_dir, other)) = (pki(), pki());
        let tls = ServerTls::new(&pki).unwrap();
        let cases = [
            (&pki.admin.pair_at(made()), CREATED_AT + 365 * DAY + 1, "expired"),
            (&pki.admin.pair_at(made()), CREATED_AT - DAY, "not valid yet"),
            (&pki.server.pair_at(made()), CREATED_AT, "extended key usage"),
            (&other.admin.pair_at(made()), CREATED_AT, "BadSignature"),
        ];
        for (pair, now, why) in cases {
            let reason = rejection(&tls, pair, now);
            assert!(reason.contains(why), "{why}: {reason}");
            assert!(reason.contains("the certificate of \"kube"), "{reason}");
        }
        let long = "x".repeat(10_000);
        let truncated =
            rejection(&tls, &other.issue_client(&long, None, made()).unwrap(), CREATED_AT);
        assert!(
            truncated.contains("BadSignature") && truncated.len() <= MAX_REASON_CHARS,
            "{truncated}"
        );
    }
}
