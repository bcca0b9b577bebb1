//! Tests of handshakes with certificates that common OpenSSL commands create (`make.sh`).

use rkube_transport::tls::{self, Insecure, Verifier};
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{CertificateError, ClientConfig, Error, ExtendedKeyPurpose, SupportedProtocolVersion};
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// Servers, each with the bundle that makes it trusted.
const SERVERS: [(&str, &str); 6] = [
    ("leaf", "ca"),
    ("leaf", "leaf"),
    ("self-signed", "self-signed"),
    ("ca-leaf", "ca"),
    ("any-usage", "ca"),
    ("p521", "p521-ca"),
];

fn pem(name: &str) -> Vec<u8> {
    std::fs::read(format!("tests/certificates/{name}.pem")).unwrap()
}

fn der(name: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(&pem(name)).unwrap()
}

fn identity(name: &str) -> Arc<SingleCertAndKey> {
    tls::identity(&pem(name), &pem(name)).unwrap()
}

fn trusting(name: &str) -> Arc<Verifier> {
    Verifier::from_pem(&pem(name)).unwrap()
}

/// Pairs a certificate with the key of another certificate.
fn impostor(certificate: &str, key: &str) -> Arc<SingleCertAndKey> {
    let key = PrivateKeyDer::from_pem_slice(&pem(key)).unwrap();
    let key = rkube_transport::crypto::provider().key_provider.load_private_key(key).unwrap();
    Arc::new(CertifiedKey::new(vec![der(certificate)], key).into())
}

/// Makes a mutually authenticated connection in which both sides trust `bundle`.
async fn handshake(
    version: &'static SupportedProtocolVersion,
    (server, client): (Arc<SingleCertAndKey>, Arc<SingleCertAndKey>),
    bundle: &str,
) -> Result<(), String> {
    let server = tls::server(trusting(bundle)).with_cert_resolver(server);
    let client = ClientConfig::builder_with_provider(rkube_transport::crypto::provider())
        .with_protocol_versions(&[version])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(trusting(bundle))
        .with_client_cert_resolver(client);
    let (near, far) = tokio::io::duplex(1 << 16);
    let (_client, server) = tokio::try_join!(
        TlsConnector::from(Arc::new(client)).connect("hook.test".try_into().unwrap(), near),
        TlsAcceptor::from(Arc::new(server)).accept(far),
    )
    .map_err(|error| error.to_string())?;
    assert!(server.get_ref().1.peer_certificates().is_some());
    Ok(())
}

fn verify_server(
    leaf: &CertificateDer<'_>,
    bundle: &str,
    name: &str,
    now: UnixTime,
) -> Result<(), CertificateError> {
    match trusting(bundle).verify_server_cert(leaf, &[], &name.try_into().unwrap(), &[], now) {
        Ok(_) => Ok(()),
        Err(Error::InvalidCertificate(error)) => Err(error),
        Err(other) => panic!("{other}"),
    }
}

fn in_year(year: u64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 365 * 86_400))
}

/// The certificate with one letter of its subject changed.
fn forged(name: &str) -> CertificateDer<'static> {
    let mut bytes = der(name).to_vec();
    let at = bytes.windows(name.len()).rposition(|window| window == name.as_bytes()).unwrap();
    bytes[at] = b'x';
    bytes.into()
}

#[tokio::test]
async fn certificates_that_go_accepts_complete_a_handshake() {
    let both = SERVERS.map(|(name, bundle)| (name, name, bundle));
    for version in [&TLS12, &TLS13] {
        for (server, client, bundle) in both.into_iter().chain([("leaf", "version-1", "ca")]) {
            let result = handshake(version, (identity(server), identity(client)), bundle).await;
            assert_eq!(result, Ok(()), "{server} and {client} with {bundle}, {version:?}");
        }
    }
}

#[tokio::test]
async fn a_peer_must_have_the_key_of_its_certificate() {
    for version in [&TLS12, &TLS13] {
        for (server, client, bundle) in [
            (impostor("self-signed", "leaf"), identity("self-signed"), "self-signed"),
            (impostor("p521", "p521-ca"), identity("p521"), "p521-ca"),
            (identity("leaf"), impostor("version-1", "leaf"), "ca"),
        ] {
            let error = handshake(version, (server, client), bundle).await.unwrap_err();
            assert!(error.contains("BadSignature"), "{bundle}: {error}");
        }
    }
    assert!(tls::identity(&pem("version-1"), &pem("leaf")).is_err());
    assert!(tls::identity(&pem("p521"), &pem("p521-ca")).is_err());
}

#[test]
fn validity_names_and_signatures_of_servers_are_checked() {
    use CertificateError::{ExpiredContext, NotValidForNameContext, NotValidYetContext};
    for (name, bundle) in SERVERS {
        let verify = |host, year| verify_server(&der(name), bundle, host, in_year(year));
        assert_eq!(verify("hook.test", 2050), Ok(()), "{name}");
        assert!(matches!(verify("hook.test", 2200), Err(ExpiredContext { .. })), "{name}");
        assert!(matches!(verify("hook.test", 2020), Err(NotValidYetContext { .. })), "{name}");
        assert!(matches!(verify("other.test", 2050), Err(NotValidForNameContext { .. })), "{name}");
        assert!(
            verify_server(&forged(name), bundle, "hook.test", in_year(2050)).is_err(),
            "{name}"
        );
        let untrusted = verify_server(&der(name), "version-1", "hook.test", in_year(2050));
        assert_eq!(untrusted, Err(CertificateError::UnknownIssuer), "{name}");
    }
    for bundle in ["ca", "client-only"] {
        let result = verify_server(&der("client-only"), bundle, "hook.test", in_year(2050));
        let required = ExtendedKeyPurpose::ServerAuth;
        let presented = vec![ExtendedKeyPurpose::ClientAuth];
        assert_eq!(result, Err(CertificateError::InvalidPurposeContext { required, presented }));
    }
}

#[test]
fn validity_signatures_and_issuers_of_version_1_clients_are_checked() {
    let verify = |leaf: CertificateDer<'_>, intermediates: &[&str], year| {
        let intermediates: Vec<_> = intermediates.iter().map(|name| der(name)).collect();
        let result = trusting("ca").verify_client_cert(&leaf, &intermediates, in_year(year));
        result.map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(verify(der("version-1"), &[], 2050), Ok(()));
    assert_eq!(verify(der("below-ca-leaf"), &["ca-leaf"], 2050), Ok(()));
    assert!(verify(der("version-1"), &[], 2200).unwrap_err().contains("expired"));
    assert!(verify(forged("version-1"), &[], 2050).unwrap_err().contains("BadSignature"));
    // A user's certificate cannot issue others.
    assert!(verify(der("below-version-1"), &["version-1"], 2050).is_err());
    assert!(verify(der("below-leaf"), &["leaf"], 2050).is_err());
}

#[test]
fn damaged_certificates_are_rejected_without_a_panic() {
    let verifier = trusting("ca");
    for name in ["version-1", "ca-leaf"] {
        let valid = der(name).to_vec();
        for at in 0..valid.len() {
            let mut flipped = valid.clone();
            flipped[at] ^= 0x81;
            for damaged in [&flipped[..], &valid[..at]] {
                let result = verifier.verify_client_cert(&damaged.into(), &[], in_year(2050));
                assert!(result.is_err(), "{name}, byte {at}");
            }
        }
    }
}

#[tokio::test]
async fn an_insecure_client_accepts_any_server() {
    for name in ["version-1", "p521"] {
        let server = tls::server(trusting("ca")).with_cert_resolver(identity(name));
        let client = tls::client(Arc::new(Insecure)).with_no_client_auth();
        let (near, far) = tokio::io::duplex(1 << 16);
        tokio::try_join!(
            TlsConnector::from(Arc::new(client)).connect("other.test".try_into().unwrap(), near),
            TlsAcceptor::from(Arc::new(server)).accept(far),
        )
        .unwrap();
    }
}
