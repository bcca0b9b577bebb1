//! Issues certificates for requests. The subject and the public key are copied byte for byte; the signer sets
//! everything else.
//!
//! The DER is written by hand, because rcgen keeps only one organization per subject, and each organization is a group.

use super::request::Request;
use crate::pki::{Pki, PkiError};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use rcgen::{
    KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519, PKCS_RSA_SHA256,
    SignatureAlgorithm, SigningKey,
};
use rkube_api::tls_secret::to_pem;
use rkube_transport::der::{SEQUENCE, sequence, tlv};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, ParsedExtension, X509Certificate};

const TAG_OCTET_STRING: u8 = 0x04;
const TAG_BIT_STRING: u8 = 0x03;
const TAG_OID: u8 = 0x06;
const DER_TRUE: &[u8] = &[0x01, 0x01, 0xff];
/// Seconds by which `notBefore` is backdated to allow for clock skew, as in upstream.
const BACKDATE_SECONDS: i64 = 5 * 60;
/// The maximum lifetime in seconds.
const MAX_LIFETIME: i64 = 365 * 24 * 3600;

/// The signature AlgorithmIdentifier for the CA's key. An administrator may have installed a custom CA with any of
/// these key types.
fn algorithm(key: &KeyPair) -> Result<Vec<u8>, PkiError> {
    let known: [(&SignatureAlgorithm, &[u8], &[u8]); 4] = [
        (&PKCS_ECDSA_P256_SHA256, &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x02], &[]),
        (&PKCS_ECDSA_P384_SHA384, &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x03], &[]),
        (&PKCS_ED25519, &[0x2b, 0x65, 0x70], &[]),
        (&PKCS_RSA_SHA256, &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x0b], &[0x05, 0x00]),
    ];
    let found = known.into_iter().find(|(algorithm, ..)| key.algorithm() == *algorithm);
    let (_, id, parameters) = found.ok_or_else(|| failed(&"unsupported CA key algorithm"))?;
    Ok(sequence(&[&tlv(TAG_OID, id), parameters]))
}

/// A usage's bit in `keyUsage`. CA usages are never granted.
fn key_usage_bit(usage: &str) -> Option<u32> {
    Some(match usage {
        "digital signature" | "signing" => 0,
        "content commitment" => 1,
        "key encipherment" => 2,
        "data encipherment" => 3,
        "key agreement" => 4,
        "encipher only" => 7,
        "decipher only" => 8,
        _ => return None,
    })
}

/// Returns the OID contents that represent a usage in `extKeyUsage`.
fn extended_usage(usage: &str) -> Option<Vec<u8>> {
    let purpose = |last: u8| vec![0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, last];
    Some(match usage {
        "any" => vec![0x55, 0x1d, 0x25, 0x00],
        "server auth" => purpose(1),
        "client auth" => purpose(2),
        "code signing" => purpose(3),
        "email protection" | "s/mime" => purpose(4),
        "ipsec end system" => purpose(5),
        "ipsec tunnel" => purpose(6),
        "ipsec user" => purpose(7),
        "timestamping" => purpose(8),
        "ocsp signing" => purpose(9),
        _ => return None,
    })
}

/// Encodes an extension whose OID is under id-ce (2.5.29).
fn extension(number: u8, critical: bool, contents: &[u8]) -> Vec<u8> {
    let id = tlv(TAG_OID, &[0x55, 0x1d, number]);
    sequence(&[&id, if critical { DER_TRUE } else { &[] }, &tlv(TAG_OCTET_STRING, contents)])
}

fn key_usage(usages: &[&str]) -> Option<Vec<u8>> {
    let bits = usages.iter().filter_map(|u| key_usage_bit(u)).fold(0u16, |b, n| b | 0x8000 >> n);
    if bits == 0 {
        return None;
    }
    let bytes = bits.to_be_bytes();
    let used = if bytes[1] == 0 { &bytes[..1] } else { &bytes[..] };
    let unused = used[used.len() - 1].trailing_zeros() as u8;
    Some(extension(15, true, &tlv(TAG_BIT_STRING, &[&[unused], used].concat())))
}

fn alternative_names(request: &Request) -> Option<Vec<u8>> {
    let dns = request.dns.iter().map(|n| tlv(0x82, n.as_bytes()));
    let emails = request.emails.iter().map(|n| tlv(0x81, n.as_bytes()));
    let uris = request.uris.iter().map(|n| tlv(0x86, n.as_bytes()));
    let addresses = request.addresses.iter().map(|n| tlv(0x87, n));
    let names: Vec<u8> = dns.chain(emails).chain(uris).chain(addresses).flatten().collect();
    (!names.is_empty()).then(|| extension(17, false, &tlv(SEQUENCE, &names)))
}

fn time(at: i64) -> Result<Vec<u8>, PkiError> {
    let stamp = Timestamp::from_second(at).map_err(|e| failed(&e))?.to_zoned(TimeZone::UTC);
    // RFC 5280 requires two-digit years (UTCTime) through 2049.
    Ok(match stamp.year() {
        ..2050 => tlv(0x17, stamp.strftime("%y%m%d%H%M%SZ").to_string().as_bytes()),
        _ => tlv(0x18, stamp.strftime("%Y%m%d%H%M%SZ").to_string().as_bytes()),
    })
}

fn failed(why: &dyn std::fmt::Display) -> PkiError {
    PkiError::Crypto { what: "failed to sign the certificate request".into(), why: why.to_string() }
}

/// Signs a request for these usages, valid for at most `seconds`, and returns PEM.
///
/// # Errors
///
/// If the CA cannot be used.
pub fn sign(
    pki: &Pki,
    request: &Request,
    usages: &[&str],
    seconds: Option<i64>,
    now: i64,
) -> Result<String, PkiError> {
    let ca = CertificateDer::from_pem_slice(pki.ca_pem().as_bytes()).map_err(|e| failed(&e))?;
    let (_, ca) = X509Certificate::from_der(&ca).map_err(|e| failed(&e))?;
    let end = now + seconds.unwrap_or(MAX_LIFETIME).min(MAX_LIFETIME);
    let validity =
        [time(now - BACKDATE_SECONDS)?, time(end.min(ca.validity().not_after.timestamp()))?]
            .concat();
    let mut extensions = extension(19, true, &sequence(&[]));
    extensions.extend(key_usage(usages).into_iter().flatten());
    let purposes = usages.iter().filter_map(|u| extended_usage(u));
    let purposes: Vec<u8> = purposes.flat_map(|oid| tlv(TAG_OID, &oid)).collect();
    if !purposes.is_empty() {
        extensions.extend(extension(37, false, &tlv(SEQUENCE, &purposes)));
    }
    extensions.extend(authority(&ca).into_iter().flatten());
    extensions.extend(alternative_names(request).into_iter().flatten());
    let algorithm = algorithm(pki.ca_key())?;
    let mut serial: [u8; 16] = rand::random();
    // RFC 5280 requires a positive, non-zero serial number.
    serial[0] = (serial[0] & 0x7f) | 0x01;
    let body = sequence(&[
        &tlv(0xa0, &[0x02, 0x01, 0x02]),
        &tlv(0x02, &serial),
        &algorithm,
        ca.subject().as_raw(),
        &tlv(SEQUENCE, &validity),
        &request.subject,
        &request.key,
        &tlv(0xa3, &tlv(SEQUENCE, &extensions)),
    ]);
    let signature = pki.ca_key().sign(&body).map_err(|e| failed(&e))?;
    let signature = tlv(TAG_BIT_STRING, &[&[0][..], &signature].concat());
    Ok(to_pem(&sequence(&[&body, &algorithm, &signature])))
}

/// The authority key identifier extension, if the CA has a subject key identifier.
fn authority(ca: &X509Certificate<'_>) -> Option<Vec<u8>> {
    let ca_key_id = ca.extensions().iter().find_map(|e| match e.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
        _ => None,
    })?;
    Some(extension(35, false, &tlv(SEQUENCE, &tlv(0x80, ca_key_id))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ApiServerConfig;
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use rcgen::{CertificateParams, CustomExtension, DnType, SanType};
    use std::time::SystemTime;

    #[test]
    fn certificate_has_the_requested_subject_but_no_ca_rights() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::open(&ApiServerConfig::new(dir.path()), SystemTime::now()).unwrap();
        let key = crate::pki::private_key::generate().unwrap();
        let mut params = CertificateParams::new(vec!["n1.example".to_owned()]).unwrap();
        params.subject_alt_names.push(SanType::IpAddress([10, 0, 0, 7].into()));
        params.distinguished_name.push(DnType::CommonName, "jane");
        params.distinguished_name.push(DnType::OrganizationName, "a");
        // Adding the attribute by its OID is the only way to get two organizations with rcgen.
        params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 10]), "b");
        // A `basicConstraints` extension that requests a CA certificate.
        let ca = CustomExtension::from_oid_content(&[2, 5, 29, 19], vec![0x30, 3, 1, 1, 0xff]);
        params.custom_extensions.push(ca);
        let csr = params.serialize_request(&key).unwrap().pem().unwrap();
        let request = Request::parse(csr.as_bytes()).unwrap();
        assert_eq!(request.organizations, ["a", "b"]);

        let now = Timestamp::now().as_second();
        let usages = ["client auth", "digital signature", "decipher only", "cert sign"];
        let pem = sign(&pki, &request, &usages, Some(1000), now).unwrap();
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let (rest, certificate) = X509Certificate::from_der(&der).unwrap();
        assert!(rest.is_empty());
        let identity = crate::identity::Identity::from_certificate(&der).unwrap();
        assert_eq!(
            (identity.user.as_str(), &identity.groups[..2]),
            ("jane", &["a".into(), "b".into()][..])
        );
        let ca = CertificateDer::from_pem_slice(pki.ca_pem().as_bytes()).unwrap();
        let (_, ca) = X509Certificate::from_der(&ca).unwrap();
        certificate.verify_signature(Some(ca.public_key())).unwrap();
        assert!(!certificate.is_ca());
        let usage = certificate.key_usage().unwrap().unwrap().value;
        assert!(usage.digital_signature() && usage.decipher_only() && !usage.key_cert_sign());
        let extended = certificate.extended_key_usage().unwrap().unwrap().value;
        assert!(extended.client_auth && !extended.server_auth);
        assert_eq!(certificate.validity().not_after.timestamp(), now + 1000);
        let names = certificate.subject_alternative_name().unwrap().unwrap().value;
        assert_eq!(names.general_names.len(), 2);
    }

    #[test]
    fn ecdsa_and_ed25519_cas_can_sign() {
        for algorithm in [&PKCS_ECDSA_P256_SHA256, &PKCS_ECDSA_P384_SHA384, &PKCS_ED25519] {
            let dir = tempfile::tempdir().unwrap();
            let config = ApiServerConfig::new(dir.path());
            let ca_key = KeyPair::generate_for(algorithm).unwrap();
            let mut params = CertificateParams::default();
            params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            let ca = params.self_signed(&ca_key).unwrap();
            std::fs::create_dir_all(config.pki_dir()).unwrap();
            std::fs::write(config.pki_dir().join("ca.crt"), ca.pem()).unwrap();
            std::fs::write(config.pki_dir().join("ca.key"), ca_key.serialize_pem()).unwrap();
            let pki = Pki::open(&config, SystemTime::now()).unwrap();

            let key = crate::pki::private_key::generate().unwrap();
            let csr = CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
            let request = Request::parse(csr.as_bytes()).unwrap();
            let now = Timestamp::now().as_second();
            let pem = sign(&pki, &request, &["client auth"], None, now).unwrap();
            let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
            let (_, certificate) = X509Certificate::from_der(&der).unwrap();
            let (_, ca) = X509Certificate::from_der(ca.der()).unwrap();
            certificate.verify_signature(Some(ca.public_key())).unwrap();
        }
    }

    #[test]
    fn tampered_request_is_rejected() {
        let key = crate::pki::private_key::generate().unwrap();
        let csr = CertificateParams::default().serialize_request(&key).unwrap();
        let mut der = csr.der().to_vec();
        let last = der.len() - 1;
        der[last] ^= 1;
        let text = format!(
            "-----BEGIN CERTIFICATE REQUEST-----\n{}\n-----END CERTIFICATE REQUEST-----\n",
            STANDARD.encode(der)
        );
        assert!(Request::parse(text.as_bytes()).is_err());
        assert!(Request::parse(csr.pem().unwrap().as_bytes()).is_ok());
        assert!(Request::parse(b"nothing").is_err());
    }
}
