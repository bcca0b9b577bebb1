//! Parses absolute URLs and absolute paths, as Go's `url.ParseRequestURI` does.

use percent_encoding::percent_decode_str;

/// A parsed URL.
#[derive(Clone, Debug)]
pub struct Url {
    /// The original string.
    pub text: String,
    pub scheme: String,
    pub host: String,
    pub path: String,
    pub query: String,
}

impl Url {
    /// Parses an absolute URL or an absolute path.
    ///
    /// # Errors
    /// Returns Go's error message.
    pub fn parse(text: &str) -> Result<Url, String> {
        let error = |why: &str| {
            format!("URL parse error during conversion from string: parse {text:?}: {why}")
        };
        if text.is_empty() {
            return Err(error("empty url"));
        }
        if text.chars().any(|c| c.is_ascii_control()) {
            return Err(error("net/url: invalid control character in URL"));
        }
        let (scheme, rest) = match text.find(':') {
            Some(colon) if is_scheme(&text[..colon]) => {
                (text[..colon].to_ascii_lowercase(), &text[colon + 1..])
            }
            Some(0) => return Err(error("missing protocol scheme")),
            _ => (String::new(), text),
        };
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        if !rest.starts_with('/') {
            return Err(error("invalid URI for request"));
        }
        let authority = if scheme.is_empty() { None } else { rest.strip_prefix("//") };
        let (host, path) = match authority {
            Some(after) => after.split_at(after.find('/').unwrap_or(after.len())),
            None => ("", rest),
        };
        let host = host.rsplit_once('@').map_or(host, |(_, host)| host);
        if host.contains(' ') || !escapes_are_whole(path) {
            return Err(error("invalid character in URL"));
        }
        let port = port_of(host);
        if port.is_none_or(|p| !p.chars().all(|c| c.is_ascii_digit())) {
            return Err(error(&format!("invalid port in host {host:?}")));
        }
        Ok(Url {
            text: text.into(),
            scheme,
            host: host.into(),
            path: path.into(),
            query: query.into(),
        })
    }

    /// The host without its port.
    pub fn hostname(&self) -> &str {
        let host = match self.host.strip_prefix('[') {
            Some(inner) => return inner.split(']').next().unwrap_or_default(),
            None => &self.host,
        };
        host.split(':').next().unwrap_or_default()
    }

    /// The query parameters: each key once, with all its values.
    pub fn pairs(&self) -> Vec<(String, Vec<String>)> {
        let mut all: Vec<(String, Vec<String>)> = Vec::new();
        for pair in self.query.split('&').filter(|p| !p.is_empty() && !p.contains(';')) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            let (Some(key), Some(value)) = (decode(key), decode(value)) else { continue };
            match all.iter_mut().find(|(known, _)| *known == key) {
                Some((_, values)) => values.push(value),
                None => all.push((key, vec![value])),
            }
        }
        all
    }
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
}

fn escapes_are_whole(text: &str) -> bool {
    text.split('%')
        .skip(1)
        .all(|after| after.len() >= 2 && after.bytes().take(2).all(|b| b.is_ascii_hexdigit()))
}

/// The port of a host, empty if there is none. Returns `None` if the brackets are malformed.
pub fn port_of(host: &str) -> Option<&str> {
    match host.strip_prefix('[') {
        Some(inner) => {
            let (_, after) = inner.split_once(']')?;
            if after.is_empty() { Some("") } else { after.strip_prefix(':') }
        }
        None => Some(host.split_once(':').map_or("", |(_, port)| port)),
    }
}

/// Decodes a query's key or value. As in Go, an incomplete escape is an error.
fn decode(text: &str) -> Option<String> {
    let text = escapes_are_whole(text).then(|| text.replace('+', " "))?;
    Some(percent_decode_str(&text).decode_utf8().ok()?.into_owned())
}
