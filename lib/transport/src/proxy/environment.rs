//! Selects a proxy from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`. hyper-util's matcher is not used because it follows
//! curl, which proxies loopback and supports neither ports nor `*.example.com`.

use super::{Proxy, host_and_port, is_https};
use anyhow::{Result, anyhow};
use http::Uri;
use ipnet::IpNet;
use std::net::IpAddr;

/// Returns the proxy for a URL, given the environment's variables.
pub fn select(url: &Uri, variable: impl Fn(&str) -> Option<String>) -> Result<Option<Proxy>> {
    let get = |name: &str| lookup(&variable, name);
    let name = if is_https(url) { "HTTPS_PROXY" } else { "HTTP_PROXY" };
    let Some(proxy) = get(name) else { return Ok(None) };
    let (host, port) = host_and_port(url);
    let host = host.to_lowercase();
    let ip = host.parse().ok().map(|ip: IpAddr| ip.to_canonical());
    let no_proxy = get("NO_PROXY").unwrap_or_default().to_lowercase();
    if host == "localhost"
        || ip.is_some_and(|ip| ip.is_loopback())
        || no_proxy.split(',').any(|entry| covers(entry.trim(), &host, ip, port))
    {
        return Ok(None);
    }
    proxy.parse().map(Some).map_err(|error| anyhow!("invalid {name}: {error}"))
}

/// The value of a variable, or else of its lower-case form. An empty value counts as unset.
fn lookup(variable: &impl Fn(&str) -> Option<String>, name: &str) -> Option<String> {
    let set = |name: &str| variable(name).filter(|value| !value.is_empty());
    set(name).or_else(|| set(&name.to_lowercase()))
}

/// The `NO_PROXY` for a child process: this process's, extended by comma-separated entries.
pub fn no_proxy_with(entries: &str) -> String {
    let own = lookup(&|name| std::env::var(name).ok(), "NO_PROXY");
    own.map_or_else(|| entries.to_owned(), |own| format!("{own},{entries}"))
}

/// Whether an entry of `NO_PROXY` covers a destination. `ip` is set if the host is an address.
fn covers(entry: &str, host: &str, ip: Option<IpAddr>, port: u16) -> bool {
    if entry == "*" {
        return true;
    }
    if let Ok(range) = entry.parse::<IpNet>() {
        return ip.is_some_and(|ip| range.contains(&ip));
    }
    let name = match entry.rsplit_once(':') {
        Some((name, only)) if entry.parse::<IpAddr>().is_err() => {
            if only.parse() == Ok(port) {
                name.trim_matches(['[', ']'])
            } else {
                return false;
            }
        }
        _ => entry,
    };
    if ip.is_some() {
        return name.parse().ok() == ip;
    }
    let subdomains_only = name.strip_prefix("*.").or_else(|| name.strip_prefix('.'));
    let domain = subdomains_only.unwrap_or(name);
    if domain.is_empty() {
        return false;
    }
    let prefix = host.strip_suffix(domain);
    prefix.is_some_and(|p| p.ends_with('.') || p.is_empty() && subdomains_only.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(url: &str, variables: &[(&str, &str)]) -> Result<Option<String>> {
        let variable = |name: &str| Some(variables.iter().find(|v| v.0 == name)?.1.to_owned());
        Ok(select(&url.parse().unwrap(), variable)?.map(|proxy| proxy.to_string()))
    }

    #[test]
    fn no_proxy_follows_the_rules_of_go() {
        for (no_proxy, host, is_direct) in [
            ("", "a.test", false),
            ("", "localhost:6443", true),
            ("", "127.0.0.9", true),
            ("", "[::1]", true),
            ("b.test, *", "192.0.2.1", true),
            ("A.test", "a.TEST", true),
            ("a.test", "x.a.test", true),
            ("a.test", "xa.test", false),
            (".a.test", "x.a.test", true),
            (".a.test", "a.test", false),
            ("*.a.test", "x.y.a.test", true),
            ("*.a.test", "a.test", false),
            ("a.test:443", "a.test", true),
            ("a.test:443", "a.test:8443", false),
            ("192.0.2.0/24", "192.0.2.7:6443", true),
            ("192.0.2.0/24", "192.0.3.7", false),
            ("192.0.2.7:6443", "192.0.2.7:6443", true),
            ("192.0.2.7:6443", "192.0.2.7", false),
            ("2.7", "192.0.2.7", false),
            ("2001:db8::1", "[2001:db8:0::1]", true),
            ("[2001:db8::1]:443", "[2001:db8::1]", true),
            ("2001:db8::/32", "[2001:db8::1]", true),
            (",, .", "a.test.", false),
        ] {
            let variables = [("HTTPS_PROXY", "p.test:3128"), ("no_proxy", no_proxy)];
            let proxy = selected(&format!("https://{host}/"), &variables).unwrap();
            assert_eq!(proxy.is_none(), is_direct, "{host} with NO_PROXY={no_proxy}");
        }
    }

    #[test]
    fn the_scheme_selects_the_variable() {
        let variables = [("HTTPS_PROXY", ""), ("https_proxy", "socks5://u:p@s.test")];
        let expected = Some("socks5://s.test:1080".to_owned());
        assert_eq!(selected("https://a.test", &variables).unwrap(), expected);
        assert_eq!(selected("http://a.test", &variables).unwrap(), None);
        let variables = [("HTTP_PROXY", "upper.test"), ("http_proxy", "lower.test")];
        let expected = Some("http://upper.test:80".to_owned());
        assert_eq!(selected("http://a.test", &variables).unwrap(), expected);
    }

    #[test]
    fn an_invalid_proxy_is_an_error_only_where_it_would_be_used() {
        for proxy in ["ftp://user:secret@p.test", "http://user:secret@p .test", "p.test:x"] {
            let variables = [("HTTPS_PROXY", proxy)];
            let error = selected("https://a.test", &variables).unwrap_err().to_string();
            assert!(
                error.starts_with("invalid HTTPS_PROXY") && !error.contains("secret"),
                "{error}"
            );
            assert_eq!(selected("https://127.0.0.1", &variables).unwrap(), None);
        }
    }
}
