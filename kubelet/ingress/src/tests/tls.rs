//! Tests of TLS termination and certificate selection.

use super::harness::{Harness, get, named};
use crate::Certificate;
use k8s_openapi::api::core::v1::Secret;
use rkube_net::services::AppProtocol;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use serde_json::json;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// A certificate for a host, and a client configuration that trusts it.
pub fn certificate(host: &str) -> (Certificate, Arc<ClientConfig>) {
    certificate_with_key(
        host,
        &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    )
}

fn certificate_with_key(host: &str, key: &rcgen::KeyPair) -> (Certificate, Arc<ClientConfig>) {
    let made = rcgen::CertificateParams::new([host.to_owned()]).unwrap().self_signed(key).unwrap();
    let secret = secret(&made.pem(), &key.serialize_pem());
    let mut roots = RootCertStore::empty();
    roots.add(made.der().clone()).unwrap();
    let provider = rkube_transport::crypto::provider();
    let config =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.unwrap().with_root_certificates(roots).with_no_client_auth();
    (Certificate::new(&secret).unwrap(), Arc::new(config))
}

fn secret(certificate: &str, key: &str) -> Secret {
    let data = json!({"tls.crt": certificate, "tls.key": key});
    let encoded = data.as_object().unwrap().iter().map(|(name, text)| {
        let bytes = k8s_openapi::ByteString(text.as_str().unwrap().as_bytes().to_vec());
        (name.clone(), bytes)
    });
    Secret { data: Some(encoded.collect()), ..Secret::default() }
}

pub async fn connect_tls(
    to: SocketAddr,
    host: &str,
    config: &Arc<ClientConfig>,
) -> std::io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(to).await?;
    let name = ServerName::try_from(host.to_owned()).unwrap();
    TlsConnector::from(config.clone()).connect(name, stream).await
}

#[tokio::test]
async fn certificate_is_selected_by_host_and_rotation_keeps_connections() {
    let app = named("app").await;
    let harness = Harness::new();
    let (old, trusts_old) = certificate("app.example");
    let p521 = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512).unwrap();
    let (new, trusts_new) = certificate_with_key("app.example", &p521);
    let (wild, trusts_wild) = certificate("*.b.example");
    let show = |one: Certificate| {
        let all = [("app.example", one), ("*.b.example", wild.clone())];
        let all = all.map(|(host, certificate)| (host.to_owned(), certificate));
        harness.configure(&[app], AppProtocol::Plain, HashMap::from(all));
    };
    show(old);
    let mut open = connect_tls(harness.https, "app.example", &trusts_old).await.unwrap();
    connect_tls(harness.https, "a.b.example", &trusts_wild).await.unwrap();
    assert!(connect_tls(harness.https, "app.example", &trusts_wild).await.is_err());
    // A host without a certificate gets the untrusted fallback.
    assert!(connect_tls(harness.https, "c.example", &trusts_old).await.is_err());
    show(new);
    connect_tls(harness.https, "app.example", &trusts_new).await.unwrap();
    open.write_all(get("app.example", "/").as_bytes()).await.unwrap();
    let mut response = String::new();
    let _ = open.read_to_string(&mut response).await;
    assert!(response.ends_with("app"), "{response}");
}

#[test]
fn invalid_tls_secret_reports_the_cause() {
    let made = [(); 2].map(|()| rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap());
    let certificate = made[0].cert.pem();
    let key = made[1].signing_key.serialize_pem();
    for (secret, why) in [
        (Secret::default(), "it has no tls.crt"),
        (secret("x", "y"), "tls.crt contains no certificate"),
        (secret(&certificate, "y"), "cannot parse tls.key: no items found"),
        (secret(&certificate, &key), "tls.key does not match tls.crt"),
    ] {
        assert_eq!(Certificate::new(&secret).unwrap_err(), why);
    }
}
