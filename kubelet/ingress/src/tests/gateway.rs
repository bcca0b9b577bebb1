//! Tests of Gateways and their routes, served alongside an Ingress.

use super::harness::{Harness, TIMEOUT, application, get, ingress, named, raw, send_raw};
use super::tls::{certificate, connect_tls};
use super::{http1, http2};
use crate::certificates::Certificates;
use crate::table::Backend;
use crate::{Table, Upstream};
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::Response;
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use rkube_api::yaml::parse_value;
use rkube_net::services::AppProtocol;
use rustls::ClientConfig;
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const PLAIN: &str = "[{name: http, port: 80, protocol: HTTP}]";

/// A Gateway with these listeners and routes, oldest first, and the Ingress of `app.example`. Each route is given as
/// its spec, with the optional extra keys `kind` and `listener`.
fn table(listeners: &str, routes: &str) -> Table {
    let object = |kind: &str, name: &str, spec| {
        let metadata = json!({"namespace": "shop", "name": name});
        serde_json::from_value(json!({"kind": kind, "metadata": metadata, "spec": spec})).unwrap()
    };
    let gateway = json!({"gatewayClassName": "c", "listeners": parse_value(listeners).unwrap()});
    let class = json!({"controllerName": "rkube.dev/gateway"});
    let mut all = vec![object("GatewayClass", "c", class), object("Gateway", "g", gateway)];
    for (at, route) in parse_value(routes).unwrap().as_array().unwrap().iter().enumerate() {
        let spec = json!({"parentRefs": [{"name": "g", "sectionName": route["listener"]}],
            "hostnames": route["hostnames"], "rules": route["rules"]});
        all.push(object(route["kind"].as_str().unwrap_or("HTTPRoute"), &format!("r{at}"), spec));
    }
    Table::new([&ingress()]).with_gateways(&all.into_iter().collect())
}

/// Services that are not in `given` respond with their names, except that `none` does not exist and `idle` has no
/// endpoint.
async fn serve(table: Table, given: &[(&str, SocketAddr)], certificates: Certificates) -> Harness {
    let mut upstreams = Vec::new();
    for backend in &table.backends {
        let (name, app_protocol) = match backend {
            Backend::Service((_, name), _) if name != "h2c" => (name, AppProtocol::Plain),
            Backend::Service((_, name), _) | Backend::Grpc((_, name), _) => {
                (name, AppProtocol::Http2)
            }
            _ => unreachable!("all are Services"),
        };
        let endpoints = match given.iter().find(|(service, _)| service == name) {
            Some((_, address)) => vec![*address],
            None if name == "idle" => Vec::new(),
            None => vec![named(name.clone().leak()).await],
        };
        upstreams.push(Upstream {
            endpoints,
            app_protocol,
            exists: name != "none",
            ..Upstream::default()
        });
    }
    let harness = Harness::new();
    harness.proxy.update(Arc::new(table), upstreams, certificates);
    harness
}

async fn plain(routes: &str, given: &[(&str, SocketAddr)]) -> Harness {
    serve(table(PLAIN, routes), given, Certificates::default()).await
}

/// The body of a 200 response, or the status of any other.
fn gist(response: &str) -> &str {
    match &response[9..12] {
        "200" => response.split_once("\r\n\r\n").unwrap().1,
        status => status,
    }
}

async fn assert_responses(harness: &Harness, table: &[(&str, &str)]) {
    for (url, wanted) in table {
        let (host, path) = url.split_at(url.find('/').unwrap());
        assert_eq!(gist(&send_raw(harness.http, &get(host, path)).await), *wanted, "{url}");
    }
}

async fn by_tls(harness: &Harness, server: &str, host: &str, trust: &Arc<ClientConfig>) -> String {
    let mut stream = connect_tls(harness.https, server, trust).await.unwrap();
    stream.write_all(get(host, "/").as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    gist(&response).to_owned()
}

#[tokio::test]
async fn route_precedence_is_listener_then_hostname_then_match_then_age() {
    let listeners = "
        - {name: any, port: 80, protocol: HTTP}
        - {name: own, port: 80, protocol: HTTP, hostname: '*.own'}";
    let routes = "
        - {listener: any, rules: [{backendRefs: [{name: old, port: 80}]}]}
        - listener: any
          rules:
          - {backendRefs: [{name: young, port: 80}]}
          - {matches: [{path: {value: /x/y}}], backendRefs: [{name: long, port: 80}]}
        - hostnames: ['*.b', a.own, app.example]
          rules: [{matches: [{path: {value: /x}}], backendRefs: [{name: named, port: 80}]}]";
    let harness = serve(table(listeners, routes), &[], Certificates::default()).await;
    let wanted = [
        ("b/", "old"),
        ("b/x/y", "long"),
        ("d.C.b:80/x/y", "named"),
        ("c.b/", "old"),
        ("a.own/x", "named"),
        ("a.own/", "404"),
        ("app.example/", "app"),
        ("app.example/x", "named"),
    ];
    assert_responses(&harness, &wanted).await;
    let line = r#"{namespace="shop",ingress="httproute/r2",code="2xx"} 3"#;
    assert!(harness.counted().contains(line), "{}", harness.counted());
}

#[tokio::test]
async fn requests_matching_an_invalid_rule_fail_without_fallback() {
    let routes = "
        - rules:
          - {backendRefs: [{name: none, port: 80, weight: 0}, {name: web, port: 80}]}
          - {matches: [{path: {value: /none}}], backendRefs: [{name: none, port: 80}]}
          - {matches: [{path: {value: /idle}}], backendRefs: [{name: idle, port: 80}]}
          - {matches: [{path: {value: /far}}], backendRefs: [{namespace: far, name: web, port: 80}]}
          - matches: [{path: {value: /admin}}]
            filters: [{type: ExternalAuth}]
            backendRefs: [{name: web, port: 80}]";
    let wanted =
        [("a/", "web"), ("a/none", "500"), ("a/idle", "503"), ("a/far", "500"), ("a/admin", "500")];
    assert_responses(&plain(routes, &[]).await, &wanted).await;
}

#[tokio::test]
async fn filters_change_requests_and_responses() {
    let routes = "
        - rules:
          - matches: [{path: {value: /api}}]
            filters:
            - type: RequestHeaderModifier
              requestHeaderModifier: {set: [{name: A, value: set}], add: [{name: b, value: more}], remove: [C]}
            - {type: ResponseHeaderModifier, responseHeaderModifier: {set: [{name: via, value: us}]}}
            - type: URLRewrite
              urlRewrite: {hostname: inner, path: {type: ReplacePrefixMatch, replacePrefixMatch: /v1}}
            - {type: CORS, cors: {allowOrigins: ['*']}}
            backendRefs:
            - name: echo
              port: 80
              filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: d, value: own}]}}]
          - filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]";
    let harness = plain(routes, &[("echo", application(http1::echo).await)]).await;
    let request =
        "GET /api/x?y HTTP/1.1\r\nhost: h\r\nconnection: close, d\r\na: 1\r\nb: 2\r\nc: 3\r\n\r\n";
    let response = send_raw(harness.http, request).await;
    assert!(response.contains("GET /v1/x?y [a=set|b=2|b=more|d=own|host=inner|"), "{response}");
    assert!(response.contains("\r\nvia: us\r\n"), "{response}");
    let response = send_raw(harness.http, &get("h:80", "/x?y")).await;
    assert!(
        gist(&response) == "302" && response.contains("location: https://h/x?y\r"),
        "{response}"
    );
    let preflight = "OPTIONS /api HTTP/1.1\r\nhost: h\r\nconnection: close\r\norigin: http://o\r\n\
        access-control-request-method: PUT\r\n\r\n";
    let response = send_raw(harness.http, preflight).await;
    assert!(
        gist(&response) == "204" && response.contains("allow-origin: http://o\r"),
        "{response}"
    );
}

#[tokio::test]
async fn mirrors_get_copies_and_do_not_delay_the_client() {
    let (copy_tx, mut copies) = tokio::sync::mpsc::channel(2);
    let mute = application(move |request| {
        let sender = copy_tx.clone();
        async move {
            sender.send(http1::echo(request).await).await.unwrap();
            std::future::pending::<Response<Full<Bytes>>>().await
        }
    });
    let routes = "
        - rules:
          - backendRefs: [{name: echo, port: 80}]
            filters:
            - {type: RequestMirror, requestMirror: {backendRef: {name: mute, port: 80}}}
            - {type: RequestMirror, requestMirror: {backendRef: {name: idle, port: 80}}}
            - {type: RequestMirror, requestMirror: {backendRef: {name: mute, port: 81}}}";
    let given = [("echo", application(http1::echo).await), ("mute", mute.await)];
    let harness = plain(routes, &given).await;
    let head = "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n";
    for rest in
        ["content-length: 2\r\n\r\nhi", "transfer-encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n"]
    {
        let response = send_raw(harness.http, &format!("{head}{rest}")).await;
        assert!(response.ends_with("] hi"), "{response}");
        for _ in 0..2 {
            let copy = tokio::time::timeout(TIMEOUT, copies.recv()).await.unwrap().unwrap();
            assert_eq!(copy.into_body().collect().await.unwrap().to_bytes(), gist(&response));
        }
    }
}

#[tokio::test]
async fn response_must_begin_and_end_within_the_timeout() {
    let mute = application(|_| std::future::pending::<Response<Full<Bytes>>>()).await;
    let endless = application(|_| async {
        let first = stream::iter([Ok(Frame::data(Bytes::from("first")))]);
        Response::new(StreamBody::new(first.chain(stream::pending())))
    });
    let routes = "
        - {hostnames: [a], rules: [{timeouts: {request: 10ms}, backendRefs: [{name: mute, port: 80}]}]}
        - {hostnames: [b], rules: [{timeouts: {backendRequest: 2s}, backendRefs: [{name: endless, port: 80}]}]}";
    let harness = plain(routes, &[("mute", mute), ("endless", endless.await)]).await;
    assert_responses(&harness, &[("a/", "504"), ("b/", "5\r\nfirst\r\n")]).await;
}

#[tokio::test]
async fn grpc_http2_and_websockets_share_a_host() {
    let routes = "
        - kind: GRPCRoute
          hostnames: [app.example]
          rules:
          - {matches: [{method: {service: p.S}}], backendRefs: [{name: calls, port: 80}]}
          - {backendRefs: [{name: none, port: 80}]}
        - hostnames: [app.example]
          rules:
          - {backendRefs: [{name: h2c, port: 80}]}
          - {matches: [{path: {value: /ws}}], backendRefs: [{name: chat, port: 80}]}";
    let changed = "HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\nframe";
    let given =
        [("calls", application(http2::grpc_echo).await), ("chat", raw(vec![changed]).await.0)];
    let harness = plain(routes, &given).await;
    let mut client = http2::client(harness.http).await;
    let response = client.send_request(http2::call("/p.S/M")).await.unwrap().into_body();
    assert_eq!(response.collect().await.unwrap().trailers().unwrap()["grpc-status"], "0");
    assert_eq!(client.send_request(http2::call("/p.T/M")).await.unwrap().status(), 503);
    assert_responses(&harness, &[("app.example/p.S/M", "h2c")]).await;
    let request = get("app.example", "/ws").replace("close", "upgrade\r\nupgrade: websocket");
    let response = send_raw(harness.http, &request).await;
    assert!(gist(&response) == "101" && response.ends_with("frame"), "{response}");
}

#[tokio::test]
async fn one_port_serves_tls_termination_and_passthrough() {
    let [a, b, inner, app] = ["a.web", "b.web", "db.web", "app.example"].map(certificate);
    let behind = Harness::new();
    behind.configure(
        &[named("behind").await],
        AppProtocol::Plain,
        [(String::new(), inner.0)].into(),
    );
    let listeners = "
        - {name: web, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: a}, {name: b}]}}
        - {name: own, port: 443, protocol: HTTPS, hostname: c.web, tls: {certificateRefs: [{name: a}]}}
        - {name: db, port: 443, protocol: TLS, hostname: db.web, tls: {mode: Passthrough}}";
    let routes = "
        - {rules: [{backendRefs: [{name: web, port: 80}]}]}
        - {kind: TLSRoute, rules: [{backendRefs: [{name: db, port: 443}]}]}";
    let secrets = [("a", a.0), ("b", b.0)].map(|(name, key)| (("shop".into(), name.into()), key));
    let certificates = Certificates {
        hosts: [("app.example".into(), app.0)].into(),
        secrets: secrets.into(),
        ..Certificates::default()
    };
    let harness = serve(table(listeners, routes), &[("db", behind.https)], certificates).await;
    for (server, host, trust, wanted) in [
        ("a.web", "a.web", &a.1, "web"),
        ("b.web", "a.web", &b.1, "web"),
        ("a.web", "c.web", &a.1, "421"),
        ("a.web", "db.web", &a.1, "421"),
        ("app.example", "app.example", &app.1, "app"),
        ("db.web", "app.example", &inner.1, "behind"),
    ] {
        assert_eq!(by_tls(&harness, server, host, trust).await, wanted, "{server} {host}");
    }
    assert_eq!(send_raw(harness.https, &get("db.web", "/")).await, "", "no TLS at all");
}
