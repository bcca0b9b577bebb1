//! The directives of a Caddyfile that apply to all routes of a site.

use super::proxy::Label;
use crate::model::Auth;
use crate::model::route::Target;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::collections::BTreeMap;

/// The units of Caddy's sizes.
const UNITS: [(&str, u64); 8] = [
    ("kib", 1 << 10),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
    ("kb", 1_000),
    ("mb", 1_000_000),
    ("gb", 1_000_000_000),
    ("b", 1),
    ("", 1),
];

/// A label as a line of a Caddyfile.
pub struct Directive<'l, 'a> {
    pub label: &'l Label<'a>,
    /// The names of the blocks around it, and its own.
    pub path: Vec<&'l str>,
    all: &'l [Label<'a>],
}

impl<'l, 'a> Directive<'l, 'a> {
    pub fn new(label: &'l Label<'a>, all: &'l [Label<'a>]) -> Self {
        Directive { label, path: label.name.split('.').map(without_numbers).collect(), all }
    }

    fn siblings(&self) -> impl Iterator<Item = &'l Label<'a>> + use<'l, 'a> {
        let service = &self.label.service;
        self.all.iter().filter(move |other| other.service == *service)
    }

    /// The label of the block that has the first `depth` parts of this one's name.
    pub fn ancestor(&self, depth: usize) -> Option<&'l Label<'a>> {
        let name = Vec::from_iter(self.label.name.split('.').take(depth)).join(".");
        self.siblings().find(|other| other.name == name)
    }

    /// The directives in this one's block, at any depth.
    pub fn children(&self) -> impl Iterator<Item = Directive<'l, 'a>> + use<'l, 'a> {
        let prefix = format!("{}.", self.label.name);
        let all = self.all;
        self.siblings()
            .filter(move |other| other.name.starts_with(&prefix))
            .map(move |other| Directive::new(other, all))
    }

    /// Whether the block at `depth` applies to all requests.
    fn is_unconditional(&self, depth: usize) -> bool {
        self.ancestor(depth).is_none_or(|block| ["", "*", "/*"].contains(&block.value.as_str()))
    }

    /// The arguments, without their quotes. `None` if they have a placeholder or an escape.
    pub fn words(&self) -> Option<Vec<&'l str>> {
        let value = &self.label.value;
        if value.contains(['{', '\\', '`']) || !value.matches('"').count().is_multiple_of(2) {
            return None;
        }
        let mut words = Vec::new();
        for (index, part) in value.split('"').enumerate() {
            let is_quoted = !index.is_multiple_of(2);
            if is_quoted { words.push(part) } else { words.extend(part.split_whitespace()) }
        }
        Some(words)
    }
}

/// Removes the numbers that order and distinguish directives, as in `1_handle_2`.
fn without_numbers(part: &str) -> &str {
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    let part =
        part.split_once('_').filter(|(order, _)| is_number(order)).map_or(part, |(_, rest)| rest);
    part.rsplit_once('_').filter(|(_, suffix)| is_number(suffix)).map_or(part, |(rest, _)| rest)
}

/// Parses `NAME VALUE` or `-NAME`. Matchers, wildcards and Caddy's other operators have no translation.
pub fn header(words: &[&str]) -> Option<(String, String)> {
    let (name, value) = match *words {
        [name] => (name.strip_prefix('-')?, ""),
        // The operator defers the change until the response, which the built-in proxy always does.
        [name, value] if !value.is_empty() => (name.trim_start_matches('>'), value),
        _ => return None,
    };
    let is_plain = name.starts_with(|c: char| c.is_ascii_alphabetic()) && !name.contains('*');
    is_plain.then(|| (name.to_ascii_lowercase(), value.into()))
}

/// Caddy also accepts a hash in base64, which has no `$`.
fn password_hash(value: &str) -> String {
    let decoded = STANDARD.decode(value).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    decoded.unwrap_or_else(|| value.to_owned())
}

/// The settings of one host.
#[derive(Default)]
pub struct Site {
    /// Whether it has `tls internal`.
    pub is_internal: bool,
    users: Option<Vec<String>>,
    auth: Option<Auth>,
    headers: BTreeMap<String, String>,
    max_body: Option<u64>,
    compresses: bool,
}

impl Site {
    /// Applies a directive. `None` if it has no translation.
    pub fn set(&mut self, directive: &Directive) -> Option<()> {
        let value = directive.label.value.as_str();
        match directive.path[1..] {
            ["tls"] if value == "internal" => self.is_internal = true,
            ["tls"] if value.contains('@') => {}
            ["encode", ..] => self.compresses = true,
            ["basic_auth" | "basicauth"] if directive.is_unconditional(2) => {
                _ = self.users.get_or_insert_default()
            }
            ["basic_auth" | "basicauth", user] => {
                self.users.get_or_insert_default().push(format!("{user}:{}", password_hash(value)))
            }
            ["forward_auth"] => {
                let auth = forward_auth(directive)?;
                if self.auth.replace(auth.clone()).is_some_and(|earlier| earlier != auth) {
                    return None;
                }
            }
            // The directive above has these.
            ["forward_auth", _] if directive.ancestor(2).is_some() => {}
            ["header" | "request_body"] if directive.is_unconditional(2) => {}
            ["header"] => self.headers.extend([header(&directive.words()?)?]),
            ["header", "defer"] => {}
            ["header", name] if directive.is_unconditional(2) => {
                self.headers.extend([header(&[vec![name], directive.words()?].concat())?]);
            }
            ["request_body", "max_size"] if directive.is_unconditional(2) => {
                self.max_body = Some(size(value)?)
            }
            _ => return None,
        }
        Some(())
    }

    /// Adds the settings to a route of the site.
    pub fn apply(&self, target: &mut Target) {
        target.users.clone_from(&self.users);
        target.auth.clone_from(&self.auth);
        target.max_body = self.max_body;
        target.compresses = self.compresses;
        target.response_headers.extend(self.headers.clone());
    }
}

/// Translates `forward_auth UPSTREAM`, with `uri` and `copy_headers`.
fn forward_auth(directive: &Directive) -> Option<Auth> {
    let [upstream] = directive.words()?[..] else { return None };
    let mut uri = None;
    let mut headers = Vec::new();
    for child in directive.children() {
        match (&child.path[2..], &child.words()?[..]) {
            (["uri"], [path]) if path.starts_with('/') => uri = Some(*path),
            (["copy_headers"], names) => {
                headers.extend(names.iter().map(|name| (*name).to_owned()))
            }
            _ => return None,
        }
    }
    Some(Auth { url: upstream_url(upstream) + uri?, headers })
}

/// The address of an upstream, with the scheme that Caddy assumes.
pub fn upstream_url(address: &str) -> String {
    let default_scheme = if address.ends_with(":443") { "https://" } else { "http://" };
    let scheme = if address.contains("://") { "" } else { default_scheme };
    format!("{scheme}{address}")
}

fn size(text: &str) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    UNITS
        .iter()
        .find_map(|(unit, bytes)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(*bytes))
}
