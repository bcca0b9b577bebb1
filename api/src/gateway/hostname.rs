//! Hostname matching for listeners and routes. `*.` matches one or more labels; the empty name matches every host.

use std::collections::HashMap;

/// Whether `outer` matches every host that `inner` matches.
pub fn covers(outer: &str, inner: &str) -> bool {
    match outer.strip_prefix('*') {
        Some(suffix) => inner.len() > suffix.len() && inner.ends_with(suffix),
        None => outer.is_empty() || outer == inner,
    }
}

/// Whether some host matches both hostnames.
pub fn intersect(a: &str, b: &str) -> bool {
    covers(a, b) || covers(b, a)
}

/// How specifically a hostname matches a host; more specific is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Specificity {
    /// The empty hostname.
    Any,
    /// A wildcard before a domain of this length.
    Wildcard(usize),
    /// An exact name.
    Exact,
}

/// A map keyed by hostname, with wildcard lookup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ByHostname<T> {
    exact: HashMap<String, T>,
    /// Keyed by the domain after `*.`.
    wildcards: HashMap<String, T>,
    any: Option<T>,
}

impl<T: Default> ByHostname<T> {
    /// The entry of a hostname, created if missing.
    pub fn entry(&mut self, hostname: &str) -> &mut T {
        match hostname.strip_prefix("*.") {
            Some(domain) => self.wildcards.entry(domain.to_owned()).or_default(),
            None if hostname.is_empty() => self.any.get_or_insert_default(),
            None => self.exact.entry(hostname.to_owned()).or_default(),
        }
    }

    /// The entries that match a host, the most specific first.
    pub fn matching<'a>(&'a self, host: &str) -> impl Iterator<Item = (Specificity, &'a T)> {
        // The client controls the host, so skip domains that are longer than DNS allows.
        let domains = host.match_indices('.').map(|(dot, _)| &host[dot + 1..]);
        let wildcards = domains.filter(|domain| domain.len() <= 253).filter_map(|domain| {
            Some((Specificity::Wildcard(domain.len()), self.wildcards.get(domain)?))
        });
        let exact = self.exact.get(host).map(|found| (Specificity::Exact, found));
        let any = self.any.as_ref().map(|found| (Specificity::Any, found));
        exact.into_iter().chain(wildcards).chain(any)
    }
}
