//! Hostnames of listeners and routes. `*.` stands for one label or more, the empty name for every host.

use std::collections::HashMap;

/// Whether all hosts of `inner` are among those of `outer`.
pub fn covers(outer: &str, inner: &str) -> bool {
    match outer.strip_prefix('*') {
        Some(suffix) => inner.len() > suffix.len() && inner.ends_with(suffix),
        None => outer.is_empty() || outer == inner,
    }
}

/// Whether there is a host that both stand for.
pub fn intersect(a: &str, b: &str) -> bool {
    covers(a, b) || covers(b, a)
}

/// How closely a hostname names a host; the closer one is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Specificity {
    /// It stands for all.
    Any,
    /// By a wildcard before a domain of this length.
    Wildcard(usize),
    /// By its name.
    Exact,
}

/// Things by hostname.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ByHostname<T> {
    exact: HashMap<String, T>,
    /// By what follows `*.`.
    wildcards: HashMap<String, T>,
    any: Option<T>,
}

impl<T: Default> ByHostname<T> {
    /// That of a hostname, made if need be.
    pub fn entry(&mut self, hostname: &str) -> &mut T {
        match hostname.strip_prefix("*.") {
            Some(domain) => self.wildcards.entry(domain.to_owned()).or_default(),
            None if hostname.is_empty() => self.any.get_or_insert_default(),
            None => self.exact.entry(hostname.to_owned()).or_default(),
        }
    }

    /// Those that stand for a host, the most specific first.
    pub fn matching<'a>(&'a self, host: &str) -> impl Iterator<Item = (Specificity, &'a T)> {
        // Clients choose the host: no time is spent on domains longer than DNS allows.
        let domains = host.match_indices('.').map(|(dot, _)| &host[dot + 1..]);
        let wildcards = domains.filter(|domain| domain.len() <= 253).filter_map(|domain| {
            Some((Specificity::Wildcard(domain.len()), self.wildcards.get(domain)?))
        });
        let exact = self.exact.get(host).map(|found| (Specificity::Exact, found));
        let any = self.any.as_ref().map(|found| (Specificity::Any, found));
        exact.into_iter().chain(wildcards).chain(any)
    }
}
