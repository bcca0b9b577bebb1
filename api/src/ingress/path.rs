//! Request paths: the form that rules are matched against, and the form that is forwarded.

use crate::uri::resolved_segments;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use std::borrow::Cow;

/// The characters that RFC 3986 does not allow in a path.
pub(super) const NOT_IN_PATH: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'[')
    .add(b'\\')
    .add(b']')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// The path decoded, without `.`, `..` and empty segments. Rules are matched against this form, so that
/// `/open/%2e%2e/closed` does not match a rule for `/open`.
pub fn canonical(path: &str) -> Cow<'_, str> {
    if is_canonical(path) {
        return Cow::Borrowed(path);
    }
    let decoded = percent_decoded(path);
    let segments = resolved_segments(&decoded);
    let is_directory = ["/", "/.", "/.."].iter().any(|end| decoded.ends_with(end));
    let end = if is_directory && !segments.is_empty() { "/" } else { "" };
    Cow::Owned(format!("/{}{end}", segments.join("/")))
}

/// The path to forward instead of the request's, if an application could read that one as a path outside the
/// matched rule. `rule_len` is the length of the rule's path, a prefix of the [`canonical`] form.
///
/// Other paths are forwarded unchanged, because APIs such as GitLab's and S3 depend on `%2F` and `//`.
pub fn normalized(path: &str, rule_len: usize) -> Option<String> {
    if is_canonical(path) {
        return None;
    }
    let encode = |text: &str| utf8_percent_encode(text, NOT_IN_PATH).to_string();
    let matched = canonical(path);
    let rule = encode(matched.get(..rule_len).unwrap_or(&matched).trim_end_matches('/'));
    (has_dot_segment(path) || below(path, &rule).is_none()).then(|| encode(&matched))
}

/// Whether a path has a `.` or `..` segment once it is decoded.
pub fn has_dot_segment(path: &str) -> bool {
    percent_decoded(path).split('/').any(|segment| segment == "." || segment == "..")
}

/// The rest of a path after a prefix of whole segments.
pub(crate) fn below<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub(crate) fn percent_decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// A fast check that may return false for some canonical paths.
fn is_canonical(path: &str) -> bool {
    !path.contains('%') && !path.contains("//") && !path.contains("/.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn canonical_decodes_and_resolves_paths() {
        for (raw, expected) in [
            ("/", "/"),
            ("/a/b", "/a/b"),
            ("/open/../closed", "/closed"),
            ("/open/%2E%2e/closed/", "/closed/"),
            ("/open%2f..%2fclosed", "/closed"),
            ("/../../a", "/a"),
            ("//a///b//", "/a/b/"),
            ("/a/.", "/a/"),
            ("/a/b/..", "/a/"),
            ("/..", "/"),
            ("/100%", "/100%"),
            ("/%zz%4", "/%zz%4"),
            ("/a%20b", "/a b"),
            ("/.well-known/x", "/.well-known/x"),
        ] {
            assert_eq!(canonical(raw), expected, "{raw}");
        }
    }

    #[test]
    fn a_forwarded_path_cannot_leave_its_rule() {
        for (path, rule, forwarded) in [
            ("/admin/..%2fpublic", "/public", Some("/public")),
            ("/admin/../public/a:b%3Fc%25", "/public", Some("/public/a:b%3Fc%25")),
            ("/admin/%2e%2e/x", "", Some("/x")),
            ("/public%2fx", "/public", Some("/public/x")),
            ("//public/admin", "/public", Some("/public/admin")),
            ("/%70ublic/", "/public/", Some("/public/")),
            ("/public/x", "/public", None),
            ("/api/queues/%2f/jobs", "/api", None),
            ("/bucket//key", "", None),
            ("/caf%C3%A9/a%2Fb", "/café", None),
            ("/.well-known/a..b", "/.well-known", None),
        ] {
            assert_eq!(normalized(path, rule.len()).as_deref(), forwarded, "{path}");
        }
    }
}
