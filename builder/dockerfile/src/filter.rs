//! The paths of a context that a build can read.

use crate::expand::UNKNOWN;
use crate::pattern::Pattern;

/// Selects the part of a context that a client must send. By default it selects nothing.
#[derive(Clone, Debug, Default, Hash)]
pub struct ContextFilter {
    sources: Vec<Pattern>,
}

impl ContextFilter {
    pub fn everything() -> Self {
        ContextFilter { sources: vec![Pattern::literal("")] }
    }

    /// Adds the source of a copy or a mount. A source that is not known yet may be any path.
    pub(crate) fn add(&mut self, path: &str, pattern: Option<Pattern>) {
        self.sources.push(match pattern {
            _ if path.contains(UNKNOWN) => Pattern::literal(""),
            Some(pattern) => pattern,
            None => Pattern::literal(path),
        });
    }

    pub fn is_everything(&self) -> bool {
        self.sources.contains(&Pattern::literal(""))
    }

    /// Whether the path is a source or is inside one.
    pub fn includes(&self, path: &str) -> bool {
        self.sources.iter().any(|source| source.covers(path))
    }

    /// Whether the path is a source or may contain one. If it is a symbolic link, the build follows it, and so may read
    /// paths that this filter does not include.
    pub fn leads_to_source(&self, path: &str) -> bool {
        self.sources.iter().any(|source| source.matches(path) || source.may_match_below(path))
    }
}
