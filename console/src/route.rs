//! The URL of a page, and links to other pages.

use crate::app::AppType;
use percent_encoding::percent_decode_str;
use rkube_api::uri::escape;
use rkube_why::ObjectRef;
use std::collections::BTreeMap;

/// The query parameter with the chosen namespace.
const NAMESPACE: &str = "ns";
/// Stands for the namespace of a cluster-scoped object in a path.
pub const NO_NAMESPACE: &str = "-";

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Route {
    segments: Vec<String>,
    /// No value is empty.
    query: BTreeMap<String, String>,
}

impl Route {
    /// Parses a path with its query. The segments and the namespace become parts of API paths, so `None` is returned if
    /// one of them could lead to another endpoint, such as a pod's proxy.
    pub fn parse(url: &str) -> Option<Self> {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let segments = Vec::from_iter(path.split('/').filter(|s| !s.is_empty()).map(decode));
        let query = query.replace('+', " ");
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        let pairs = pairs.filter(|(_, value)| !value.is_empty());
        let query = BTreeMap::from_iter(pairs.map(|(name, value)| (decode(name), decode(value))));
        let is_safe = segments.iter().chain(query.get(NAMESPACE)).all(|s| is_path_segment(s));
        is_safe.then_some(Route { segments, query })
    }

    pub fn segments(&self) -> Vec<&str> {
        self.segments.iter().map(String::as_str).collect()
    }

    /// A query parameter, or `""`.
    pub fn param(&self, name: &str) -> &str {
        self.query.get(name).map_or("", String::as_str)
    }

    /// The chosen namespace; `None` for all.
    pub fn namespace(&self) -> Option<&str> {
        self.query.get(NAMESPACE).map(String::as_str)
    }

    /// This URL with some parameters replaced. An empty value removes one.
    pub fn with(&self, params: &[(&str, &str)]) -> String {
        let kept = self.query.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        url(&self.segments(), kept.chain(params.iter().copied()))
    }

    /// A link to another page, which keeps the chosen namespace.
    pub fn link(&self, segments: &[&str]) -> String {
        self.link_with(segments, &[])
    }

    /// Like [`Route::link`], with parameters.
    pub fn link_with(&self, segments: &[&str], params: &[(&str, &str)]) -> String {
        url(
            segments,
            [(NAMESPACE, self.param(NAMESPACE))].into_iter().chain(params.iter().copied()),
        )
    }

    /// A link to a page about one object. `section` is `apps`, `objects` or `editor`.
    pub fn link_in(&self, section: &str, object: &ObjectRef) -> String {
        let namespace = namespace_segment(&object.namespace);
        self.link(&[section, namespace, &object.type_name(), &object.name])
    }

    /// A link to the most useful page about an object: its application if it is a workload or a pod.
    pub fn link_to(&self, object: &ObjectRef) -> String {
        let is_application = AppType::of(&object.api_version, &object.kind).is_some();
        self.link_in(if is_application { "apps" } else { "objects" }, object)
    }
}

/// The segment of a URL for an object's namespace, which may be empty.
pub fn namespace_segment(namespace: &str) -> &str {
    if namespace.is_empty() { NO_NAMESPACE } else { namespace }
}

/// Whether a name stays one segment of an API path after the server has decoded it.
pub fn is_path_segment(name: &str) -> bool {
    !name.is_empty() && rkube_api::registry::path_segment_errors(name).is_empty()
}

/// Later parameters replace earlier ones.
fn url<'a>(segments: &[&str], params: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let segments = segments.iter().filter(|segment| !segment.is_empty());
    let path = Vec::from_iter(segments.map(|segment| escape(segment))).join("/");
    let params = BTreeMap::from_iter(params).into_iter().filter(|(_, value)| !value.is_empty());
    let pairs = params.map(|(name, value)| format!("{}={}", escape(name), escape(value)));
    match Vec::from_iter(pairs).join("&") {
        query if query.is_empty() => format!("/{path}"),
        query => format!("/{path}?{query}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_keep_the_namespace_and_escape_names() {
        let route = Route::parse("/resources/pods?ns=shop&filter=a+%26b&page=2").unwrap();
        assert_eq!(route.param("filter"), "a &b");
        assert_eq!(route.with(&[("page", "")]), "/resources/pods?filter=a%20%26b&ns=shop");
        let link = route.link(&["objects", "-", "clusterrole", "<a>?#"]);
        assert_eq!(Route::parse(&link).unwrap().segments()[3], "<a>?#");
        // `//host` would lead to another origin.
        assert_eq!(route.link_with(&["", "host"], &[("ns", "")]), "/host");
    }

    #[test]
    fn names_cannot_select_another_api_endpoint() {
        for url in [
            "/objects/a/pod/web%2Fproxy",
            "/objects/a/pod/web%252Fproxy",
            "/objects/%2E%2E/pod/web",
            "/resources/pods?ns=a/pods/web/proxy",
        ] {
            assert_eq!(Route::parse(url), None, "{url}");
        }
    }
}
