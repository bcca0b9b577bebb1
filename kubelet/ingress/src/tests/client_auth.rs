//! Tests of client certificate authentication.

use super::annotated::{check, echo, ingress, secret, serve};
use super::harness::{Harness, get, send_raw};
use super::tls::connect_tls;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rkube_transport::tls::{self, Insecure};
use rustls::ClientConfig;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "shop");
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn authority() -> CertifiedIssuer<'static, KeyPair> {
    let mut params = params("ca");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(
        params,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    )
    .unwrap()
}

fn client(name: &str, issuer: &CertifiedIssuer<'_, KeyPair>) -> Arc<ClientConfig> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate = params(name).signed_by(&key, issuer).unwrap();
    let identity =
        tls::identity(certificate.pem().as_bytes(), key.serialize_pem().as_bytes()).unwrap();
    Arc::new(tls::client(Arc::new(Insecure)).with_client_cert_resolver(identity))
}

/// The response to a request for `app.example`, on a connection with this server name.
async fn request(harness: &Harness, server: &str, client: &Arc<ClientConfig>) -> String {
    let (mut stream, mut response) =
        (connect_tls(harness.https, server, client).await.unwrap(), String::new());
    let request =
        get("app.example", "/").replace("\r\n\r\n", "\r\nssl-client-subject-dn: CN=root\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn client_certificate_from_the_ca_is_required_for_the_whole_host() {
    let (harness, ca, services) = (Harness::new(), authority(), [("app", echo().await)]);
    let (ann, bob, forged) =
        (client("ann", &ca), client("bob,CN=ann", &ca), client("ann", &authority()));
    let anonymous = Arc::new(tls::client(Arc::new(Insecure)).with_no_client_auth());
    let bundle = ca.pem();
    let protect = |more: &[(&str, &str)], keys: &[(&str, &str)]| {
        let other =
            ingress("other", "/other", &[&[("auth-tls-secret", "shop/secret")], more].concat());
        serve(&harness, &[ingress("app", "/", &[]), other], &services, secret(keys));
    };
    let mode = |mode| [("auth-tls-verify-client", mode)];
    let subject = [("auth-tls-match-cn", "^CN=ann,")];
    for (annotations, client, status, line) in [
        (&[][..], &ann, 200, "> ssl-client-subject-dn: CN=ann,O=shop"),
        (&[], &bob, 200, r"> ssl-client-subject-dn: CN=bob\,CN=ann,O=shop"),
        (&[], &forged, 400, "!> "),
        (&[], &anonymous, 400, "!> "),
        (&mode("optional"), &anonymous, 200, "> ssl-client-verify: NONE"),
        (&mode("optional"), &forged, 400, "!> "),
        (
            &mode("optional_no_ca"),
            &forged,
            200,
            "> ssl-client-verify: FAILED:certificate verify failed",
        ),
        (&subject, &ann, 200, "> ssl-client-verify: SUCCESS"),
        (&subject, &bob, 403, "!> "),
        (
            &[("auth-tls-error-page", "https://e.example")],
            &anonymous,
            302,
            "location: https://e.example",
        ),
    ] {
        protect(annotations, &[("ca.crt", &bundle)]);
        check(&request(&harness, "app.example", client).await, status, &[line, "!CN=root"]);
    }
    check(&request(&harness, "other.example", &ann).await, 421, &[]);
    check(&send_raw(harness.http, &get("app.example", "/")).await, 308, &[]);
    for unusable in [&[][..], &[("ca.crt", "x")], &[("ca.crt", &bundle), ("ca.crl", "x")]] {
        protect(&[], unusable);
        check(&request(&harness, "app.example", &ann).await, 503, &[]);
    }
}
