//! Parses TLS Secrets, which hold a certificate and its key.

use base64::{Engine, engine::general_purpose::STANDARD};
use k8s_openapi::api::core::v1::Secret;
use rustls::Error;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

/// The type of a TLS Secret.
pub const TYPE: &str = "kubernetes.io/tls";

/// Encodes a DER certificate as PEM.
pub fn to_pem(der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// Loads the certificate chain and key that a server presents.
///
/// # Errors
/// If an entry is missing or invalid.
pub fn read(secret: &Secret) -> Result<CertifiedKey, String> {
    let part = |key: &str| {
        let data = secret.data.as_ref().and_then(|data| data.get(key));
        data.map(|data| data.0.as_slice()).ok_or_else(|| format!("it has no {key}"))
    };
    from_pem(part("tls.crt")?, part("tls.key")?)
}

/// Like [`read`], from the contents of `tls.crt` and `tls.key`.
///
/// # Errors
/// If either is invalid or they do not match.
pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<CertifiedKey, String> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
    let chain = chain.map_err(|error| format!("cannot parse tls.crt: {error}"))?;
    if chain.is_empty() {
        return Err("tls.crt contains no certificate".into());
    }
    let key = PrivateKeyDer::from_pem_slice(key);
    let key = key.map_err(|error| format!("cannot parse tls.key: {error}"))?;
    CertifiedKey::from_der(chain, key, &ring::default_provider()).map_err(|error| match error {
        Error::InconsistentKeys(_) => "tls.key does not match tls.crt".to_owned(),
        error => format!("cannot use the certificate: {error}"),
    })
}
