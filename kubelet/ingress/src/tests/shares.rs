//! One site's requests and clients beside those of another.

use super::annotated::{ingress, serve};
use super::harness::{Harness, TIMEOUT, application, get, named, send_raw};
use super::http1::read_head;
use super::http2::{call, client};
use crate::Settings;
use crate::certificates::Certificates;
use crate::shares::{Capacity, Cost};
use bytes::Bytes;
use futures::stream::{self, FuturesUnordered, StreamExt};
use http::Response;
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// A proxy for `/tested`, and for a healthy site at `/other`. One site has six requests at most.
async fn proxy(tested: SocketAddr, client_timeout: Duration) -> Harness {
    let sites = Cost { connections: 8, bytes: 1 << 30 };
    let harness =
        Harness::with_capacity(Settings::default(), Capacity { clients: 8, sites, client_timeout });
    route(&harness, tested).await;
    harness
}

async fn route(harness: &Harness, tested: SocketAddr) {
    let ingresses = [ingress("tested", "/tested", &[]), ingress("other", "/other", &[])];
    let applications = [("tested", tested), ("other", named("healthy").await)];
    serve(harness, &ingresses, &applications, Certificates::default());
}

async fn assert_other_is_served(harness: &Harness) {
    let response = send_raw(harness.http, &get("app.example", "/other")).await;
    assert!(response.ends_with("healthy"), "{response}");
}

#[tokio::test]
async fn site_that_hangs_gets_503_beyond_its_share() {
    let hung = application(|_| std::future::pending::<Response<Full<Bytes>>>()).await;
    let harness = proxy(hung, TIMEOUT).await;
    let mut client = client(harness.http).await;
    let mut responses =
        FuturesUnordered::from_iter((0..20).map(|_| client.send_request(call("/tested"))));
    for _ in 6..20 {
        let response = timeout(TIMEOUT, responses.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(response.status(), 503);
    }
    assert_other_is_served(&harness).await;

    route(&harness, named("recovered").await).await;
    let request = get("app.example", "/tested");
    assert!(
        send_raw(harness.http, &request).await.starts_with("HTTP/1.1 503 "),
        "a new table keeps the count"
    );
    drop(responses);
    let recovers =
        async { while !send_raw(harness.http, &request).await.ends_with("recovered") {} };
    timeout(TIMEOUT, recovers).await.unwrap();
}

#[tokio::test]
async fn idle_connections_yield_to_a_new_client() {
    let harness = proxy(named("tested").await, 10 * TIMEOUT).await;
    let mut idle = Vec::new();
    for _ in 0..8 {
        let mut stream = TcpStream::connect(harness.http).await.unwrap();
        stream.write_all(b"GET /tested HTTP/1.1\r\nhost: app.example\r\n\r\n").await.unwrap();
        read_head(&mut stream).await.unwrap();
        idle.push(stream);
    }
    assert_other_is_served(&harness).await;
}

#[tokio::test]
async fn download_ends_if_its_client_does_not_read() {
    /// Reports that the application's response has ended.
    struct Ended(mpsc::UnboundedSender<()>);
    impl Drop for Ended {
        fn drop(&mut self) {
            let _ = self.0.send(());
        }
    }
    let (sender, mut ends) = mpsc::unbounded_channel();
    let endless = application(move |_| {
        let ended = Ended(sender.clone());
        let frames = stream::repeat_with(move || {
            let _ = &ended;
            Ok(Frame::data(Bytes::from_static(&[0; 4096])))
        });
        async { Response::new(StreamBody::new(frames)) }
    });
    let harness = proxy(endless.await, SHORT_TIMEOUT).await;
    let mut http1 = TcpStream::connect(harness.http).await.unwrap();
    http1.write_all(get("app.example", "/tested").as_bytes()).await.unwrap();
    let mut http2 = client(harness.http).await;
    let _response = http2.send_request(call("/tested")).await.unwrap();
    for _ in 0..2 {
        timeout(TIMEOUT, ends.recv()).await.unwrap();
    }
}

#[tokio::test]
async fn client_without_a_request_is_closed() {
    let harness = proxy(named("tested").await, SHORT_TIMEOUT).await;
    let http2_preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let is_closed = async |sent: &str| {
        let mut stream = TcpStream::connect(harness.http).await.unwrap();
        stream.write_all(sent.as_bytes()).await.unwrap();
        timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await.is_ok()
    };
    let beginnings = ["", "GET /tested HTTP/1.1\r\nhost: app", http2_preface];
    assert_eq!(futures::future::join_all(beginnings.map(is_closed)).await, [true; 3]);
}

#[tokio::test]
async fn client_may_wait_for_a_slow_application() {
    // Longer than the timeout and the shutdown that follows it.
    let pause = || sleep(3 * SHORT_TIMEOUT);
    let slow = application(move |_| async move {
        pause().await;
        let event = async move {
            pause().await;
            Ok::<_, !>(Frame::data(Bytes::from("event")))
        };
        Response::new(StreamBody::new(Box::pin(stream::once(event))))
    });
    let harness = proxy(slow.await, SHORT_TIMEOUT).await;
    let http2 = async {
        let response = client(harness.http).await.send_request(call("/tested")).await.unwrap();
        response.into_body().collect().await.unwrap().to_bytes()
    };
    let request = get("app.example", "/tested");
    let (http1, http2) = tokio::join!(send_raw(harness.http, &request), http2);
    assert!(http1.contains("event") && http2 == "event", "{http1}");
}
