//! Rewrites the links in a proxied response. Absolute links to the backend get the proxy's path as a prefix, so that a
//! browser's next request goes through the proxy too.

/// The rewriting rules for one response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Links {
    /// The proxy's path, without a trailing slash: `/api/v1/namespaces/ns/pods/p/proxy`.
    pub prefix: String,
    /// The backend's address, such as `10.42.0.5:8080`.
    pub backend: String,
    /// The `Host` header of the client's request.
    pub request_host: String,
}

/// The parts of a URL reference; the path is followed by query and fragment in `rest`.
struct Parts<'a> {
    scheme: &'a str,
    host: Option<&'a str>,
    path: &'a str,
    rest: &'a str,
}

impl<'a> Parts<'a> {
    fn of(url: &'a str) -> Self {
        let end = url.find(['?', '#']).unwrap_or(url.len());
        let (before, rest) = url.split_at(end);
        let (scheme, before) = match before.split_once(':') {
            Some((scheme, after)) if is_scheme(scheme) => (scheme, after),
            _ => ("", before),
        };
        let Some(after) = before.strip_prefix("//") else {
            return Parts { scheme, host: None, path: before, rest };
        };
        let (host, path) = after.split_at(after.find('/').unwrap_or(after.len()));
        Parts { scheme, host: Some(host), path, rest }
    }
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
}

impl Links {
    /// The rewritten link, or `None` if it is unchanged.
    pub fn rewrite(&self, link: &str) -> Option<String> {
        let parts = Parts::of(link);
        let host = parts.host.filter(|host| !host.is_empty());
        let elsewhere = host.is_some_and(|host| host != self.backend && host != self.request_host);
        if elsewhere || !parts.path.starts_with('/') {
            return None;
        }
        let origin = match host {
            Some(host) if host == self.request_host && parts.scheme.is_empty() => {
                format!("//{host}")
            }
            Some(host) if host == self.request_host => format!("{}://{host}", parts.scheme),
            _ => String::new(),
        };
        let path = if parts.path.starts_with(&self.prefix) {
            parts.path.to_owned()
        } else {
            format!("{}{}", self.prefix, cleaned(parts.path))
        };
        let rewritten = format!("{origin}{path}{}", parts.rest);
        (rewritten != link).then_some(rewritten)
    }
}

/// Removes empty and dot segments, so that a path cannot escape the prefix.
fn cleaned(path: &str) -> String {
    let kept = rkube_api::uri::resolved_segments(path);
    let mut text: String = kept.iter().flat_map(|segment| ["/", segment]).collect();
    if path.ends_with('/') {
        text.push('/');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_to_the_server_go_through_the_proxy() {
        let prefix = "/api/v1/namespaces/ns/services/web/proxy";
        let links = Links {
            prefix: prefix.into(),
            backend: "10.42.0.5:8080".into(),
            request_host: "localhost:8001".into(),
        };
        for (link, wanted) in [
            ("/", "P/"),
            ("/a/b?x=/y#z", "P/a/b?x=/y#z"),
            ("/a//b/", "P/a/b/"),
            ("/../../../secrets", "P/secrets"),
            ("http://10.42.0.5:8080/a", "P/a"),
            ("//10.42.0.5:8080/a", "P/a"),
            ("http://localhost:8001/a", "http://localhost:8001P/a"),
            ("P/already", "P/already"),
            ("http://10.42.0.5:8080P/x", "P/x"),
            // These are unchanged.
            ("http://example.com/a", "http://example.com/a"),
            ("//example.com/a", "//example.com/a"),
            ("a/b", "a/b"),
            ("?x=1", "?x=1"),
            ("#top", "#top"),
            ("mailto:a@b", "mailto:a@b"),
            ("javascript:go('/x')", "javascript:go('/x')"),
            ("http://10.42.0.5:8080", "http://10.42.0.5:8080"),
            ("", ""),
        ] {
            let link = link.replace('P', prefix);
            let wanted = wanted.replace('P', prefix);
            assert_eq!(links.rewrite(&link).unwrap_or(link.clone()), wanted, "{link}");
        }
    }
}
