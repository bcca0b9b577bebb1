//! Decides which request and response headers are forwarded. Pure.
//!
//! Hop-by-hop headers are removed. Only the proxy reports the client's identity and connection: such headers from
//! the client are dropped, whether or not the proxy sets them for the request.

use crate::client::Client;
use http::header::{self, HeaderName, HeaderValue};
use http::uri::PathAndQuery;
use http::{HeaderMap, Method, Uri, Version, request, response};
use std::borrow::Cow;

/// The hop-by-hop headers, besides those that `Connection` lists. `Expect` is handled by the server side once the body
/// is read.
const HOP_BY_HOP: [HeaderName; 8] = [
    header::CONNECTION,
    KEEP_ALIVE,
    HeaderName::from_static("proxy-connection"),
    header::PROXY_AUTHORIZATION,
    HeaderName::from_static("http2-settings"),
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::EXPECT,
];

pub const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
pub const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// The headers that applications trust because a proxy such as ingress-nginx sets or clears them. An entry that ends
/// with `-` is a prefix. CGI programs would take `Proxy` for `HTTP_PROXY` (CVE-2016-5385).
const CLAIMS: [&str; 8] = [
    "forwarded",
    "proxy",
    "ssl-client-",
    "x-forwarded-",
    "x-original-forwarded-",
    "x-real-ip",
    "x-scheme",
    "x-sent-from",
];

/// The request's host, unchanged.
///
/// # Errors
///
/// Fails if the host is missing, invalid or repeated: with two hosts, the proxy and the backend could choose different
/// applications.
pub fn host(head: &request::Parts) -> Result<HeaderValue, &'static str> {
    if let Some(authority) = head.uri.authority() {
        return HeaderValue::from_str(authority.as_str()).map_err(|_| "the host is invalid");
    }
    let mut hosts = head.headers.get_all(header::HOST).iter();
    match (hosts.next(), hosts.next()) {
        (Some(host), None) => Ok(host.clone()),
        (None, _) if head.version < Version::HTTP_11 => Ok(HeaderValue::from_static("")),
        (None, _) => Err("the request has no Host header"),
        (Some(_), Some(_)) => Err("the request has more than one Host header"),
    }
}

/// Normalizes a host for rule matching: without port, in lower case.
pub fn name(host: &str) -> Cow<'_, str> {
    let end = host.rfind(':').filter(|end| !host[*end..].contains(']')).unwrap_or(host.len());
    let name = host[..end].trim_end_matches('.');
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        Cow::Owned(name.to_ascii_lowercase())
    } else {
        Cow::Borrowed(name)
    }
}

/// The protocol that the client wants to upgrade to, if that may be forwarded. An upgrade to HTTP/2 would let requests
/// bypass all rules.
pub fn upgrade(head: &request::Parts) -> Option<HeaderValue> {
    let wanted = head.headers.get(header::UPGRADE)?;
    let is_requested = head.version == Version::HTTP_11 && names(&head.headers, "upgrade");
    let is_http = |word: &str| word.trim().to_ascii_lowercase().starts_with("h2");
    let is_fine = wanted.to_str().is_ok_and(|words| !words.split(',').any(is_http));
    (is_requested && is_fine).then(|| wanted.clone())
}

/// The elements of a comma-separated header, without those in a line that is not ASCII.
pub fn words(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim)
}

/// Whether `Connection` lists a token.
fn names(headers: &HeaderMap, name: &str) -> bool {
    words(headers, header::CONNECTION).any(|word| word.eq_ignore_ascii_case(name))
}

/// Prepares a client's request for the backend.
pub fn prepare_request(head: &mut request::Parts, client: &Client, upgrade: Option<HeaderValue>) {
    let has_length = head.headers.contains_key(header::CONTENT_LENGTH);
    let is_chunked = head.headers.contains_key(header::TRANSFER_ENCODING) && !has_length;
    let trailers = head.headers.remove(header::TE).filter(|te| te == "trailers");
    drop_hop_by_hop(&mut head.headers);
    drop_claims(&mut head.headers);
    if let Some(wanted) = upgrade {
        head.headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        head.headers.insert(header::UPGRADE, wanted);
    }
    if is_chunked {
        // Otherwise hyper would assume that a GET has no body.
        head.headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    if let Some(trailers) = trailers {
        head.headers.insert(header::TE, trailers);
    }
    join_cookies(&mut head.headers);
    let forwarded_host = client.forwarded_host.as_ref().unwrap_or(&client.host);
    head.headers.insert(FORWARDED_FOR, client.forwarded_for.clone());
    head.headers.insert(REAL_IP, client.real_ip.clone());
    head.headers.insert(FORWARDED_PROTO, HeaderValue::from_static(client.scheme()));
    head.headers.insert(FORWARDED_HOST, forwarded_host.clone());
    head.headers.insert(FORWARDED_PORT, client.port());
    head.headers.insert(header::HOST, client.host.clone());
    for_http1(head);
}

/// Removes the named headers in all their spellings, and then adds those that have a value.
pub fn replace(headers: &mut HeaderMap, new: Vec<(HeaderName, Option<HeaderValue>)>) {
    let is_named =
        |old: &&HeaderName| new.iter().any(|(name, _)| is_alike(name.as_ref(), old.as_ref()));
    for name in Vec::from_iter(headers.keys().filter(is_named).cloned()) {
        headers.remove(name);
    }
    for (name, value) in new {
        value.into_iter().for_each(|value| _ = headers.append(&name, value));
    }
}

/// Converts a request to the HTTP/1.1 form, after [`prepare_request`].
pub fn for_http1(head: &mut request::Parts) {
    if let Some(authority) = head.uri.authority() {
        if let Ok(host) = HeaderValue::from_str(authority.as_str()) {
            head.headers.insert(header::HOST, host);
        }
        let path = head.uri.path_and_query().cloned();
        head.uri = Uri::from(path.unwrap_or_else(|| PathAndQuery::from_static("/")));
    }
    head.version = Version::HTTP_11;
}

/// Converts a request to the HTTP/2 form.
pub fn for_http2(head: &mut request::Parts) {
    head.version = Version::HTTP_2;
    let Some(host) = head.headers.remove(header::HOST) else { return };
    head.headers.remove(header::TRANSFER_ENCODING);
    let mut uri = std::mem::take(&mut head.uri).into_parts();
    uri.scheme = Some(http::uri::Scheme::HTTP);
    let authority = http::uri::Authority::try_from(host.as_bytes());
    // HTTP/1.0 clients may send no host, and HTTP/2 requires one.
    uri.authority = authority.ok().or(Some(http::uri::Authority::from_static("localhost")));
    head.uri = Uri::from_parts(uri).unwrap_or_default();
}

/// Prepares a backend's response for the client.
pub fn prepare_response(head: &mut response::Parts) {
    drop_hop_by_hop(&mut head.headers);
    head.version = Version::HTTP_11;
}

fn drop_hop_by_hop(headers: &mut HeaderMap) {
    let named = words(headers, header::CONNECTION);
    let is_usual =
        |word: &&str| ["keep-alive", "close"].iter().any(|w| w.eq_ignore_ascii_case(word));
    let named: Vec<HeaderName> =
        named.filter(|word| !is_usual(word)).filter_map(|word| word.parse().ok()).collect();
    for name in named.iter().chain(&HOP_BY_HOP) {
        headers.remove(name);
    }
}

/// Drops the [`CLAIMS`] that the client sent.
pub fn drop_claims(headers: &mut HeaderMap) {
    let claims: Vec<HeaderName> = headers.keys().filter(|name| is_claim(name)).cloned().collect();
    for name in claims {
        headers.remove(name);
    }
}

fn is_claim(name: &HeaderName) -> bool {
    let name: &[u8] = name.as_ref();
    CLAIMS.iter().any(|claim| {
        let end = if claim.ends_with('-') { claim.len().min(name.len()) } else { name.len() };
        is_alike(&name[..end], claim.as_bytes())
    })
}

/// Whether an application could take two header names for the same one. CGI and PHP map `-`, `.` and `_` to `_`.
fn is_alike(one: &[u8], other: &[u8]) -> bool {
    let letter = |byte: &u8| Some(*byte).filter(u8::is_ascii_alphanumeric);
    one.len() == other.len() && one.iter().map(letter).eq(other.iter().map(letter))
}

/// HTTP/2 may send each cookie as a separate header, which HTTP/1 does not allow (RFC 9113, 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let mut lines = headers.get_all(header::COOKIE).iter();
    if lines.next().is_none() || lines.next().is_none() {
        return;
    }
    let lines: Vec<&[u8]> =
        headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if let Ok(joined) = HeaderValue::from_bytes(&lines.join(&b"; "[..])) {
        headers.insert(header::COOKIE, joined);
    }
}

/// Whether a request may be retried when its outcome is unknown (RFC 9110, 9.2.2).
pub fn is_idempotent(method: &Method) -> bool {
    matches!(
        *method,
        Method::GET | Method::HEAD | Method::OPTIONS | Method::TRACE | Method::PUT | Method::DELETE
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Request;

    fn head(version: Version, uri: &str, headers: &[(&str, &str)]) -> request::Parts {
        let mut request = Request::builder().version(version).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap().into_parts().0
    }

    fn sent(mut head: request::Parts) -> Vec<String> {
        let host = host(&head).unwrap();
        let upgrade = upgrade(&head);
        prepare_request(
            &mut head,
            &Client { host, ..Client::peer([192, 0, 2, 1].into(), true) },
            upgrade,
        );
        let line = |(name, value): (&HeaderName, &HeaderValue)| {
            format!("{name}: {}", value.to_str().unwrap())
        };
        let mut lines: Vec<String> = head.headers.iter().map(line).collect();
        lines.sort();
        lines.insert(0, head.uri.to_string());
        lines
    }

    #[test]
    fn hop_by_hop_and_client_forwarding_headers_are_dropped() {
        let got = sent(head(
            Version::HTTP_11,
            "http://a.example:8080/x?y",
            &[
                ("host", "other"),
                ("connection", "close, X-Secret, x-forwarded-for, host"),
                ("x-secret", "1"),
                ("keep-alive", "5"),
                ("proxy-authorization", "Basic x"),
                ("te", "trailers"),
                ("expect", "100-continue"),
                ("upgrade", "h2c"),
                ("http2-settings", "x"),
                ("forwarded", "for=1.2.3.4"),
                ("x-forwarded-for", "1.2.3.4"),
                ("x_forwarded_for", "1.2.3.4"),
                ("x-forwarded-prefix", "/admin"),
                ("x-real-ip", "1.2.3.4"),
                ("x.real.ip", "1.2.3.4"),
                ("proxy", "http://1.2.3.4"),
                ("proxy-status", "kept"),
                ("ssl-client-verify", "SUCCESS"),
                ("ssl_client_subject_dn", "CN=admin"),
                ("x-original-forwarded-for", "1.2.3.4"),
                ("x-scheme", "https"),
                ("accept", "*/*"),
            ],
        ));
        let wanted = [
            "/x?y",
            "accept: */*",
            "host: a.example:8080",
            "proxy-status: kept",
            "te: trailers",
            "x-forwarded-for: 192.0.2.1",
            "x-forwarded-host: a.example:8080",
            "x-forwarded-port: 8080",
            "x-forwarded-proto: https",
            "x-real-ip: 192.0.2.1",
        ];
        assert_eq!(got, wanted);
    }

    #[test]
    fn websocket_upgrade_is_forwarded_and_h2c_is_not() {
        let is_forwarded = |to: &str, connection: &str| {
            let headers = [("host", "a"), ("connection", connection), ("upgrade", to)];
            upgrade(&head(Version::HTTP_11, "/", &headers)).is_some()
        };
        assert!(is_forwarded("websocket", "keep-alive, Upgrade"));
        assert!(!is_forwarded("websocket", "keep-alive"));
        assert!(!is_forwarded("h2c", "upgrade") && !is_forwarded("websocket, H2C", "upgrade"));
        let headers = [("host", "a"), ("connection", "upgrade"), ("upgrade", "websocket")];
        let got = sent(head(Version::HTTP_11, "/", &headers));
        assert!(
            got.contains(&"connection: upgrade".into())
                && got.contains(&"upgrade: websocket".into())
        );
    }

    #[test]
    fn chunked_encoding_is_kept_and_http2_cookies_are_joined() {
        let headers = [("host", "a"), ("transfer-encoding", "chunked")];
        assert!(
            sent(head(Version::HTTP_11, "/", &headers))
                .contains(&"transfer-encoding: chunked".into())
        );
        let got = sent(head(Version::HTTP_2, "http://a/", &[("cookie", "a=1"), ("cookie", "b=2")]));
        assert!(got.contains(&"cookie: a=1; b=2".into()), "{got:?}");
    }

    #[test]
    fn request_must_have_exactly_one_host() {
        let of = |version, headers: &[(&str, &str)]| host(&head(version, "/", headers)).is_ok();
        assert!(of(Version::HTTP_11, &[("host", "a")]) && of(Version::HTTP_10, &[]));
        assert!(!of(Version::HTTP_11, &[]));
        assert!(!of(Version::HTTP_11, &[("host", "a"), ("host", "b")]));
        for (host, wanted) in
            [("A.Example:80", "a.example"), ("a.", "a"), ("[::1]:8", "[::1]"), ("[::1]", "[::1]")]
        {
            assert_eq!(name(host), wanted);
        }
    }

    #[test]
    fn host_moves_between_header_and_authority() {
        let mut head = head(Version::HTTP_11, "/a?b", &[("host", "shop:80"), ("te", "trailers")]);
        for _ in 0..2 {
            for_http2(&mut head);
            assert_eq!(
                (head.uri.to_string().as_str(), head.headers.len()),
                ("http://shop:80/a?b", 1)
            );
        }
        for _ in 0..2 {
            for_http1(&mut head);
            assert_eq!(
                (head.uri.to_string().as_str(), &head.headers["host"]),
                ("/a?b", &"shop:80".parse().unwrap())
            );
        }
    }
}
