//! Paths that are matched as regular expressions, as ingress-nginx does: case-insensitively and from the start.

use crate::shared_regex;
use regex::Regex;
use std::sync::Arc;

/// The maximum size of a compiled expression, in bytes.
const MAX_REGEX_SIZE: usize = 256 << 10;

/// A rule's path as a regular expression.
#[derive(Clone, Debug)]
pub struct Pattern {
    regex: Arc<Regex>,
    /// Of several matching rules, the one with the longest path applies.
    pub rule_len: usize,
    /// The length of the text before the first operator.
    literal_len: usize,
}

impl Pattern {
    /// None if the expression is invalid or too large, or has lookaround or backreferences.
    pub fn new(expression: &str) -> Option<Self> {
        // The routes of Compose projects begin with one of these flags.
        let literal = expression.replacen("(?-i)", "", 1).replacen("(?is)", "", 1);
        let literal_len = literal.find(|c| r"\.+*?()|[]{}^$".contains(c));
        Some(Pattern {
            regex: shared_regex::compile(&format!("(?is)^(?:{expression})"), MAX_REGEX_SIZE)
                .ok()?,
            rule_len: expression.trim_end_matches('/').len(),
            literal_len: literal_len.unwrap_or(literal.len()),
        })
    }

    /// Matches every path, with the precedence of a rule of this length.
    pub fn any(rule_len: usize) -> Self {
        let regex = shared_regex::compile("", MAX_REGEX_SIZE).expect("a valid expression");
        Pattern { regex, rule_len, literal_len: 0 }
    }

    /// If a canonical path matches, the length of its segments that the expression names literally.
    pub fn matched_prefix(&self, path: &str) -> Option<usize> {
        if !self.regex.is_match(path) {
            return None;
        }
        let last = self.literal_len.saturating_sub(1);
        let mut slashes = path.match_indices('/').map(|(at, _)| at);
        Some(slashes.find(|at| *at >= last).unwrap_or(path.len()))
    }

    /// The match and its groups. A group that took no part in the match is empty.
    pub fn groups<'a>(&self, path: &'a str) -> Option<Vec<&'a str>> {
        let captures = self.regex.captures(path)?;
        Some(captures.iter().map(|group| group.map_or("", |group| group.as_str())).collect())
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.rule_len == other.rule_len && self.regex.as_str() == other.regex.as_str()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_matched_prefix_ends_with_a_segment() {
        for (expression, path, prefix) in [
            ("/shop(/|$)(.*)", "/SHOP/a/b", Some("/SHOP")),
            ("/api/.*", "/api/a/b", Some("/api")),
            ("/admin", "/admin.php/x", Some("/admin.php")),
            ("/(.*)", "/a/b", Some("")),
            ("/admin/.*/keys$", "/admin/a\nb/keys", Some("/admin")),
            ("/shop(/|$)", "/shops", None),
            ("/a|/b", "/c/b", None),
        ] {
            let len = Pattern::new(expression).unwrap().matched_prefix(path);
            assert_eq!(len.map(|len| &path[..len]), prefix, "{expression}");
        }
    }
}
