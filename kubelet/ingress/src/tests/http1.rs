//! Tests of HTTP/1.1 proxying.

use super::harness::{Harness, TIMEOUT, application, get, ingress, named, raw, send_raw};
use crate::certificates::Certificates;
use crate::connect::CONNECT_TIMEOUT;
use crate::{Table, Upstream};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use rkube_net::services::AppProtocol;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// Responds with the request's method, target, sorted headers and body.
pub async fn echo(request: Request<Incoming>) -> Response<Full<Bytes>> {
    let mut text = format!("{} {}", request.method(), request.uri());
    let mut headers: Vec<String> =
        request.headers().iter().map(|(n, v)| format!("{n}={}", v.to_str().unwrap())).collect();
    headers.sort();
    text.push_str(&format!(" [{}] ", headers.join("|")));
    let body = request.into_body().collect().await.map(|all| all.to_bytes());
    text.push_str(&String::from_utf8_lossy(&body.unwrap_or_default()));
    Response::new(Full::new(text.into()))
}

#[tokio::test]
async fn request_reaches_the_application_with_forwarding_headers() {
    let harness = Harness::with(&[application(echo).await], AppProtocol::Plain);
    let request = "POST /a?b=c HTTP/1.1\r\nHost: App.example:80\r\nX-Forwarded-For: 1.2.3.4\r\n\
        Connection: close\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\nhello";
    let response = send_raw(harness.http, request).await;
    assert!(response.contains("HTTP/1.1 200 OK"), "{response}");
    let wanted = "POST /a?b=c [content-length=5|host=App.example:80|x-forwarded-for=127.0.0.1|\
        x-forwarded-host=App.example:80|x-forwarded-port=80|x-forwarded-proto=http|\
        x-real-ip=127.0.0.1] hello";
    assert!(response.ends_with(wanted), "{response}");
    let counted = harness.counted();
    let line = r#"rkube_ingress_requests_total{namespace="shop",ingress="app",code="2xx"} 1"#;
    assert!(counted.contains(line), "{counted}");
    let last_bucket = r#"_bucket{le="+Inf",namespace="shop",ingress="app"} 1"#;
    assert!(counted.contains(last_bucket), "{counted}");
}

#[tokio::test]
async fn the_application_gets_the_path_that_was_matched() {
    let harness = Harness::with(&[application(echo).await], AppProtocol::Plain);
    for (requested, forwarded) in [
        ("/admin/..%2fpublic?next=/a/../b", "/public?next=/a/../b"),
        ("http://app.example/admin/%2e%2e/public", "/public"),
        ("/queues/%2f/a//b", "/queues/%2f/a//b"),
    ] {
        let response = send_raw(harness.http, &get("app.example", requested)).await;
        assert!(response.contains(&format!("GET {forwarded} [")), "{requested}: {response}");
    }
}

#[tokio::test]
async fn unroutable_requests_get_an_error_status() {
    let harness = Harness::with(&[], AppProtocol::Plain);
    for (request, status) in [
        (get("other.example", "/"), "404"),
        (get("app.example", "/"), "503"),
        ("GET / HTTP/1.1\r\nconnection: close\r\n\r\n".into(), "400"),
        (
            "GET / HTTP/1.1\r\nhost: a\r\nhost: app.example\r\nconnection: close\r\n\r\n".into(),
            "400",
        ),
        (
            "CONNECT app.example:80 HTTP/1.1\r\nhost: app.example\r\nconnection: close\r\n\r\n"
                .into(),
            "405",
        ),
    ] {
        let response = send_raw(harness.http, &request).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{request}{response}");
    }
}

/// Request smuggling: what one side treats as a body, the other must not treat as a request.
#[tokio::test]
async fn requests_cannot_be_smuggled() {
    let harness = Harness::with(&[application(echo).await], AppProtocol::Plain);
    let hidden = "GET /hidden HTTP/1.1\r\nhost: app.example\r\n\r\n";
    let chunked = format!("{:x}\r\n{hidden}\r\n0\r\n\r\n", hidden.len());
    let head = "POST / HTTP/1.1\r\nhost: app.example\r\n";
    for lines in [
        "content-length: 4\r\ntransfer-encoding: chunked",
        "transfer-encoding: chunked\r\ncontent-length: 4",
    ] {
        let response = send_raw(harness.http, &format!("{head}{lines}\r\n\r\n{chunked}")).await;
        assert_eq!(response.matches("HTTP/1.1 200").count(), 1, "{response}");
        assert!(
            response.contains("transfer-encoding=chunked") && response.ends_with(hidden),
            "{response}"
        );
    }
    for lines in [
        "content-length: 4\r\ncontent-length: 5",
        "content-length: +4",
        "transfer-encoding: chunked, identity",
        "transfer-encoding : chunked",
        "transfer-encoding: xchunked",
    ] {
        let response = send_raw(harness.http, &format!("{head}{lines}\r\n\r\n{chunked}")).await;
        assert!(
            response.starts_with("HTTP/1.1 400 ") && !response.contains("POST"),
            "{lines}: {response}"
        );
    }
    // A GET keeps its chunked body.
    let get = "GET / HTTP/1.1\r\nhost: app.example\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n";
    assert!(send_raw(harness.http, &format!("{get}{chunked}")).await.ends_with(hidden));
}

#[tokio::test]
async fn unsent_request_is_retried_on_another_endpoint() {
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let harness = Harness::with(&[closed, named("alive").await], AppProtocol::Plain);
    for _ in 0..6 {
        let post = "POST / HTTP/1.1\r\nhost: app.example\r\nconnection: close\r\ncontent-length: 2\r\n\r\nhi";
        assert!(send_raw(harness.http, post).await.ends_with("alive"));
    }
}

#[tokio::test]
async fn request_that_an_application_has_received_reaches_no_other_replica() {
    for response in ["", "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nal"] {
        let (dying, requests) = raw(vec![response]).await;
        let harness = Harness::with(&[dying, named("alive").await], AppProtocol::Plain);
        let failed = send_raw(harness.http, &get("app.example", "/")).await;
        assert!(
            failed.starts_with("HTTP/1.1 502 ") && failed.contains("closed the connection"),
            "{failed}"
        );
        assert_eq!(requests.await.unwrap().len(), 1);
    }
}

/// The first endpoint closes its connection at the second request. It then either has crashed, or accepts another.
#[tokio::test]
async fn request_on_a_closed_pooled_connection_stays_with_its_endpoint() {
    for (has_crashed, status) in [(true, "502"), (false, "204")] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let harness = Harness::with(&[address], AppProtocol::Plain);
        tokio::spawn(async move {
            let (mut first, _) = listener.accept().await.unwrap();
            read_head(&mut first).await.unwrap();
            first.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
            read_head(&mut first).await.unwrap();
            if has_crashed {
                return drop(listener);
            }
            drop(first);
            let (mut second, _) = listener.accept().await.unwrap();
            read_head(&mut second).await.unwrap();
            second.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
        });
        let mut client = TcpStream::connect(harness.http).await.unwrap();
        for status in ["204", status] {
            client.write_all(b"GET / HTTP/1.1\r\nhost: app.example\r\n\r\n").await.unwrap();
            let response = read_head(&mut client).await.unwrap();
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{response}");
            harness.configure(&[address, named("other").await], AppProtocol::Plain, HashMap::new());
        }
    }
}

#[tokio::test]
async fn idempotent_request_that_no_application_has_read_is_retried() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let harness =
        Harness::with(&[listener.local_addr().unwrap(), named("alive").await], AppProtocol::Plain);
    tokio::spawn(async move { listener.accept().await.unwrap().0.peek(&mut [0]).await });
    assert!(send_raw(harness.http, &get("app.example", "/")).await.ends_with("alive"));
}

#[tokio::test]
async fn waiting_request_skips_all_endpoints_of_a_failed_node() {
    let silent = [(); 8].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let first = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut withdrawn = vec![first.local_addr().unwrap()];
    withdrawn.extend(silent.iter().map(|listener| listener.local_addr().unwrap()));
    let endpoints = vec![named("alive").await];
    let harness = Harness::with(&[&withdrawn[..], &endpoints].concat(), AppProtocol::Plain);
    let fail = async {
        let connection = first.accept().await.unwrap();
        let upstream = Upstream { endpoints, withdrawn, exists: true, ..Upstream::default() };
        let table = Arc::new(Table::new([&ingress()]));
        harness.proxy.update(table, vec![upstream], Certificates::default());
        connection
    };
    let request = get("app.example", "/");
    let (response, _connection) = tokio::join!(send_raw(harness.http, &request), fail);
    assert!(response.ends_with("alive"), "{response}");
}

#[tokio::test]
async fn retry_uses_the_endpoints_of_an_update() {
    let old = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let new = named("new").await;
    let harness = Harness::with(&[old.local_addr().unwrap()], AppProtocol::Plain);
    let update = async {
        let _connection = old.accept().await.unwrap();
        harness.configure(&[new], AppProtocol::Plain, HashMap::new());
    };
    let request = get("app.example", "/");
    let (response, ()) = tokio::join!(send_raw(harness.http, &request), update);
    assert!(response.ends_with("new"), "{response}");
}

/// A listener with a full queue. The kernel drops connection attempts until the queued connection is accepted.
async fn busy_listener() -> (TcpListener, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let listener = socket.listen(0).unwrap();
    let address = listener.local_addr().unwrap();
    TcpStream::connect(address).await.unwrap();
    (listener, address)
}

#[tokio::test]
async fn request_waits_for_a_busy_application() {
    let (listener, address) = busy_listener().await;
    let harness = Harness::with(&[address], AppProtocol::Plain);
    tokio::spawn(async move {
        tokio::time::sleep(CONNECT_TIMEOUT.mul_f32(1.25)).await;
        listener.accept().await.unwrap();
        let (mut from, _) = listener.accept().await.unwrap();
        let mut to = TcpStream::connect(named("recovered").await).await.unwrap();
        tokio::io::copy_bidirectional(&mut from, &mut to).await
    });
    let response = send_raw(harness.http, &get("app.example", "/")).await;
    assert!(response.ends_with("recovered"), "{response}");
}

#[tokio::test]
async fn request_fails_if_the_application_stays_busy() {
    let (_listener, address) = busy_listener().await;
    let harness = Harness::with(&[address], AppProtocol::Plain);
    let response = send_raw(harness.http, &get("app.example", "/")).await;
    assert!(response.starts_with("HTTP/1.1 502 "), "{response}");
}

#[tokio::test]
async fn endpoint_connections_are_reused() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let connections = Arc::new(AtomicUsize::new(0));
    let counted = connections.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            counted.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(async move {
                let mut bytes = [0; 4096];
                while stream.read(&mut bytes).await.is_ok_and(|count| count > 0) {
                    let response = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
                    stream.write_all(response).await.unwrap();
                }
            });
        }
    });
    let harness = Harness::with(&[address], AppProtocol::Plain);
    let mut client = TcpStream::connect(harness.http).await.unwrap();
    let mut bytes = [0; 4096];
    for _ in 0..50 {
        client.write_all(b"GET / HTTP/1.1\r\nhost: app.example\r\n\r\n").await.unwrap();
        let count = client.read(&mut bytes).await.unwrap();
        assert!(bytes[..count].ends_with(b"ok"));
    }
    let made = connections.load(Ordering::Relaxed);
    assert!(made < 5, "{made} connections for 50 requests in a row");
}

#[tokio::test]
async fn websocket_is_proxied_in_both_directions() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut bytes = [0; 4096];
        let count = stream.read(&mut bytes).await.unwrap();
        let received = String::from_utf8_lossy(&bytes[..count]).to_lowercase();
        assert!(
            received.contains("upgrade: websocket") && received.contains("connection: upgrade"),
            "{received}"
        );
        let upgrade_response = "HTTP/1.1 101 Switching Protocols\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\
            sec-websocket-accept: x\r\n\r\nfirst";
        stream.write_all(upgrade_response.as_bytes()).await.unwrap();
        while let Ok(count @ 1..) = stream.read(&mut bytes).await {
            stream.write_all(&bytes[..count]).await.unwrap();
        }
    });
    let mut harness = Harness::with(&[address], AppProtocol::Plain);
    let mut client = TcpStream::connect(harness.http).await.unwrap();
    let request = "GET /ws HTTP/1.1\r\nhost: app.example\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\r\n";
    client.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    let mut bytes = [0; 4096];
    while !response.ends_with("first") {
        let count = client.read(&mut bytes).await.unwrap();
        assert_ne!(count, 0, "{response}");
        response.push_str(&String::from_utf8_lossy(&bytes[..count]));
    }
    assert!(
        response.starts_with("HTTP/1.1 101 ") && response.contains("sec-websocket-accept: x"),
        "{response}"
    );
    assert!(
        response.contains("connection: upgrade") && response.contains("upgrade: websocket"),
        "{response}"
    );
    // Closing the port does not end an upgraded connection.
    harness.ports.clear();
    client.write_all(b"hello").await.unwrap();
    let mut echoed = [0; 5];
    client.read_exact(&mut echoed).await.unwrap();
    assert_eq!(&echoed, b"hello");
}

#[tokio::test]
async fn responses_are_streamed_and_finish_after_the_port_closes() {
    let (step, steps) = tokio::sync::mpsc::unbounded_channel::<&'static str>();
    let steps = Arc::new(tokio::sync::Mutex::new(steps));
    let slow = application(move |_| {
        let steps = steps.clone();
        let parts = futures::stream::unfold(steps, |steps| async {
            let part = steps.lock().await.recv().await?;
            Some((Ok(http_body::Frame::data(Bytes::from(part))), steps))
        });
        async { Response::new(http_body_util::StreamBody::new(Box::pin(parts))) }
    });
    let mut harness = Harness::with(&[slow.await], AppProtocol::Plain);
    let mut client = TcpStream::connect(harness.http).await.unwrap();
    client.write_all(get("app.example", "/").as_bytes()).await.unwrap();
    let mut response = String::new();
    for part in ["one", "two"] {
        step.send(part).unwrap();
        while !response.contains(part) {
            let mut bytes = [0; 4096];
            let read = tokio::time::timeout(TIMEOUT, client.read(&mut bytes));
            let count = read.await.expect("a part").unwrap();
            assert_ne!(count, 0, "{response}");
            response.push_str(&String::from_utf8_lossy(&bytes[..count]));
        }
        harness.ports.clear();
    }
    drop(step);
    let mut rest = String::new();
    client.read_to_string(&mut rest).await.unwrap();
    assert!(rest.ends_with("0\r\n\r\n"), "a whole body: {rest}");
}

/// Reads up to the end of the headers.
pub async fn read_head(stream: &mut TcpStream) -> std::io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await?.into());
    }
    Ok(head)
}

/// Each application closes a connection when its second request arrives.
#[tokio::test]
async fn connection_that_the_application_may_be_closing_is_not_reused() {
    for (header, pause_millis) in [("keep-alive: timeout=1, max=9\r\n", 600), ("", 1100)] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let harness = Harness::with(&[listener.local_addr().unwrap()], AppProtocol::Plain);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    read_head(&mut stream).await?;
                    let response = format!("HTTP/1.1 204 No Content\r\n{header}\r\n");
                    stream.write_all(response.as_bytes()).await?;
                    read_head(&mut stream).await
                });
            }
        });
        // One client connection stays with one thread, and so with one pool.
        let mut client = TcpStream::connect(harness.http).await.unwrap();
        for pause_millis in [0, pause_millis] {
            tokio::time::sleep(Duration::from_millis(pause_millis)).await;
            let post = "POST / HTTP/1.1\r\nhost: app.example\r\ncontent-length: 0\r\n\r\n";
            client.write_all(post.as_bytes()).await.unwrap();
            let response = read_head(&mut client).await.unwrap();
            assert!(response.starts_with("HTTP/1.1 204 "), "{header}{response}");
        }
    }
}

#[tokio::test]
async fn response_before_the_end_of_an_upload_reaches_the_client() {
    const ATTEMPTS: usize = 10;
    let denial = "HTTP/1.1 413 Too Large\r\nconnection: close\r\ncontent-length: 4\r\n\r\nlong";
    let (address, _requests) = raw(vec![denial; ATTEMPTS]).await;
    let harness = Harness::with(&[address], AppProtocol::Plain);
    let body = "x".repeat(8 << 20);
    let head = "POST / HTTP/1.1\r\nhost: app.example\r\nconnection: close";
    let request = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    for _ in 0..ATTEMPTS {
        let response = send_raw(harness.http, &request).await;
        assert!(response.starts_with("HTTP/1.1 413 ") && response.ends_with("long"), "{response}");
    }
}
