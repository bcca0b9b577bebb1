//! Annotation values that contain nginx variables, such as `https://$host/oauth2/start` and `/$2`.

use super::super::path::{NOT_IN_PATH, canonical};
use crate::uri::{RESERVED, escape};
use percent_encoding::utf8_percent_encode;
use std::borrow::Cow;
use std::net::IpAddr;

/// The properties of a request that variables refer to.
#[derive(Clone, Copy, Debug)]
pub struct Variables<'a> {
    /// `http` or `https`.
    pub scheme: &'a str,
    /// The host name in lower case, without a port.
    pub host: &'a str,
    /// The host and port as the client sent them.
    pub authority: &'a str,
    /// The path and query, still percent-encoded.
    pub request_uri: &'a str,
    /// The client's address.
    pub client: IpAddr,
}

impl Variables<'_> {
    /// The request's absolute URL.
    pub fn url(&self) -> String {
        format!("{}://{}{}", self.scheme, self.authority, self.request_uri)
    }

    /// The request's path, still percent-encoded, and its query.
    pub fn path_and_query(&self) -> (&str, &str) {
        self.request_uri.split_once('?').unwrap_or((self.request_uri, ""))
    }
}

type Expand = for<'a> fn(&'a Variables<'a>) -> Cow<'a, str>;

/// The supported variables, besides `$1` to `$9`.
pub(super) const VARIABLES: [(&str, Expand); 11] = [
    ("scheme", |v| v.scheme.into()),
    ("host", |v| v.host.into()),
    ("http_host", |v| v.authority.into()),
    ("best_http_host", |v| v.authority.into()),
    ("request_uri", |v| v.request_uri.into()),
    ("escaped_request_uri", |v| escape(v.request_uri).into()),
    ("uri", |v| {
        utf8_percent_encode(&canonical(v.path_and_query().0), NOT_IN_PATH).to_string().into()
    }),
    ("args", |v| v.path_and_query().1.into()),
    ("query_string", |v| v.path_and_query().1.into()),
    ("is_args", |v| if v.path_and_query().1.is_empty() { "" } else { "?" }.into()),
    ("remote_addr", |v| v.client.to_string().into()),
];

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    Group(usize),
    /// An index into [`VARIABLES`].
    Variable(usize),
}

/// Text with variables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template {
    text: String,
    parts: Vec<Part>,
}

impl Template {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("it must be ASCII text without spaces".into());
        }
        let mut pieces = text.split('$');
        let mut parts = Vec::from_iter(pieces.next().map(|first| Part::Text(first.to_owned())));
        for piece in pieces {
            let name_len = if piece.starts_with(|c: char| c.is_ascii_digit()) {
                Some(1)
            } else {
                piece.find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
            };
            let braced = piece.strip_prefix('{').and_then(|piece| piece.split_once('}'));
            let (name, rest) = braced.unwrap_or(piece.split_at(name_len.unwrap_or(piece.len())));
            let variable = VARIABLES.iter().position(|(known, _)| *known == name);
            let part = variable.map(Part::Variable).or(name.parse().ok().map(Part::Group));
            parts.push(part.ok_or_else(|| format!("the variable ${name} is not supported"))?);
            parts.push(Part::Text(rest.to_owned()));
        }
        Ok(Template { text: text.to_owned(), parts })
    }

    /// The text with its variables unexpanded.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether the text is an absolute URL, not a path.
    pub fn is_url(&self) -> bool {
        ["http://", "https://", "$scheme"].iter().any(|scheme| self.text.starts_with(scheme))
    }

    /// Replaces the variables. `groups` are decoded text, which is encoded for its position in the URL.
    pub fn expand(&self, variables: &Variables<'_>, groups: &[&str]) -> String {
        let mut result = String::new();
        for part in &self.parts {
            match part {
                Part::Text(text) => result += text,
                Part::Variable(index) => result += &VARIABLES[*index].1(variables),
                Part::Group(index) => {
                    let set = if result.contains('?') { RESERVED } else { NOT_IN_PATH };
                    result.extend(utf8_percent_encode(groups.get(*index).unwrap_or(&""), set));
                }
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_expanded_and_groups_are_encoded() {
        let variables = Variables {
            scheme: "https",
            host: "a.example",
            authority: "A.example:8443",
            request_uri: "/x%20y?k=v",
            client: [192, 0, 2, 1].into(),
        };
        for (text, expected) in [
            ("$scheme://$host$request_uri", "https://a.example/x%20y?k=v"),
            ("/s?rd=$escaped_request_uri", "/s?rd=%2Fx%2520y%3Fk%3Dv"),
            ("${http_host}x$uri$is_args$args", "A.example:8443x/x%20y?k=v"),
            ("/$1x/$7", "/a%3Fb&c%25x/"),
            ("/?q=$1", "/?q=a%3Fb%26c%25"),
        ] {
            let template = Template::parse(text).unwrap();
            assert_eq!(template.expand(&variables, &["", "a?b&c%"]), expected);
        }
        for invalid in ["", "/a b", "/$cookie_user", "/$", "/${host"] {
            assert!(Template::parse(invalid).is_err(), "{invalid}");
        }
    }
}
