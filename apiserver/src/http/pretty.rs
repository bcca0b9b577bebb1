//! Pretty-prints JSON responses: on request with `pretty`, and by default for curl, Wget and browsers.

use crate::http::body::Body;
use crate::http::query::Query;
use bytes::Bytes;
use futures::StreamExt;
use http::{HeaderMap, Response, header};

/// Marks a proxied response that must not be modified.
#[derive(Clone, Copy, Debug)]
pub struct Verbatim;

/// Whether a response should be indented, by upstream's rule.
pub fn is_wanted(query: &Query, headers: &HeaderMap) -> bool {
    match query.text("pretty") {
        Some(text) => matches!(text, "1" | "t" | "T" | "TRUE" | "true" | "True"),
        None => {
            let agent = headers.get(header::USER_AGENT).and_then(|v| v.to_str().ok());
            let agent = agent.unwrap_or("");
            ["curl", "Wget", "Mozilla/5.0"].iter().any(|tool| agent.starts_with(tool))
        }
    }
}

/// Indents a response if it is uncompressed JSON from this server.
pub fn indent(response: &mut Response<Body>) {
    let headers = response.headers();
    let json = headers
        .get(header::CONTENT_TYPE)
        .and_then(|v| v.to_str().ok())
        .is_some_and(|v| v.split(';').next() == Some("application/json"));
    let foreign = response.extensions().get::<Verbatim>().is_some();
    if !json || foreign || headers.contains_key(header::CONTENT_ENCODING) {
        return;
    }
    let mut indenter = Indenter::default();
    let body = match std::mem::replace(response.body_mut(), Body::Empty) {
        Body::Full(bytes) => Body::from(Bytes::from(indenter.piece(&bytes))),
        Body::Stream(pieces) => Body::stream(
            pieces.map(move |piece| piece.map(|piece| Bytes::from(indenter.piece(&piece)))),
        ),
        Body::Empty => Body::Empty,
    };
    *response.body_mut() = body;
}

/// Indents valid JSON by two spaces, chunk by chunk.
#[derive(Default)]
struct Indenter {
    depth: usize,
    in_string: bool,
    escaped: bool,
    /// A bracket was just opened and is still empty.
    opened: bool,
}

impl Indenter {
    fn piece(&mut self, json: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(json.len() * 2);
        for &byte in json {
            self.byte(byte, &mut out);
        }
        out
    }

    fn byte(&mut self, byte: u8, out: &mut Vec<u8>) {
        if self.in_string {
            out.push(byte);
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' => self.escaped = true,
                b'"' => self.in_string = false,
                _ => {}
            }
            return;
        }
        if byte.is_ascii_whitespace() {
            // Drop whitespace between tokens, but keep a newline after a top-level value.
            if self.depth == 0 && byte == b'\n' {
                out.push(byte);
            }
            return;
        }
        let opened = std::mem::take(&mut self.opened);
        if matches!(byte, b'}' | b']') {
            self.depth = self.depth.saturating_sub(1);
            if !opened {
                self.line(out);
            }
            out.push(byte);
            return;
        }
        if opened {
            self.line(out);
        }
        match byte {
            b'{' | b'[' => {
                out.push(byte);
                self.depth += 1;
                self.opened = true;
            }
            b',' => {
                out.push(byte);
                self.line(out);
            }
            b':' => out.extend_from_slice(b": "),
            _ => {
                self.in_string = byte == b'"';
                out.push(byte);
            }
        }
    }

    fn line(&self, out: &mut Vec<u8>) {
        out.push(b'\n');
        out.resize(out.len() + 2 * self.depth, b' ');
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    #[test]
    fn pretty_parameter_overrides_the_user_agent() {
        let wanted = |query: &str, agent: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::USER_AGENT, agent.parse().unwrap());
            is_wanted(&Query::parse(query), &headers)
        };
        assert!(wanted("pretty=true", "kubectl/v1"));
        assert!(!wanted("pretty=false", "curl/8"));
        assert!(wanted("", "curl/8"));
        assert!(!wanted("", "kubectl/v1"));
    }

    #[test]
    fn indentation_matches_upstream() {
        let value = json!({"a": [], "b": {}, "c": [1, {"d": "x,\"{y"}], "e": null});
        let text = Indenter::default().piece(value.to_string().as_bytes());
        assert_eq!(String::from_utf8(text).unwrap(), serde_json::to_string_pretty(&value).unwrap());
    }

    fn value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<i8>().prop_map(Value::from),
            any::<String>().prop_map(Value::from)
        ];
        leaf.prop_recursive(4, 24, 4, |inner| {
            prop_oneof![
                prop::collection::btree_map(any::<String>(), inner.clone(), 0..4)
                    .prop_map(|m| Value::Object(m.into_iter().collect())),
                prop::collection::vec(inner, 0..3).prop_map(Value::Array),
            ]
        })
    }

    proptest! {
        #[test]
        fn output_does_not_depend_on_chunk_boundaries(value in value(), cut in 0usize..200) {
            let text = value.to_string();
            let (head, tail) = text.as_bytes().split_at(cut.min(text.len()));
            let mut indenter = Indenter::default();
            let mut out = indenter.piece(head);
            out.extend(indenter.piece(tail));
            prop_assert_eq!(String::from_utf8(out).unwrap(), serde_json::to_string_pretty(&value).unwrap());
        }
    }
}
