//! Tests of ingress-nginx annotations and of trusted front proxies.

use super::harness::{Harness, TIMEOUT, application, get, named, raw, send_raw};
use crate::certificates::Certificates;
use crate::credentials::Credentials;
use crate::table::Backend;
use crate::{Settings, Table, Upstream};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::{Map, json};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// An Ingress for `app.example` whose backend is the Service of the same name.
pub fn ingress(name: &str, path: &str, annotations: &[(&str, &str)]) -> Ingress {
    let entry = |(name, value): &(&str, &str)| {
        (format!("nginx.ingress.kubernetes.io/{name}"), json!(value))
    };
    let backend = json!({"service": {"name": name, "port": {"number": 80}}});
    let path = json!({"path": path, "pathType": "ImplementationSpecific", "backend": backend});
    serde_json::from_value(json!({
        "metadata": {"namespace": "shop", "name": name, "annotations": Map::from_iter(annotations.iter().map(entry))},
        "spec": {"rules": [{"host": "app.example", "http": {"paths": [path]}}]},
    }))
    .unwrap()
}

/// The Secret `shop/secret` with these keys.
pub fn secret(keys: &[(&str, &str)]) -> Certificates {
    let data =
        keys.iter().map(|(key, text)| ((*key).to_owned(), ByteString(text.as_bytes().to_vec())));
    let credentials = Credentials::new(&Secret { data: Some(data.collect()), ..Secret::default() });
    let credentials = [(("shop".to_owned(), "secret".to_owned()), Arc::new(credentials))].into();
    Certificates { credentials, ..Certificates::default() }
}

/// Makes a proxy serve these Ingresses, with these endpoints by Service.
pub fn serve(
    harness: &Harness,
    ingresses: &[Ingress],
    services: &[(&str, SocketAddr)],
    secrets: Certificates,
) {
    let table = Table::new(ingresses);
    let upstream = |backend: &Backend| {
        let Backend::Service((_, name), _) = backend else { panic!("{backend:?}") };
        let endpoints =
            Vec::from_iter(services.iter().filter(|(own, _)| own == name).map(|(_, at)| *at));
        Upstream { exists: !endpoints.is_empty(), endpoints, ..Upstream::default() }
    };
    let upstreams = table.backends.iter().map(upstream).collect();
    harness.proxy.update(Arc::new(table), upstreams, secrets);
}

/// An application that responds with the request's URI and headers, each after `> `.
pub async fn echo() -> SocketAddr {
    application(|request: Request<Incoming>| async move {
        let (head, body) = request.into_parts();
        let _ = body.collect().await;
        let headers = head
            .headers
            .iter()
            .map(|(name, value)| format!("> {name}: {}\n", value.to_str().unwrap()));
        Response::new(Full::new(Bytes::from(format!(
            "> {}\n{}",
            head.uri,
            String::from_iter(headers)
        ))))
    })
    .await
}

/// A proxy with one Ingress in front of [`echo`].
async fn proxy(path: &str, annotations: &[(&str, &str)]) -> Harness {
    let harness = Harness::new();
    let users = [("auth", "\u{feff}ann:{PLAIN}secret\r\n"), ("bob", "{PLAIN}secret")];
    serve(&harness, &[ingress("app", path, annotations)], &[("app", echo().await)], secret(&users));
    harness
}

/// The response to a request such as `GET /`, whose further header lines end with `\r\n`.
async fn send(harness: &Harness, request: &str, headers: &str) -> String {
    send_raw(
        harness.http,
        &format!("{request} HTTP/1.1\r\nhost: app.example\r\nconnection: close\r\n{headers}\r\n"),
    )
    .await
}

/// Asserts the status and that the response contains each line. A line that begins with `!` must be absent.
#[track_caller]
pub fn check(response: &str, status: u16, lines: &[&str]) {
    assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{response}");
    for line in lines {
        match line.strip_prefix('!') {
            Some(text) => assert!(!response.contains(text), "{text} in {response}"),
            None => assert!(response.lines().any(|own| own == *line), "no {line} in {response}"),
        }
    }
}

const ANN: &str = "authorization: Basic YW5uOnNlY3JldA==\r\n";
const BASIC: [(&str, &str); 2] = [("auth-type", "basic"), ("auth-secret", "secret")];

#[tokio::test]
async fn paths_are_rewritten_as_by_nginx() {
    for (path, target, request, status, line) in [
        ("/shop(/|$)(.*)", "/$2", "/shop/a%20b%3F?q=1", 200, "> /a%20b%3F?q=1"),
        ("/shop(/|$)(.*)", "/$2", "/SHOP", 200, "> /"),
        ("/shop(/|$)(.*)", "/$2", "/shops", 404, "!> "),
        ("/shop", "/", "/shop/a", 200, "> /"),
        ("/", "/", "/a%2Fb", 200, "> /a%2Fb"),
        ("/u/(.*)", "/show?user=$1", "/u/a&b?c", 200, "> /show?user=a%26b&c"),
        ("/u/(.*)", "/$1?", "/u/a?c", 200, "> /a"),
        ("/old/(.*)", "https://new.example/$1", "/old/a", 302, "location: https://new.example/a"),
        ("/app(.*)", "/static/$1", "/app../x", 400, "!> "),
    ] {
        let harness = proxy(path, &[("rewrite-target", target)]).await;
        check(&send(&harness, &format!("GET {request}"), "").await, status, &[line]);
    }
    let harness = proxy("/", &[("upstream-vhost", "inner"), ("x-forwarded-prefix", "/p")]).await;
    let lines = ["> host: inner", "> x-forwarded-host: app.example", "> x-forwarded-prefix: /p"];
    check(&send(&harness, "GET /", "").await, 200, &lines);
}

#[tokio::test]
async fn redirect_annotations_redirect_requests() {
    let force = ("force-ssl-redirect", "true");
    let acme = "/.well-known/acme-challenge/t";
    let permanent = ("permanent-redirect", "https://b.example$request_uri");
    for (path, annotations, request, status, line) in [
        ("/", &[force][..], "/a?b=1", 308, "location: https://app.example/a?b=1"),
        ("/", &[force], acme, 308, "!> "),
        (acme, &[force], acme, 200, "!location"),
        ("/", &[("ssl-redirect", "true")], "/", 200, "!location"),
        ("/app", &[("app-root", "/app")], "/", 302, "location: http://app.example/app"),
        ("/app", &[("app-root", "/app")], "/app", 200, "> /app"),
        ("/", &[permanent], "/a?b", 301, "location: https://b.example/a?b"),
        ("/", &[permanent, ("permanent-redirect-code", "308")], "/", 308, "!> "),
        (
            "/",
            &[permanent, ("temporal-redirect", "https://c.example")],
            "/",
            302,
            "location: https://c.example",
        ),
    ] {
        let harness = proxy(path, annotations).await;
        check(&send(&harness, &format!("GET {request}"), "").await, status, &[line]);
    }
    let harness = Harness::new();
    let mut with_tls = ingress("app", "/", &[("ssl-redirect", "true")]);
    with_tls.spec.as_mut().unwrap().tls =
        serde_json::from_value(json!([{"hosts": ["*.example"], "secretName": "t"}])).unwrap();
    serve(&harness, &[with_tls], &[], Certificates::default());
    check(&send(&harness, "GET /", "").await, 308, &["location: https://app.example/"]);
}

#[tokio::test]
async fn source_ranges_and_passwords_combine() {
    let here = ("allowlist-source-range", "127.0.0.0/8");
    let office = ("whitelist-source-range", "192.0.2.0/24");
    let [kind, users] = BASIC;
    let any = ("satisfy", "any");
    let denied = ("denylist-source-range", "127.0.0.1");
    let wrong = "authorization: Basic YW5uOg==\r\n";
    let bob = "authorization: basic Ym9iOnNlY3JldA==\r\n";
    for (annotations, headers, status) in [
        (&[here][..], "", 200),
        (&[office], "x-forwarded-for: 192.0.2.1\r\n", 403),
        (&[here, denied], "", 403),
        (&[kind, users], "", 401),
        (&[kind, users], wrong, 401),
        (&[kind, users], bob, 401),
        (&[kind, users], ANN, 200),
        (&[kind, users, ("auth-secret-type", "auth-map")], bob, 200),
        (&[kind, ("auth-secret", "missing")], ANN, 503),
        (&[kind, users, office], ANN, 403),
        (&[kind, users, here], "", 401),
        (&[kind, users, office, any], ANN, 200),
        (&[kind, users, office, any], "", 401),
        (&[kind, users, here, any], "", 200),
        (&[kind, users, denied, any], ANN, 403),
        (&[office, any], "", 403),
    ] {
        check(
            &send(&proxy("/", annotations).await, "GET /", headers).await,
            status,
            &["!> authorization"],
        );
    }
    let harness = proxy("/", &[kind, users, ("auth-realm", "a \"b\"")]).await;
    check(&send(&harness, "GET /", ANN).await, 200, &[]);
    check(
        &send(&harness, "GET /", wrong).await,
        401,
        &[r#"www-authenticate: Basic realm="a \"b\"""#],
    );
}

#[tokio::test]
async fn external_auth_allows_or_denies_requests() {
    let service = application(|request: Request<Incoming>| async move {
        let header = |name: &str| request.headers()[name].to_str().unwrap();
        let seen = format!(
            "{} {} {}",
            request.uri(),
            header("x-original-method"),
            header("x-original-url")
        );
        let response = Response::builder().status(header("x-status")).header("x-user", seen);
        response.header("set-cookie", "s=1").body(Full::new(Bytes::new())).unwrap()
    });
    let harness = Harness::new();
    let services = [("auth", service.await), ("app", echo().await)];
    let protect = |url: &str, others: &[Ingress]| {
        let signin = ("auth-signin", "https://$host/start");
        let annotations = [("auth-url", url), signin, ("auth-response-headers", "X-User, X-Group")];
        let all = [&[ingress("app", "/", &annotations)], others].concat();
        serve(&harness, &all, &services, Certificates::default());
    };
    let request = async |status: u16| {
        let claims =
            "x-group: root\r\nx_user: root\r\nx-original-url: root\r\ncontent-length: 0\r\n";
        send(&harness, "POST /a?b", &format!("x-status: {status}\r\n{claims}")).await
    };
    let allowed = [
        "> x-user: /auth/check POST http://app.example/a?b",
        "set-cookie: s=1",
        "!x-group",
        "!x_user",
    ];

    protect("http://auth.shop.svc.cluster.local/auth/check", &[]);
    check(&request(202).await, 200, &allowed);
    check(
        &request(401).await,
        302,
        &["location: https://app.example/start?rd=http%3A%2F%2Fapp.example%2Fa%3Fb"],
    );
    check(&request(403).await, 403, &["!> "]);
    check(&send_raw(harness.http, &get("app.example:1/public?", "/")).await, 400, &[]);
    check(&request(302).await, 500, &["!> "]);

    protect("https://$host/auth/check", &[ingress("auth", "/auth", &[])]);
    check(&request(200).await, 200, &allowed);
    // Without the other Ingress, the URL leads to the protected application, which responds with 200.
    protect("https://$host/auth/check", &[]);
    check(&request(200).await, 500, &["!> "]);
    protect(&format!("http://{}/auth/check", services[0].1), &[]);
    check(&request(200).await, 500, &["!> "]);
}

#[tokio::test]
async fn cors_preflights_need_no_password() {
    let cors = ("enable-cors", "true");
    let harness = proxy("/", &[cors, BASIC[0], BASIC[1]]).await;
    let lines = ["access-control-allow-origin: *", "access-control-max-age: 1728000"];
    let preflight = "origin: https://a.example\r\naccess-control-request-method: PUT\r\n";
    check(&send(&harness, "OPTIONS /", preflight).await, 204, &lines);
    check(&send(&harness, "OPTIONS /", "origin: https://a.example\r\n").await, 401, &lines);
    check(&send(&harness, "GET /", "").await, 401, &lines);
    let harness = proxy("/", &[cors, ("cors-allow-origin", "https://*.a.example, http://b")]).await;
    for (origin, is_allowed) in [
        ("https://x.a.example", true),
        ("http://b", true),
        ("https://x.y.a.example", false),
        ("https://a.example", false),
    ] {
        let line = if is_allowed {
            format!("access-control-allow-origin: {origin}")
        } else {
            "!access-control".into()
        };
        check(
            &send(&harness, "GET /", &format!("origin: {origin}\r\n")).await,
            200,
            &[&line, "vary: origin"],
        );
    }
}

#[tokio::test]
async fn sizes_rates_and_timeouts_are_limited() {
    let harness = proxy("/", &[("proxy-body-size", "4")]).await;
    for (rest, status) in [
        ("content-length: 4\r\n\r\nab", 200),
        ("content-length: 5\r\n", 413),
        ("transfer-encoding: chunked\r\n\r\n2\r\nab\r\n2\r\ncd\r\n0\r\n", 200),
        ("transfer-encoding: chunked\r\n\r\n2\r\nab\r\n3\r\ncde\r\n0\r\n", 413),
    ] {
        check(&send(&harness, "POST /", rest).await, status, &[]);
    }
    let harness = proxy("/", &[("limit-rpm", "1"), ("limit-burst-multiplier", "1")]).await;
    for status in [200, 200, 503] {
        check(&send(&harness, "GET /", "").await, status, &[]);
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let slow = [ingress("app", "/", &[("proxy-read-timeout", "1")])];
    serve(&harness, &slow, &[("app", listener.local_addr().unwrap())], Certificates::default());
    let stall_in_body = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
        stream
            .write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\nx\r\n")
            .await
            .unwrap();
        stream
    };
    let (response, _open) = tokio::join!(send(&harness, "GET /", ""), stall_in_body);
    check(&response, 200, &["x", "!\r\n0\r\n"]);
    check(&send(&harness, "GET /", "").await, 504, &[]);
}

#[tokio::test]
async fn affinity_cookie_pins_client_to_endpoint() {
    let harness = Harness::new();
    let services = [("app", named("one").await), ("app", named("two").await)];
    let sticky = [ingress("app", "/", &[("affinity", "cookie"), ("session-cookie-max-age", "60")])];
    serve(&harness, &sticky, &services, Certificates::default());
    let first = send(&harness, "GET /", "").await;
    let cookie = first.lines().find_map(|line| line.strip_prefix("set-cookie: ")).unwrap();
    let cookie = cookie.strip_suffix("; Path=/; HttpOnly; Max-Age=60").unwrap();
    let header = format!("cookie: a=b; {cookie}\r\n");
    for _ in 0..3 {
        check(&send(&harness, "GET /", &header).await, 200, &["one", "!set-cookie"]);
    }
    serve(&harness, &sticky, &services[1..], Certificates::default());
    let moved = send(&harness, "GET /", &header).await;
    assert!(moved.ends_with("two") && moved.contains("set-cookie: INGRESSCOOKIE="), "{moved}");
}

#[tokio::test]
async fn a_canary_gets_its_share_behind_the_access_control_of_both_ingresses() {
    let harness = Harness::new();
    let services = [("app", named("main").await), ("a", named("canary").await)];
    let with_canary = |more: &[(&str, &str)]| {
        let canary = ingress("a", "/", &[&[("canary", "true")], more].concat());
        serve(
            &harness,
            &[canary, ingress("app", "/", &BASIC)],
            &services,
            secret(&[("auth", "ann:{PLAIN}secret")]),
        );
    };
    let header = ("canary-by-header", "X-Canary");
    let cookie = ("canary-by-cookie", "c");
    for (annotations, headers, reached) in [
        (&[header, cookie][..], "", "main"),
        (&[header, cookie], "x-canary: always\r\ncookie: c=never\r\n", "canary"),
        (&[header, cookie], "x-canary: other\r\ncookie: c=always\r\n", "canary"),
        (&[header, ("canary-weight", "100")], "x-canary: never\r\n", "main"),
        (&[header, ("canary-by-header-value", "v2")], "x-canary: v2\r\n", "canary"),
        (&[header, ("canary-by-header-pattern", "^v[3-9]")], "x-canary: v2\r\n", "main"),
        (&[("canary-weight", "10"), ("canary-weight-total", "10")], "", "canary"),
    ] {
        with_canary(annotations);
        check(&send(&harness, "GET /", &format!("{ANN}{headers}")).await, 200, &[reached]);
        check(&send(&harness, "GET /", headers).await, 401, &[]);
    }
    with_canary(&[("canary-weight", "50"), ("allowlist-source-range", "192.0.2.1")]);
    let mut statuses = BTreeSet::new();
    for _ in 0..40 {
        statuses.insert(send(&harness, "GET /", ANN).await[9..12].to_owned());
    }
    assert_eq!(Vec::from_iter(statuses), ["200", "403"]);
}

#[tokio::test]
async fn a_trusted_proxy_reports_the_client() {
    let annotations = [("allowlist-source-range", "198.51.100.7"), ("force-ssl-redirect", "true")];
    let app = [ingress("app", "/", &annotations)];
    let services = [("app", echo().await)];
    let settings =
        Settings { trusted_proxies: vec!["127.0.0.1/32".parse().unwrap()], ..Settings::default() };
    let harness = Harness::with_settings(settings.clone());
    serve(&harness, &app, &services, Certificates::default());
    let response =
        send(&harness, "GET /", "x-forwarded-for: 198.51.100.7\r\nx-forwarded-proto: https\r\n")
            .await;
    let lines = [
        "> x-forwarded-for: 198.51.100.7, 127.0.0.1",
        "> x-forwarded-proto: https",
        "> x-forwarded-port: 443",
    ];
    check(&response, 200, &lines);

    let harness = Harness::with_settings(Settings { proxy_protocol: true, ..settings });
    serve(&harness, &[ingress("app", "/", &annotations[..1])], &services, Certificates::default());
    let claim = "x-forwarded-for: 198.51.100.7\r\n";
    check(
        &send(&harness, "PROXY TCP4 198.51.100.7 127.0.0.1 9 80\r\nGET /", "").await,
        200,
        &["> x-real-ip: 198.51.100.7"],
    );
    check(&send(&harness, "PROXY TCP4 192.0.2.1 127.0.0.1 9 80\r\nGET /", claim).await, 403, &[]);
    assert_eq!(send(&harness, "GET /", claim).await, "");
}

#[tokio::test]
async fn a_response_may_have_many_headers() {
    let response = format!(
        "HTTP/1.1 200 OK\r\n{}content-length: 0\r\n\r\n",
        "set-cookie: a=b\r\n".repeat(500)
    );
    let harness = Harness::new();
    let (app, _) = raw(vec![response.leak()]).await;
    serve(&harness, &[ingress("app", "/", &[])], &[("app", app)], Certificates::default());
    assert_eq!(send(&harness, "GET /", "").await.matches("set-cookie").count(), 500);
}

/// The application deliberately pauses for longer than a `TCP_USER_TIMEOUT` of 10 s would allow.
#[tokio::test]
async fn an_upload_survives_an_application_that_pauses() {
    const SIZE: usize = 32 << 20;
    let app = application(|request: Request<Incoming>| async move {
        tokio::time::sleep(std::time::Duration::from_secs(14)).await;
        let size = request.into_body().collect().await.unwrap().to_bytes().len();
        Response::new(Full::new(Bytes::from(size.to_string())))
    });
    let harness = Harness::new();
    serve(&harness, &[ingress("app", "/", &[])], &[("app", app.await)], Certificates::default());
    let mut stream = TcpStream::connect(harness.http).await.unwrap();
    let mut response = String::new();
    let head = format!(
        "POST / HTTP/1.1\r\nhost: app.example\r\nconnection: close\r\ncontent-length: {SIZE}\r\n\r\n"
    );
    let exchange = async {
        stream.write_all(&[head.as_bytes(), &vec![0; SIZE]].concat()).await.unwrap();
        stream.read_to_string(&mut response).await.unwrap();
    };
    tokio::time::timeout(2 * TIMEOUT, exchange).await.unwrap();
    check(&response, 200, &[&SIZE.to_string()]);
}
