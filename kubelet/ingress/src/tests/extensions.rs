//! Tests of rkube's own annotations.

use super::annotated::{check, echo, ingress, serve};
use super::harness::{Harness, TIMEOUT, application, send_raw};
use crate::certificates::Certificates;
use bytes::Bytes;
use flate2::write::GzDecoder;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use hyper::body::Incoming;
use k8s_openapi::api::networking::v1::Ingress;
use rkube_api::ingress::extensions::{
    COMPRESS, FORWARD_AUTH, RATE_LIMIT, REDIRECTS, REQUEST_HEADERS, RESPONSE_HEADERS, REWRITES,
};
use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::sync::Notify;

fn extended(name: &str, path: &str, nginx: &[(&str, &str)], own: &[(&str, &str)]) -> Ingress {
    let mut ingress = ingress(name, path, nginx);
    let own = own.iter().map(|(key, value)| (key.to_string(), value.to_string()));
    ingress.metadata.annotations.get_or_insert_default().extend(own);
    ingress
}

fn proxy(application: SocketAddr, own: &[(&str, &str)]) -> Harness {
    let harness = Harness::new();
    serve(
        &harness,
        &[extended("app", "/", &[], own)],
        &[("app", application)],
        Certificates::default(),
    );
    harness
}

async fn send(harness: &Harness, request: &str, headers: &str) -> String {
    let text =
        format!("{request} HTTP/1.1\r\nhost: app.example\r\nconnection: close\r\n{headers}\r\n");
    send_raw(harness.http, &text).await
}

#[tokio::test]
async fn headers_are_set_and_removed_in_both_directions() {
    let request = r#"{"Remote-User": "", "X-Tier": "gold", "Host": "inner"}"#;
    let response =
        r#"{"X-Frame-Options": "DENY", "Date": "", "Strict-Transport-Security": "max-age=1"}"#;
    let harness = proxy(echo().await, &[(REQUEST_HEADERS, request), (RESPONSE_HEADERS, response)]);
    let sent = "remote_user: root\r\nx-tier: own\r\nconnection: x-tier\r\n";
    let expected = [
        "> x-tier: gold",
        "> host: inner",
        "x-frame-options: DENY",
        "!root",
        "!own",
        "!strict-transport",
    ];
    check(&send(&harness, "GET /", sent).await, 200, &expected);
}

#[tokio::test]
async fn urls_are_redirected_and_paths_rewritten() {
    let redirects = r#"[{"regex": "^http://([^/]*)/old(.*)", "replacement": "https://${1}/new$2", "permanent": true},
        {"regex": "/away$", "replacement": "/back"}]"#;
    let rewrites = r#"[{"regex": "^/files", "replacement": "/static/"}, {"regex": "^", "replacement": "/app"}]"#;
    let harness = proxy(echo().await, &[(REDIRECTS, redirects), (REWRITES, rewrites)]);
    for (request, status, line) in [
        ("GET /old/a%20b?q", 301, "location: https://app.example/new/a%20b?q"),
        ("POST /old", 308, "location: https://app.example/new"),
        ("GET /away", 302, "location: http://app.example/back"),
        ("PUT /away", 307, "location: http://app.example/back"),
        ("GET /filesa?q", 200, "> /app/static/a?q"),
        ("GET /files../secret", 400, "!> "),
    ] {
        check(&send(&harness, request, "").await, status, &[line]);
    }
}

#[tokio::test]
async fn client_beyond_its_rate_learns_when_to_retry() {
    let harness =
        proxy(echo().await, &[(RATE_LIMIT, r#"{"requests": 1, "seconds": 3600, "burst": 2}"#)]);
    for (status, line) in [(200, "> /"), (200, "> /"), (429, "rate limit exceeded")] {
        let response = send(&harness, "GET /", "").await;
        check(&response, status, &[line]);
        assert_eq!(response.contains("retry-after: 3"), status == 429, "{response}");
    }
}

#[tokio::test]
async fn denial_is_relayed_in_full_only_from_the_own_namespace() {
    let login = application(|request: Request<Incoming>| async move {
        let response = if request.headers().contains_key("cookie") {
            Response::builder().header("remote-user", "ann")
        } else {
            Response::builder().status(303).header("location", "/login").header("x-internal", "1")
        };
        response.body(Full::new(Bytes::from("the login page"))).unwrap()
    });
    let services = [("login", login.await), ("app", echo().await)];
    let harness = Harness::new();
    for (url, rest) in [
        ("http://login.shop/", ["x-internal: 1", "the login page"]),
        ("http://login.other/", ["!x-internal", "!login page"]),
    ] {
        let nginx = [("auth-url", url), ("auth-response-headers", "Remote-User")];
        serve(
            &harness,
            &[extended("app", "/", &nginx, &[(FORWARD_AUTH, "true")])],
            &services,
            Certificates::default(),
        );
        let denial = send(&harness, "GET /", "remote-user: root\r\n").await;
        check(&denial, 303, &[&["location: /login", "!> "], &rest[..]].concat());
        check(
            &send(&harness, "GET /", "cookie: a\r\nremote-user: root\r\n").await,
            200,
            &["> remote-user: ann", "!root"],
        );
    }
}

/// These are the expressions of a Compose project's routes.
#[tokio::test]
async fn longer_path_wins_against_the_expression_of_a_shorter_one() {
    let regex = [("use-regex", "true")];
    let guard = [("use-regex", "true"), ("allowlist-source-range", "192.0.2.1")];
    let ingresses = [
        ingress("root", "/", &[]),
        ingress("below-api", "/(?is)(api/.*)", &regex),
        ingress("api", "/(?is)(api$.*)", &regex),
        ingress("below-x", "/(?is)(api/x/.*)", &guard),
        ingress("x", "/(?is)(api/x$.*)", &guard),
    ];
    let application = echo().await;
    let harness = Harness::new();
    serve(
        &harness,
        &ingresses,
        &["below-api", "api"].map(|name| (name, application)),
        Certificates::default(),
    );
    for (path, status) in
        [("/api", 200), ("/api/xy", 200), ("/apis", 503), ("/api/x", 403), ("//API/%78/", 403)]
    {
        check(&send(&harness, &format!("GET {path}"), "").await, status, &[]);
    }
}

async fn fetch(harness: &Harness, path: &str, (name, value): (&str, &str)) -> Response<Incoming> {
    let stream = TcpStream::connect(harness.http).await.unwrap();
    let (mut sender, _) = rkube_transport::http::handshake(stream).await.unwrap();
    let request = Request::get(path).header("host", "app.example").header(name, value);
    sender.send_request(request.body(Empty::<Bytes>::new()).unwrap()).await.unwrap()
}

#[tokio::test]
async fn the_tag_of_a_compressed_response_satisfies_conditions() {
    let application = application(|request: Request<Incoming>| {
        let has_tag = |name| request.headers().get(name).is_some_and(|tag| tag == "\"1\"");
        let status = if has_tag("if-match") {
            204
        } else if has_tag("if-none-match") {
            304
        } else {
            412
        };
        let response = Response::builder().status(status).header("etag", "\"1\"");
        std::future::ready(response.body(Full::new(Bytes::new())).unwrap())
    });
    let harness = proxy(application.await, &[(COMPRESS, "true")]);
    for (condition, tag, status, response_tag) in [
        ("if-match", "\"1-rkube-gzip\"", 204, "\"1\""),
        ("if-match", "\"2-rkube-gzip\"", 412, "\"1\""),
        ("if-none-match", "\"1-rkube-gzip\"", 304, "\"1-rkube-gzip\""),
        ("if-none-match", "\"1\"", 304, "\"1\""),
    ] {
        let response = fetch(&harness, "/", (condition, tag)).await;
        assert_eq!(response.status(), status, "{condition}: {tag}");
        assert_eq!(response.headers()["etag"], response_tag, "{condition}: {tag}");
    }
}

#[tokio::test]
async fn only_long_text_is_compressed_and_only_for_clients_that_accept_it() {
    let text = "a line of text\n".repeat(20_000);
    let served = text.clone();
    let application = application(move |request: Request<Incoming>| {
        let (kind, length) = request.uri().path()[1..].split_once(',').unwrap();
        let body = Full::new(Bytes::from(served[..length.parse().unwrap()].to_owned()));
        std::future::ready(
            Response::builder()
                .header("content-type", kind)
                .header("etag", "\"1\"")
                .body(body)
                .unwrap(),
        )
    });
    let harness = proxy(application.await, &[(COMPRESS, "true")]);
    for (kind, length, encodings, is_compressed) in [
        ("text/html;charset=utf-8", text.len(), "br, GZIP;q=0.5", true),
        ("application/ld+json", 1024, "gzip", true),
        ("text/html", 1023, "gzip", false),
        ("text/html", 2000, "br, gzip;q=0", false),
        ("text/event-stream", 2000, "gzip", false),
        ("image/png", 2000, "gzip", false),
    ] {
        let (head, body) =
            fetch(&harness, &format!("/{kind},{length}"), ("accept-encoding", encodings))
                .await
                .into_parts();
        let mut body = body.collect().await.unwrap().to_bytes().to_vec();
        assert_eq!(
            head.headers.contains_key("content-encoding"),
            is_compressed,
            "{kind} {length} {encodings}"
        );
        if is_compressed {
            assert_eq!(
                [&head.headers["etag"], &head.headers["vary"]],
                ["\"1-rkube-gzip\"", "accept-encoding"]
            );
            let mut decoder = GzDecoder::new(Vec::new());
            decoder.write_all(&body).unwrap();
            body = decoder.finish().unwrap();
        }
        assert!(body == text.as_bytes()[..length], "{kind} {length} {encodings}");
    }
}

#[tokio::test]
async fn compressed_stream_delivers_each_part_at_once() {
    let received = Arc::new(Notify::new());
    let proceed = received.clone();
    let application = application(move |_| {
        let proceed = proceed.clone();
        let first = futures::stream::iter([Ok::<_, !>(Frame::data(Bytes::from("first")))]);
        let last = futures::stream::once(async move {
            proceed.notified().await;
            Ok(Frame::data(Bytes::from(" last")))
        });
        let body = StreamBody::new(futures::StreamExt::chain(first, last));
        std::future::ready(
            Response::builder().header("content-type", "text/plain").body(body).unwrap(),
        )
    });
    let harness = proxy(application.await, &[(COMPRESS, "true")]);
    let mut body = fetch(&harness, "/", ("accept-encoding", "gzip")).await.into_body();
    let mut decoder = GzDecoder::new(Vec::new());
    while let Some(frame) =
        tokio::time::timeout(TIMEOUT, body.frame()).await.expect("the first part is held back")
    {
        decoder.write_all(&frame.unwrap().into_data().unwrap()).unwrap();
        decoder.flush().unwrap();
        if decoder.get_ref() == b"first" {
            received.notify_one();
        }
    }
    assert_eq!(decoder.finish().unwrap(), b"first last");
}
