//! Tests of rules against requests. Attachment is tested through the statuses, in `controller/src/gateway`.

use super::filter::Origin;
use super::*;
use crate::ingress::canonical;
use crate::yaml::parse_value;
use http::{HeaderMap, Request, request};
use serde_json::json;
use std::time::Duration;

fn rule_of(kind: &str, spec: &str) -> Rule {
    let route = serde_json::from_value(json!({"kind": kind, "metadata": {}})).unwrap();
    Rule::read(&Objects::default(), &route, &parse_value(spec).unwrap())
}

fn action(spec: &str) -> Action {
    rule_of("HTTPRoute", spec).action.unwrap()
}

/// Builds a request head from `GET /path name=value …`.
fn head(line: &str) -> request::Parts {
    let words: Vec<&str> = line.split(' ').collect();
    let mut request = Request::builder().method(words[0]).uri(words[1]);
    for (name, value) in words[2..].iter().map(|word| word.split_once('=').unwrap()) {
        request = request.header(name, value);
    }
    request.body(()).unwrap().into_parts().0
}

fn lines(headers: &HeaderMap) -> String {
    let lines = headers.iter().map(|(name, value)| format!("{name}={}", value.to_str().unwrap()));
    let mut lines: Vec<String> = lines.collect();
    lines.sort();
    lines.join(" ").replace("access-control-", "")
}

/// Asserts that each match accepts its first request, rejects its second, and takes precedence over the next match.
fn assert_order(kind: &str, header: &str, table: &[(&str, &str, &str)]) {
    let read = |spec| rule_of(kind, &format!("matches: [{{{spec}}}]")).matches.remove(0);
    for (spec, hit, miss) in table {
        let heads = [hit, miss].map(|line| head(&format!("{line}{header}")));
        let met = heads.map(|head| read(spec).matches(&head, &canonical(head.uri.path())));
        assert_eq!(met, [true, false], "{spec}");
    }
    for pair in table.windows(2) {
        assert!(read(&pair[0].0).precedence() > read(&pair[1].0).precedence(), "{pair:?}");
    }
}

#[test]
fn http_precedence_is_path_method_headers_query() {
    let table = [
        ("path: {type: Exact, value: /a}", "GET /a?b", "GET /a/"),
        ("path: {type: RegularExpression, value: '/a|/\\d+'}", "GET /12", "GET /a/12"),
        ("path: {value: /a/b/}", "GET /a/b", "GET /a/bc"),
        ("path: {value: /a}", "GET /%61/x", "GET /a/%2e%2e/b"),
        ("method: PUT", "PUT /", "GET /"),
        ("headers: [{name: A, value: b}, {name: c, value: d}]", "GET / a=b c=d", "GET / a=b"),
        ("headers: [{name: a, value: b}, {name: A, value: c}]", "GET / a=b", "GET / a=b a=c"),
        ("queryParams: [{name: q, value: a b}]", "GET /?x&q=%61+b", "GET /?q=c&q=a+b"),
    ];
    assert_order("HTTPRoute", "", &table);
}

#[test]
fn grpc_precedence_is_service_method_headers() {
    let table = [
        ("method: {service: p.S, method: Get}", "POST /p.S/Get", "POST /p.S/GetAll"),
        ("method: {service: p.S}", "POST /p.S/Put", "POST /p.So/Put"),
        ("method: {method: GetAll}", "POST /q.T/GetAll", "POST /GetAll/Put"),
        ("headers: [{name: a, value: b}]", "POST /p.S/Get a=b", "POST /p.S/Get"),
    ];
    assert_order("GRPCRoute", " content-type=application/grpc+proto", &table);
}

#[test]
fn prefix_rewrite_replaces_segments_without_path_traversal() {
    for (prefix, new, requested, sent) in [
        ("/a", "/v1", "/a/b?c=d", "/v1/b?c=d"),
        ("/a", "/v1/", "/a", "/v1"),
        ("/a", "/v1", "/a/", "/v1/"),
        ("/a", "/", "/a/b", "/b"),
        ("/a", "", "/a?c", "/?c"),
        ("", "/v1", "/b", "/v1/b"),
        ("/a", "/v1", "/a/b%2Fc//d", "/v1/b%2Fc//d"),
        ("/a", "/v1", "/a/%2e%2e/a/b", "/v1/b"),
        ("/a", "/v1", "/x/../a/%252e%252e/b%3F", "/v1/%252e%252e/b%3F"),
    ] {
        let path = format!("{{type: ReplacePrefixMatch, replacePrefixMatch: '{new}'}}");
        let action =
            action(&format!("filters: [{{type: URLRewrite, urlRewrite: {{path: {path}}}}}]"));
        let mut head = head(&format!("GET {requested}"));
        action.filters.edit_request(&mut head, prefix).unwrap();
        assert_eq!(head.uri.to_string(), sent, "{requested}");
    }
}

#[test]
fn a_redirect_keeps_unspecified_url_parts() {
    for (spec, wanted) in [
        ("", "302 http://a:8080/x/y?z"),
        ("hostname: b, statusCode: 301", "301 http://b:8080/x/y?z"),
        ("scheme: https, statusCode: 303", "303 https://a/x/y?z"),
        ("scheme: https, port: 80, statusCode: 307", "307 https://a:80/x/y?z"),
        ("port: 80, statusCode: 308", "308 http://a/x/y?z"),
        ("path: {type: ReplaceFullPath, replaceFullPath: /n}", "302 http://a:8080/n?z"),
        ("path: {type: ReplacePrefixMatch, replacePrefixMatch: /n}", "302 http://a:8080/n/y?z"),
    ] {
        let rule = format!("filters: [{{type: RequestRedirect, requestRedirect: {{{spec}}}}}]");
        let redirect = action(&rule).filters.redirect.unwrap();
        let from = Origin { is_secure: false, host: "a", port: 8080 };
        let location = redirect.location(from, &head("GET /x/y?z").uri, "/x");
        assert_eq!(format!("{} {location}", redirect.status.as_u16()), wanted);
    }
}

#[test]
fn cors_headers_are_sent_only_to_allowed_origins() {
    let rule =
        "filters: [{type: CORS, cors: {allowOrigins: ['https://*.a:443'], allowCredentials: true,
        allowMethods: [GET, PUT], allowHeaders: ['*']}}]";
    let filter = action(rule).filters.cors.unwrap();
    let respond = |request: &str| {
        let mut headers = head("GET / access-control-allow-origin=*").headers;
        cors::apply(filter.grant(&head(request)), &mut headers);
        lines(&headers)
    };
    for origin in ["http://b.a", "https://b.a:8443", "https://a", "https://ba", "null"] {
        assert_eq!(respond(&format!("GET / origin={origin}")), "vary=origin");
    }
    let granted = "allow-credentials=true allow-origin=https://c.b.a vary=origin";
    assert_eq!(respond("GET / origin=https://c.b.a"), granted);
    let preflight = "OPTIONS / origin=https://b.a access-control-request-method=PUT \
        access-control-request-headers=x";
    let granted = "allow-credentials=true allow-headers=x allow-methods=GET, PUT \
        allow-origin=https://b.a max-age=5 vary=origin";
    assert_eq!(respond(preflight), granted);
}

#[test]
fn backends_share_requests_by_weight() {
    let three = action("backendRefs: [{name: a, weight: 3}, {name: b, weight: 0}, {name: c}]");
    assert_eq!([0, 1, 2, 3, 4].map(|random| three.choose(random).unwrap()), [0, 0, 0, 2, 0]);
    assert_eq!(action("backendRefs: [{name: a, weight: 0}]").choose(7), None);
}

#[test]
fn a_mirror_receives_the_configured_fraction_of_requests() {
    for (spec, share) in
        [("", 100), ("percent: 20", 20), ("fraction: {numerator: 1, denominator: 4}", 25)]
    {
        let rule = format!("filters: [{{type: RequestMirror, requestMirror: {{{spec}}}}}]");
        let mirror = action(&rule).mirrors.remove(0);
        assert_eq!((0..100).filter(|random| mirror.takes(*random)).count(), share);
    }
}

#[test]
fn shorter_timeout_applies_and_zero_disables_it() {
    let timeout = |spec| action(&format!("timeouts: {{{spec}}}")).timeout;
    assert_eq!(timeout("request: 1m, backendRequest: 2s"), Some(Duration::from_secs(2)));
    assert_eq!(timeout("request: 0s, backendRequest: 2s"), Some(Duration::from_secs(2)));
    assert_eq!(timeout("request: 0s"), None);
}

#[test]
fn unsupported_settings_are_rejected_by_name() {
    for (spec, what) in [
        ("retry: {attempts: 2}", "the field retry"),
        ("filters: [{type: ExternalAuth}]", "ExternalAuth on a rule"),
        ("backendRefs: [{name: a, filters: [{type: URLRewrite}]}]", "URLRewrite on a backend"),
        ("filters: [{type: URLRewrite}, {type: RequestRedirect}]", "together with"),
        ("matches: [{path: {type: RegularExpression, value: 'a)|(b'}}]", "regular expression"),
        ("matches: [{path: {type: Glob}}]", "type Glob"),
        ("timeouts: {request: soon}", "soon"),
        (
            "filters: [{type: RequestHeaderModifier, requestHeaderModifier: {remove: [Content-Length]}}]",
            "content-length",
        ),
        (
            "filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /a b}}}]",
            "/a b",
        ),
    ] {
        let rule = rule_of("HTTPRoute", spec);
        assert!(rule.rejection().is_some_and(|error| error.message.contains(what)), "{rule:?}");
    }
}
