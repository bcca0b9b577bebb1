//! Tests of ports that the proxy shares with a load balancer.

use super::annotated::{check, echo};
use super::harness::{Harness, get, ingress, named, raw, send_raw};
use crate::certificates::Certificates;
use crate::{Socket, Table, Upstream};
use rkube_transport::tls::{self, Insecure};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// A proxy for `app.example`, beside a load balancer with these endpoints for HTTP and HTTPS.
async fn sharing(plain: SocketAddr, secure: SocketAddr) -> Harness {
    let mut table = Table::new([&ingress()]);
    for (port, is_secure) in [(80, false), (443, true)] {
        table.add_fallback(Socket { port, is_secure }, ("edge".into(), "proxy".into()));
    }
    let upstream =
        |endpoint| Upstream { endpoints: vec![endpoint], exists: true, ..Upstream::default() };
    let upstreams = [named("known").await, plain, secure].map(upstream);
    let harness = Harness::new();
    harness.proxy.update(Arc::new(table), upstreams.into(), Certificates::default());
    harness
}

/// The response to a request over TLS; `None` if the handshake fails.
async fn over_tls(harness: &Harness, server: &'static str, host: &str) -> Option<String> {
    let connector =
        TlsConnector::from(Arc::new(tls::client(Arc::new(Insecure)).with_no_client_auth()));
    let stream = TcpStream::connect(harness.https).await.unwrap();
    let mut stream = connector.connect(server.try_into().unwrap(), stream).await.ok()?;
    stream.write_all(get(host, "/").as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    Some(response)
}

#[tokio::test]
async fn unknown_hosts_reach_the_load_balancer_unchanged() {
    let (secure, received) = raw(vec!["not TLS"; 2]).await;
    let harness = sharing(echo().await, secure).await;
    check(&send_raw(harness.http, &get("app.example", "/")).await, 200, &["known"]);
    let challenge = "/.well-known/acme-challenge/token";
    let passed = send_raw(harness.http, &get("own.example", challenge)).await;
    check(&passed, 200, &[&format!("> {challenge}"), "> host: own.example"]);

    check(&over_tls(&harness, "app.example", "app.example").await.unwrap(), 200, &["known"]);
    check(&over_tls(&harness, "app.example", "own.example").await.unwrap(), 421, &[]);
    assert_eq!(over_tls(&harness, "own.example", "own.example").await, None);
    assert_eq!(send_raw(harness.https, "SSH-2.0-client\r\n").await, "not TLS");
    let received = received.await.unwrap();
    assert!(
        received[0].starts_with('\u{16}') && received[0].contains("own.example"),
        "{received:?}"
    );
    assert_eq!(received[1], "SSH-2.0-client\r\n");
}
