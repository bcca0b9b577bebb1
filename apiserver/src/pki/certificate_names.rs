//! Reads the DNS names and IP addresses that a certificate is valid for.

use crate::config::ApiServerConfig;
use crate::pki::key_files::{PkiError, read_file};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::net::IpAddr;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// The subject alternative names of the serving certificate in a data directory.
///
/// # Errors
///
/// If there is no such certificate.
pub fn of_server(config: &ApiServerConfig) -> Result<Vec<String>, PkiError> {
    let path = config.pki_dir().join("server.crt");
    let pem = read_file(&path)?.unwrap_or_default();
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok();
    let leaf = der.as_ref().and_then(|der| X509Certificate::from_der(der).ok());
    let what = format!("failed to read {}", path.display());
    leaf.map(|(_, leaf)| names_of(&leaf))
        .ok_or_else(|| PkiError::Crypto { what, why: "the file contains no certificate".into() })
}

/// The subject alternative names of a certificate, in order.
pub(crate) fn names_of(certificate: &X509Certificate<'_>) -> Vec<String> {
    let Ok(Some(extension)) = certificate.subject_alternative_name() else { return Vec::new() };
    extension.value.general_names.iter().filter_map(name_text).collect()
}

fn name_text(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            if let Ok(v4) = <[u8; 4]>::try_from(*bytes) {
                Some(IpAddr::from(v4).to_string())
            } else {
                <[u8; 16]>::try_from(*bytes).ok().map(|v6| IpAddr::from(v6).to_string())
            }
        }
        _ => None,
    }
}
