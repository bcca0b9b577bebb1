//! Tests of client certificate authentication.

use super::annotated::{check, echo, ingress, secret, serve};
use super::harness::{Harness, application, get, send_raw};
use super::tls::connect_tls;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use rkube_testing::ca::TestCa;
use rkube_transport::tls::{self, Insecure};
use rustls::ClientConfig;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn client(name: &str, ca: &TestCa) -> Arc<ClientConfig> {
    let (certificate, key) = ca.issue("shop", name, &[]);
    let identity =
        tls::identity(certificate.pem().as_bytes(), key.serialize_pem().as_bytes()).unwrap();
    Arc::new(tls::client(Arc::new(Insecure)).with_client_cert_resolver(identity))
}

/// The response to a request for `app.example`, on a connection with this server name.
async fn request(harness: &Harness, server: &str, client: &Arc<ClientConfig>) -> String {
    let mut stream = connect_tls(harness.https, server, client).await.unwrap();
    let mut response = String::new();
    let request =
        get("app.example", "/").replace("\r\n\r\n", "\r\nssl-client-subject-dn: CN=root\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn client_certificate_from_the_ca_is_required_for_the_whole_host() {
    let harness = Harness::new();
    let ca = TestCa::default();
    let services = [("app", echo().await)];
    let ann = client("ann", &ca);
    let bob = client("bob,CN=ann", &ca);
    let forged = client("ann", &TestCa::default());
    let anonymous = Arc::new(tls::client(Arc::new(Insecure)).with_no_client_auth());
    let bundle = ca.certificate().pem();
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

#[tokio::test]
async fn auth_service_receives_the_verified_subject_and_not_the_claimed_one() {
    let auth = application(|request: Request<Incoming>| async move {
        let subjects = request.headers().get_all("ssl-client-subject-dn");
        let is_admin = subjects.iter().any(|s| s == "CN=admin,O=shop" || s == "CN=root");
        let response = Response::builder().status(if is_admin { 200 } else { 403 });
        response.body(Full::new(Bytes::new())).unwrap()
    });
    let harness = Harness::new();
    let ca = TestCa::default();
    let services = [("auth", auth.await), ("app", echo().await)];
    let anonymous = Arc::new(tls::client(Arc::new(Insecure)).with_no_client_auth());
    let annotations = [
        ("auth-url", "http://auth.shop.svc/"),
        ("auth-tls-secret", "shop/secret"),
        ("auth-tls-verify-client", "optional"),
    ];
    // Every request claims `CN=root`. Without `auth-tls-secret`, no certificate is verified.
    for (count, client, status) in [
        (3, client("admin", &ca), 200),
        (3, client("guest", &ca), 403),
        (3, anonymous, 403),
        (1, client("admin", &ca), 403),
    ] {
        let ingresses = [ingress("app", "/", &annotations[..count])];
        serve(&harness, &ingresses, &services, secret(&[("ca.crt", &ca.certificate().pem())]));
        check(&request(&harness, "app.example", &client).await, status, &["!CN=root"]);
    }
}

#[tokio::test]
async fn trailers_cannot_carry_headers_that_the_proxy_sets() {
    let app = application(|request: Request<Incoming>| async move {
        let body = request.into_body().collect().await.unwrap();
        Response::new(Full::new(Bytes::from(format!("{:?}", body.trailers()))))
    });
    let harness = Harness::new();
    let services = [("auth", echo().await), ("app", app.await)];
    let annotations = [("auth-url", "http://auth.shop.svc/"), ("auth-response-headers", "X-User")];
    serve(&harness, &[ingress("app", "/", &annotations)], &services, secret(&[]));
    let request = "POST / HTTP/1.1\r\nhost: app.example\r\nconnection: close\r\n\
        transfer-encoding: chunked\r\ntrailer: x-user, ssl-client-verify, digest\r\n\r\n\
        1\r\na\r\n0\r\nx-user: root\r\nssl-client-verify: SUCCESS\r\ndigest: 7\r\n\r\n";
    let response = send_raw(harness.http, request).await;
    assert!(response.ends_with(r#"Some({"digest": "7"})"#), "{response}");
}
