//! Parses a request's method, path and query into its verb, resource and name.
//!
//! Authorization and storage both use the result, so a path cannot mean different things to them. A path with empty,
//! dot or slash-containing segments is rejected before either sees it. The path after a `proxy` subresource belongs to
//! another server, and only dot segments are rejected there.

use crate::http::query::Query;
use http::Method;
use rkube_api::ApiError;
use rkube_api::extensions::tenancy;
use rkube_api::selector::FieldSelector;

/// The parts of a request that routing and authorization look at.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestInfo {
    /// Whether this is a resource request: the path is under `/api` or `/apis` and names a resource.
    pub is_resource: bool,
    /// The decoded path.
    pub path: String,
    /// `get`, `list`, `watch`, `create`, `update`, `patch`, `delete` or `deletecollection`. For a non-resource request,
    /// the lowercase method.
    pub verb: &'static str,
    /// The API group, empty for the core group.
    pub group: String,
    /// The API version, such as `v1`.
    pub version: String,
    /// The namespace, empty for cluster-scoped and all-namespaces requests.
    pub namespace: String,
    /// The plural resource name.
    pub resource: String,
    /// `status`, `log`, …; empty for the object itself.
    pub subresource: String,
    /// The object's name. For a list or watch, the name that its field selector requires.
    pub name: String,
    /// Whether the name is in the path.
    pub named: bool,
    /// The path after a `proxy` subresource, without the leading slash.
    pub rest: String,
    /// The same path as it was sent, still encoded and with its leading slash: `/a%2Fb/`.
    pub tail: String,
}

impl RequestInfo {
    /// Whether this is a watch, or a request to another server that streams until the client disconnects.
    pub fn is_long_running(&self) -> bool {
        let tenant_route =
            self.path.strip_prefix(tenancy::PREFIX).and_then(|path| path.split_once('/'));
        self.verb == "watch"
            || tenant_route.is_some_and(|(_, route)| route.starts_with("nodes/"))
            || matches!(
                self.subresource.as_str(),
                "log" | "exec" | "attach" | "portforward" | "proxy"
            )
    }

    /// Returns the resource with its subresource, if any: `pods/log` or `pods`.
    pub fn full_resource(&self) -> String {
        if self.subresource.is_empty() {
            self.resource.clone()
        } else {
            format!("{}/{}", self.resource, self.subresource)
        }
    }
}

/// Parses a request line.
///
/// # Errors
/// 400 for a path that is not canonical, 404 for a namespace within a namespace.
pub fn parse(method: &Method, path: &str, query: &Query) -> Result<RequestInfo, ApiError> {
    let (path, tail) = proxy_tail(path);
    let mut segments = segments(path)?;
    let below = tail_segments(tail)?;
    let mut info = RequestInfo {
        verb: plain_verb(method),
        tail: below.iter().flat_map(|(raw, _)| ["/", raw]).collect(),
        ..RequestInfo::default()
    };
    if tail.ends_with('/') {
        info.tail.push('/');
    }
    segments.extend(below.into_iter().flat_map(|(_, decoded)| decoded));
    info.path = format!("/{}", segments.join("/"));
    let words: Vec<&str> = segments.iter().map(String::as_str).collect();
    let rest = match words.as_slice() {
        ["api", version, rest @ ..] if !rest.is_empty() => {
            info.version = (*version).into();
            rest
        }
        ["apis", group, version, rest @ ..] if !rest.is_empty() => {
            info.group = (*group).into();
            info.version = (*version).into();
            rest
        }
        _ => return Ok(info),
    };
    info.is_resource = true;
    // The deprecated watch path: `/api/v1/watch/pods`.
    let (rest, watches) = match rest {
        ["watch", rest @ ..] if !rest.is_empty() && reads(method) => (rest, true),
        rest => (rest, false),
    };
    // Namespaces are not nested, and authorization would not see the outer one.
    if info.group.is_empty() && matches!(rest, ["namespaces", _, "namespaces", _, ..]) {
        return Err(ApiError::no_route());
    }
    fill_resource(&mut info, rest);
    info.verb = if watches { "watch" } else { resource_verb(method, &info, query) };
    if !info.named
        && let Some(name) = name_in_selector(query)
    {
        info.name = name;
    }
    Ok(info)
}

fn reads(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

fn plain_verb(method: &Method) -> &'static str {
    match *method {
        Method::GET => "get",
        Method::HEAD => "head",
        Method::POST => "post",
        Method::PUT => "put",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        Method::OPTIONS => "options",
        _ => "unknown",
    }
}

fn resource_verb(method: &Method, info: &RequestInfo, query: &Query) -> &'static str {
    let watching = query.flag("watch") == Some(true);
    match *method {
        Method::GET | Method::HEAD if !info.named && watching => "watch",
        Method::GET | Method::HEAD if !info.named => "list",
        Method::GET | Method::HEAD => "get",
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE if !info.named => "deletecollection",
        Method::DELETE => "delete",
        _ => "unknown",
    }
}

/// Parses the path segments after the version.
fn fill_resource(info: &mut RequestInfo, words: &[&str]) {
    let in_namespace = |word: &str| word != "status" && word != "finalize";
    let rest = match words {
        ["namespaces", namespace, resource, rest @ ..] if in_namespace(resource) => {
            info.namespace = (*namespace).into();
            info.resource = (*resource).into();
            rest
        }
        [resource, rest @ ..] => {
            info.resource = (*resource).into();
            rest
        }
        [] => return,
    };
    if let [name, rest @ ..] = rest {
        info.name = (*name).into();
        info.named = true;
        if info.resource == "namespaces" && info.group.is_empty() {
            info.namespace = info.name.clone();
        }
        if let [subresource, rest @ ..] = rest {
            info.subresource = (*subresource).into();
            info.rest = rest.join("/");
        }
    }
}

/// The name that a field selector requires, which RBAC treats as the request's name. It is parsed the same way as in
/// storage, so that both see the same name.
fn name_in_selector(query: &Query) -> Option<String> {
    let selector = FieldSelector::parse(query.text("fieldSelector")?).ok()?;
    selector.exact("metadata.name").map(str::to_owned)
}

/// Splits a path after its `proxy` subresource, if it has one.
fn proxy_tail(path: &str) -> (&str, &str) {
    let words: Vec<&str> = path.splitn(9, '/').collect();
    let whole = match words.as_slice() {
        ["", "api", "v1", "namespaces", _, "pods" | "services", _, "proxy", ..] => 8,
        ["", "api", "v1", "nodes", _, "proxy", ..] => 6,
        _ => return (path, ""),
    };
    let length = words[..whole].iter().map(|word| word.len() + 1).sum::<usize>() - 1;
    path.split_at(length)
}

/// The segments of a proxied path, each as sent and decoded. Empty segments are omitted, and an encoded slash splits
/// the decoded segment.
fn tail_segments(tail: &str) -> Result<Vec<(&str, Vec<String>)>, ApiError> {
    let mut list = Vec::new();
    for raw in tail.split('/').filter(|raw| !raw.is_empty()) {
        let decoded =
            crate::http::query::percent_decode(raw, false).unwrap_or_else(|| raw.to_owned());
        let parts: Vec<String> =
            decoded.split('/').filter(|part| !part.is_empty()).map(str::to_owned).collect();
        if parts.iter().any(|part| matches!(part.as_str(), "." | "..")) {
            return Err(ApiError::bad_request("the request path contains a dot segment"));
        }
        list.push((raw, parts));
    }
    Ok(list)
}

/// The decoded segments of a canonical path.
fn segments(path: &str) -> Result<Vec<String>, ApiError> {
    let reject = |why: &str| Err(ApiError::bad_request(format!("the request path {why}")));
    let Some(path) = path.strip_prefix('/') else {
        return reject("must start with a slash");
    };
    let path = path.strip_suffix('/').unwrap_or(path);
    if path.is_empty() {
        return Ok(Vec::new());
    }
    let mut list = Vec::new();
    for raw in path.split('/') {
        let Some(segment) = crate::http::query::percent_decode(raw, false) else {
            return reject("is not valid UTF-8");
        };
        match segment.as_str() {
            "" => return reject("contains an empty segment"),
            "." | ".." => return reject("contains a dot segment"),
            s if s.contains(['/', '\\', '\0']) => {
                return reject("contains a segment with a slash or a NUL");
            }
            _ => list.push(segment),
        }
    }
    Ok(list)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn info(method: Method, uri: &str) -> RequestInfo {
        let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
        parse(&method, path, &Query::parse(query)).unwrap()
    }

    #[test]
    fn path_and_method_yield_verb_and_resource() {
        let table = [
            (Method::GET, "/api/v1/pods", "list", "", "pods", "", ""),
            (Method::GET, "/api/v1/pods?watch=1", "watch", "", "pods", "", ""),
            (Method::GET, "/api/v1/pods?watch=false", "list", "", "pods", "", ""),
            (Method::GET, "/api/v1/namespaces/a/pods/b?watch=1", "get", "a", "pods", "b", ""),
            (Method::GET, "/api/v1/watch/pods", "watch", "", "pods", "", ""),
            (Method::GET, "/api/v1/watch/namespaces/a/pods/b", "watch", "a", "pods", "b", ""),
            (Method::GET, "/apis/apps/v1/watch/deployments", "watch", "", "deployments", "", ""),
            (Method::DELETE, "/api/v1/watch/pods", "delete", "", "watch", "pods", ""),
            (Method::GET, "/api/v1/namespaces/a/pods/b", "get", "a", "pods", "b", ""),
            (Method::GET, "/api/v1/namespaces/a/pods/b/log", "get", "a", "pods", "b", "log"),
            (Method::GET, "/api/v1/namespaces/a", "get", "a", "namespaces", "a", ""),
            (
                Method::PUT,
                "/api/v1/namespaces/a/finalize",
                "update",
                "a",
                "namespaces",
                "a",
                "finalize",
            ),
            (Method::DELETE, "/api/v1/namespaces/a/pods", "deletecollection", "a", "pods", "", ""),
            (
                Method::DELETE,
                "/apis/apps/v1/namespaces/a/deployments/d",
                "delete",
                "a",
                "deployments",
                "d",
                "",
            ),
            (Method::PATCH, "/api/v1/nodes/n/status", "patch", "", "nodes", "n", "status"),
            (Method::POST, "/api/v1/namespaces", "create", "", "namespaces", "", ""),
        ];
        for (method, uri, verb, namespace, resource, name, sub) in table {
            let i = info(method, uri);
            assert!(i.is_resource, "{uri}");
            assert_eq!(
                (i.verb, &*i.namespace, &*i.resource, &*i.name, &*i.subresource),
                (verb, namespace, resource, name, sub),
                "{uri}"
            );
        }
    }

    #[test]
    fn field_selector_on_the_name_sets_the_request_name() {
        let i = info(Method::GET, "/api/v1/secrets?watch=true&fieldSelector=metadata.name%3Dx");
        assert_eq!((i.verb, &*i.name, i.named), ("watch", "x", false));
    }

    #[test]
    fn discovery_and_health_paths_are_not_resources() {
        for path in ["/", "/api", "/api/v1", "/apis/apps", "/apis/apps/v1", "/healthz/ping"] {
            assert!(!info(Method::GET, path).is_resource, "{path}");
        }
    }

    /// Path segments that have a special meaning, and malicious lookalikes.
    const PIECES: [&str; 30] = [
        "api",
        "apis",
        "v1",
        "apps",
        "namespaces",
        "pods",
        "secrets",
        "nodes",
        "deployments",
        "status",
        "finalize",
        "log",
        "proxy",
        "default",
        "kube-system",
        "x",
        ".",
        "..",
        "%2e%2e",
        "%2E.",
        "%2f",
        "a%2fb",
        "%252f",
        "",
        "%00",
        "a%20b",
        "Pods",
        "\\",
        "watch",
        "é",
    ];

    fn any_path() -> impl Strategy<Value = String> {
        let piece = prop_oneof![4 => proptest::sample::select(&PIECES[..]).prop_map(str::to_owned), 1 => "[a-z%./A-F0-9]{0,6}"];
        let start = proptest::sample::select(vec!["/api/v1/", "/apis/apps/v1/", "/", "//"]);
        (start, proptest::collection::vec(piece, 0..6), any::<bool>()).prop_map(
            |(start, pieces, slash)| {
                format!("{start}{}{}", pieces.join("/"), if slash { "/" } else { "" })
            },
        )
    }

    fn any_selector() -> impl Strategy<Value = String> {
        let term = proptest::sample::select(vec![
            "metadata.name=a",
            "metadata.name==a",
            "metadata.name=b",
            "metadata.name!=a",
            "metadata.name=a\\,b",
            "metadata.name=",
            "metadata.namespace=x",
            "spec.nodeName=n",
            "",
        ]);
        proptest::collection::vec(term, 0..3).prop_map(|terms| terms.join(","))
    }

    proptest! {
        /// For any URL, the authorizer checks the same object that storage then accesses.
        #[test]
        fn the_authorizers_input_is_the_storage_key(
            path in any_path(),
            selector in any_selector(),
            method in proptest::sample::select(vec![Method::GET, Method::POST, Method::PUT, Method::DELETE]),
        ) {
            let query = Query::parse(&format!("fieldSelector={}", selector.replace('=', "%3D")));
            let Ok(info) = parse(&method, &path, &query) else { return Ok(()) };
            let attributes = crate::authz::Attributes::of(&info, "");
            // Nothing is lost or hidden: the path can be rebuilt from the authorizer's attributes.
            let whole: Vec<&str> = info.path.split('/').skip(1).collect();
            prop_assert!(whole == [""] || whole.iter().all(|s| !matches!(*s, "" | "." | "..")), "{whole:?}");
            if !info.is_resource {
                return Ok(());
            }
            let mut parts: Vec<&str> = match attributes.group {
                "" => vec!["api", &info.version],
                group => vec!["apis", group, &info.version],
            };
            let is_namespace = attributes.group.is_empty() && attributes.resource == "namespaces" && info.named;
            if !attributes.namespace.is_empty() && !is_namespace {
                parts.extend(["namespaces", attributes.namespace]);
            }
            parts.push(attributes.resource);
            if info.named {
                parts.push(attributes.name);
            }
            parts.extend([attributes.subresource, &info.rest].into_iter().filter(|p| !p.is_empty()));
            // The deprecated watch path has one more segment, which becomes the verb.
            let root = format!("/{}", parts[..if attributes.group.is_empty() { 2 } else { 3 }].join("/"));
            let plain = match info.path.strip_prefix(&format!("{root}/watch/")) {
                Some(below) if attributes.verb == "watch" => format!("{root}/{below}"),
                _ => info.path.to_string(),
            };
            prop_assert_eq!(format!("/{}", parts.join("/")), plain);
            let kind = rkube_api::registry::builtin().resource(&info.group, &info.version, &info.resource);
            let Some(kind) = kind else { return Ok(()) };
            if crate::rest::check_scope(kind, &info).is_err() {
                return Ok(());
            }
            let key = crate::object::key_of(kind, &info.namespace, &info.name);
            prop_assert_eq!(&*key.name, attributes.name);
            let cluster = if is_namespace { attributes.name } else { "" };
            prop_assert_eq!(if kind.namespaced { &*key.namespace } else { cluster }, attributes.namespace);
            // A list that is authorized for one name selects only that object.
            if !info.named && let Ok(selector) = FieldSelector::parse(&selector) {
                prop_assert_eq!(selector.exact("metadata.name").unwrap_or(""), attributes.name);
            }
        }
    }

    #[test]
    fn proxy_path_keeps_its_encoding() {
        let of = |path: &str| info(Method::GET, path);
        let web = "/api/v1/namespaces/a/services/https:web:1/proxy";
        let i = of(&format!("{web}/x%2Fy//z%20/?a=b"));
        assert_eq!((&*i.name, &*i.subresource), ("https:web:1", "proxy"));
        assert_eq!((&*i.rest, &*i.tail), ("x/y/z ", "/x%2Fy/z%20/"));
        assert_eq!(i.path, format!("{web}/x/y/z "));
        assert_eq!((&*of(web).tail, &*of(&format!("{web}/")).tail), ("", "/"));
        assert_eq!(of("/api/v1/nodes/n/proxy/stats/summary").tail, "/stats/summary");
        for tail in ["..", "a/../b", "%2e%2E/x", "a%2F..%2Fb", "."] {
            let path = format!("{web}/{tail}");
            assert!(parse(&Method::GET, &path, &Query::parse("")).is_err(), "{path}");
        }
        // Resources without a proxy subresource get the strict checks.
        let path = "/api/v1/namespaces/a/secrets/x/proxy//y";
        assert!(parse(&Method::GET, path, &Query::parse("")).is_err());
    }

    #[test]
    fn non_canonical_paths_are_rejected() {
        for path in [
            "/api/v1/namespaces/../pods",
            "/api/v1/namespaces/%2e%2e/pods",
            "/api//v1",
            "/api/v1/namespaces/a/namespaces/a",
            "/api/v1/watch/namespaces/a/namespaces/b",
            "/api/v1/namespaces/a%2fb/pods",
            "/api/v1/namespaces/a%00/pods",
            "/api/v1/namespaces/%ff/pods",
            "api",
        ] {
            assert!(parse(&Method::GET, path, &Query::parse("")).is_err(), "{path}");
        }
    }
}
