//! Escapes text for URL paths and queries, and resolves path segments.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// All characters except the unreserved ones of RFC 3986.
pub(crate) const RESERVED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Percent-encodes all characters except the unreserved ones.
pub fn escape(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

/// The non-empty segments of a path, after `.` and `..` are resolved. `..` never leads above the root.
pub fn resolved_segments(path: &str) -> Vec<&str> {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop(),
            segment => segments.push(segment),
        }
    }
    segments
}

/// Formats a host and port for a URL, with an IPv6 address in brackets.
pub fn authority(host: &str, port: impl std::fmt::Display) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escape_encodes_all_but_unreserved_characters() {
        assert_eq!(escape("a in (b,c),d=\u{e9}"), "a%20in%20%28b%2Cc%29%2Cd%3D%C3%A9");
        assert_eq!(escape("aZ09-._~"), "aZ09-._~");
    }
}
