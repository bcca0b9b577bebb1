//! Hosts, path prefixes and URLs, and the expressions in which Traefik combines the first two.

use crate::model::route::Paths;
use std::net::Ipv4Addr;

/// Bounds the recursion, and the alternatives that an expression expands to.
const MAX_TERMS: usize = 256;

/// One alternative of a rule. By default, it matches everything.
#[derive(Clone, Default)]
pub struct Match {
    /// A name or an address. Empty for all hosts.
    pub host: String,
    pub paths: Paths,
}

/// The normal form of a host name, if an Ingress can have it.
pub fn host(text: &str) -> Option<String> {
    let host = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let is_label = |label: &str| {
        (1..64).contains(&label.len())
            && label.trim_matches('-') == label
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    (host.split('.').all(is_label) && host.parse::<std::net::IpAddr>().is_err()).then_some(host)
}

/// Like [`host`], but the first label may be `*`.
pub fn host_or_wildcard(text: &str) -> Option<String> {
    match text.strip_prefix("*.") {
        Some(domain) => host(domain).map(|domain| format!("*.{domain}")),
        None => host(text),
    }
}

/// The parts of an HTTP or HTTPS URL.
pub struct Url<'a> {
    pub scheme: &'a str,
    pub host: &'a str,
    pub port: u16,
    /// The path and the query.
    pub rest: &'a str,
}

impl<'a> Url<'a> {
    /// `None` also for a URL with a user, or with `$`, which would begin a variable of nginx.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://")?;
        let default_port = match scheme {
            "http" => 80,
            "https" => 443,
            _ => return None,
        };
        let (authority, rest) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()?),
            _ => (authority, default_port),
        };
        let is_plain = !host.is_empty() && !host.contains('@') && !text.contains('$');
        is_plain.then_some(Url { scheme, host, port, rest })
    }
}

/// The normal form of a path prefix, if it has no pattern or escape.
pub fn prefix(text: &str) -> Option<String> {
    let is_literal = text.chars().all(|c| c.is_ascii_alphanumeric() || "/-_.~@".contains(c));
    let is_valid =
        is_literal && text.starts_with('/') && rkube_api::ingress::canonical(text) == text;
    is_valid.then(|| if text == "/" { String::new() } else { text.into() })
}

/// The alternatives of a rule that consists of `Host`, `Path`, `PathPrefix`, `&&`, `||` and parentheses.
pub fn parse(rule: &str) -> Option<Vec<Match>> {
    let mut parser = (rule.matches('(').count() <= MAX_TERMS).then_some(Parser(rule))?;
    let alternatives = parser.alternatives()?;
    parser.is_at_end().then_some(alternatives)
}

/// Parses a text that is one call, such as ``Label(`a`, `b`)``.
pub fn call(text: &str) -> Option<(&str, Vec<&str>)> {
    let mut parser = Parser(text);
    let call = parser.call()?;
    parser.is_at_end().then_some(call)
}

/// The remaining text.
struct Parser<'a>(&'a str);

impl<'a> Parser<'a> {
    fn is_at_end(&self) -> bool {
        self.0.trim().is_empty()
    }

    fn skip(&mut self, token: &str) -> bool {
        self.0.trim_start().strip_prefix(token).map(|rest| self.0 = rest).is_some()
    }

    fn until(&mut self, end: &str) -> Option<&'a str> {
        let text;
        (text, self.0) = self.0.split_once(end)?;
        Some(text)
    }

    fn alternatives(&mut self) -> Option<Vec<Match>> {
        let mut matches = self.conjunction()?;
        while self.skip("||") {
            matches.extend(self.conjunction()?);
        }
        Some(matches)
    }

    fn conjunction(&mut self) -> Option<Vec<Match>> {
        let mut matches = self.term()?;
        while self.skip("&&") {
            let others = self.term().filter(|others| others.len() * matches.len() <= MAX_TERMS)?;
            matches = matches
                .iter()
                .flat_map(|left| others.iter().filter_map(|right| both(left, right)))
                .collect();
        }
        Some(matches)
    }

    fn term(&mut self) -> Option<Vec<Match>> {
        if self.skip("(") {
            let alternatives = self.alternatives()?;
            let is_closed = self.skip(")");
            return is_closed.then_some(alternatives);
        }
        let (function, arguments) = self.call()?;
        let for_host = |host| Some(Match { host, ..Match::default() });
        let for_paths = |paths| Some(Match { paths, ..Match::default() });
        let matcher = |argument: &str| match function.to_ascii_lowercase().as_str() {
            "host" if argument.parse::<Ipv4Addr>().is_ok() => for_host(argument.into()),
            "host" => for_host(host_or_wildcard(argument)?),
            "path" if prefix(argument).is_some() => {
                for_paths(Paths { prefix: argument.into(), is_exact: true })
            }
            "pathprefix" => for_paths(Paths::starting_with(prefix(argument)?)),
            "hostregexp" if matches_everything(argument) => Some(Match::default()),
            _ => None,
        };
        arguments.into_iter().map(matcher).collect()
    }

    fn call(&mut self) -> Option<(&'a str, Vec<&'a str>)> {
        let function = self.until("(")?.trim();
        let mut arguments = Vec::new();
        while arguments.is_empty() || self.skip(",") {
            let quote = ["`", "\""].into_iter().find(|quote| self.skip(quote))?;
            arguments.push(self.until(quote)?);
        }
        self.skip(")").then_some((function, arguments))
    }
}

/// Recognizes the usual expressions of Traefik 2 and 3 for a redirect of all hosts.
fn matches_everything(expression: &str) -> bool {
    let named =
        expression.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')?.split_once(':'));
    [".+", ".*"].contains(&named.map_or(expression, |(_, inner)| inner).trim_matches(['^', '$']))
}

/// The requests that both match, if there are any.
fn both(a: &Match, b: &Match) -> Option<Match> {
    let host = (&a.host).max(&b.host);
    let paths = (&a.paths).max(&b.paths);
    let fits =
        |side: &Match| (side.host.is_empty() || side.host == *host) && side.paths.includes(paths);
    (fits(a) && fits(b)).then(|| Match { host: host.clone(), paths: paths.clone() })
}
