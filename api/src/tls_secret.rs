//! Parses TLS Secrets, which hold a certificate and its key.

use base64::{Engine, engine::general_purpose::STANDARD};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;
use rustls::Error;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::GeneralName;

/// The type of a TLS Secret.
pub const TYPE: &str = "kubernetes.io/tls";

/// The first certificate of a chain.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Leaf {
    pub der: Vec<u8>,
    /// The DNS names, in lower case.
    pub names: Vec<String>,
    /// The organization and the common name of the issuer.
    pub issuer: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

impl Leaf {
    /// `None` if the PEM text has no well-formed certificate.
    pub fn parse(chain: &[u8]) -> Option<Self> {
        let der = CertificateDer::from_pem_slice(chain).ok()?;
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).ok()?;
        let names = certificate.subject_alternative_name().ok().flatten();
        let names = names.into_iter().flat_map(|names| &names.value.general_names);
        let names = names.filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        });
        let issuer = certificate.issuer();
        let validity = certificate.validity();
        let issuer = issuer.iter_organization().chain(issuer.iter_common_name());
        // The last day of the year 9999, which means no expiry, is out of range.
        let time = |seconds| Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX);
        Some(Leaf {
            der: der.to_vec(),
            names: names.collect(),
            issuer: Vec::from_iter(issuer.flat_map(|part| part.as_str())).join(" "),
            not_before: time(validity.not_before.timestamp()),
            not_after: time(validity.not_after.timestamp()),
        })
    }

    /// Whether the certificate is valid for a host.
    pub fn covers(&self, host: &str) -> bool {
        let wildcard = crate::ingress::wildcard_of(host);
        self.names.iter().any(|name| name == host || Some(name) == wildcard.as_ref())
    }

    pub fn lifetime(&self) -> SignedDuration {
        self.not_after.duration_since(self.not_before)
    }
}

/// Encodes a DER certificate as PEM.
pub fn to_pem(der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// Loads the certificate chain and key that a server presents.
///
/// # Errors
/// If an entry is missing or invalid.
pub fn read(secret: &Secret, provider: &CryptoProvider) -> Result<CertifiedKey, String> {
    let part = |key: &str| {
        let data = secret.data.as_ref().and_then(|data| data.get(key));
        data.map(|data| data.0.as_slice()).ok_or_else(|| format!("it has no {key}"))
    };
    from_pem(part("tls.crt")?, part("tls.key")?, provider)
}

/// Like [`read`], from the contents of `tls.crt` and `tls.key`.
///
/// # Errors
/// If either is invalid or they do not match.
pub fn from_pem(
    chain: &[u8],
    key: &[u8],
    provider: &CryptoProvider,
) -> Result<CertifiedKey, String> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
    let chain = chain.map_err(|error| format!("cannot parse tls.crt: {error}"))?;
    if chain.is_empty() {
        return Err("tls.crt contains no certificate".into());
    }
    let key = PrivateKeyDer::from_pem_slice(key);
    let key = key.map_err(|error| format!("cannot parse tls.key: {error}"))?;
    CertifiedKey::from_der(chain, key, provider).map_err(|error| match error {
        Error::InconsistentKeys(_) => "tls.key does not match tls.crt".to_owned(),
        error => format!("cannot use the certificate: {error}"),
    })
}
