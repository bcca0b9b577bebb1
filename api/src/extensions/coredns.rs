//! The ConfigMap `coredns-custom` of k3s: the CoreDNS plugins `hosts`, `rewrite name` and `forward`.
//!
//! A key `*.server` holds server blocks, and a key `*.override` holds plugins of the default server block.

use regex::Regex;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// Namespace and name of the ConfigMap.
pub const CONFIG_MAP: (&str, &str) = ("kube-system", "coredns-custom");
/// Where k3s mounts the ConfigMap.
const MOUNT_PATH: &str = "/etc/coredns/custom/";
const MAX_DEPTH: usize = 4;

type Files = BTreeMap<String, String>;

/// The parsed ConfigMap.
#[derive(Debug, Default)]
pub struct Custom {
    default: Server,
    /// Server blocks by zone.
    servers: BTreeMap<String, Server>,
    /// A warning for each ignored part, with its key and line.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default)]
struct Server {
    rewrites: Vec<Rewrite>,
    hosts: BTreeMap<String, Vec<Host>>,
    /// The zones in which `hosts` has no `fallthrough`.
    closed: Vec<String>,
    /// The zones that are excepted from `closed`.
    fallthrough: Vec<String>,
    /// Upstream servers by zone, in order. An empty list means the node's resolvers.
    forwards: Vec<(String, Vec<SocketAddr>)>,
}

#[derive(Clone, Debug)]
struct Rewrite {
    /// Matches the name with its trailing dot.
    from: Regex,
    /// The new name, with `{1}` for the first group.
    to: String,
    is_final: bool,
}

/// A record of `hosts`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    /// The address of a name.
    Address(IpAddr),
    /// The name of an address.
    Name(String),
}

/// How a name is resolved.
#[derive(Debug, PartialEq, Eq)]
pub struct Route<'a> {
    /// The name after `rewrite`.
    pub name: Cow<'a, str>,
    /// Its records in `hosts`, which take precedence.
    pub hosts: &'a [Host],
    /// Whether the cluster's own records apply next.
    pub uses_cluster: bool,
    /// The servers to query last; empty for the default ones. None if no plugin handles the name.
    pub upstream: Option<&'a [SocketAddr]>,
}

impl Custom {
    /// Parses the ConfigMap's `data`. Parts that are invalid or not supported are skipped with a warning.
    pub fn parse(files: &Files) -> Self {
        let mut custom = Custom::default();
        for (key, text) in files {
            let mut parser = Parser { files, warnings: Vec::new() };
            match key.rsplit('.').next() {
                Some(kind @ ("server" | "override")) => match directives(&mut tokens(text), 0) {
                    Ok(parsed) if kind == "override" => {
                        parser.plugins(&parsed, &mut custom.default)
                    }
                    Ok(blocks) => blocks.iter().for_each(|block| parser.server(block, &mut custom)),
                    Err(error) => parser.warnings.push(format!("ignored: {error}")),
                },
                _ if files.values().any(|text| text.contains(&format!("{MOUNT_PATH}{key}"))) => {}
                _ => parser.warnings.push("ignored: a key must end in .server or .override".into()),
            }
            custom.warnings.extend(parser.warnings.iter().map(|text| format!("{key}: {text}")));
        }
        custom
    }

    /// Routes a name in lower case without the trailing dot.
    pub fn route<'a>(&'a self, name: &'a str) -> Route<'a> {
        let zones = self.servers.iter().filter(|(zone, _)| is_within(name, zone));
        let Some((_, server)) = zones.max_by_key(|(zone, _)| zone.len()) else {
            return self.default_route(name.into());
        };
        let rewritten = server.rewrite(name.into());
        let within = |zones: &[String]| zones.iter().any(|zone| is_within(&rewritten, zone));
        let is_open = !within(&server.closed) || within(&server.fallthrough);
        Route {
            hosts: server.hosts.get(&*rewritten).map_or(&[], Vec::as_slice),
            uses_cluster: rewritten != name,
            upstream: if is_open { server.upstream(&rewritten) } else { None },
            name: rewritten,
        }
    }

    /// Routes a name in the default server block, where `hosts` always falls through.
    pub fn default_route<'a>(&'a self, name: Cow<'a, str>) -> Route<'a> {
        let name = self.default.rewrite(name);
        Route {
            hosts: self.default.hosts.get(&*name).map_or(&[], Vec::as_slice),
            uses_cluster: true,
            upstream: self.default.upstream(&name).or(Some(&[])),
            name,
        }
    }
}

impl Server {
    fn rewrite<'a>(&self, mut name: Cow<'a, str>) -> Cow<'a, str> {
        for rule in &self.rewrites {
            let absolute = format!("{name}.");
            let Some(groups) = rule.from.captures(&absolute) else { continue };
            let fill = |to: String, (index, group): (usize, Option<regex::Match>)| {
                to.replace(&format!("{{{index}}}"), group.map_or("", |group| group.as_str()))
            };
            name = normalize(&groups.iter().enumerate().fold(rule.to.clone(), fill)).into();
            if rule.is_final || name.len() > 253 {
                break;
            }
        }
        name
    }

    fn upstream(&self, name: &str) -> Option<&[SocketAddr]> {
        self.forwards.iter().find(|(zone, _)| is_within(name, zone)).map(|(_, to)| &to[..])
    }

    fn add_host(&mut self, words: &[&str]) -> Result<(), String> {
        let [address, names @ ..] = words else { return Ok(()) };
        let ip = address.parse().map_err(|_| "not an address or a supported option of hosts")?;
        for name in names.iter().map(|name| normalize(name)) {
            self.hosts.entry(name.clone()).or_default().push(Host::Address(ip));
            self.hosts.entry(reverse_name(ip)).or_default().push(Host::Name(name));
        }
        Ok(())
    }
}

fn normalize(name: &str) -> String {
    name.trim_end_matches('.').to_lowercase()
}

fn is_within(name: &str, zone: &str) -> bool {
    zone.is_empty() || crate::extensions::acme::is_within(name, zone)
}

fn reverse_name(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => {
            format!("{}.in-addr.arpa", std::net::Ipv4Addr::from_bits(ip.to_bits().swap_bytes()))
        }
        IpAddr::V6(ip) => format!("{:032x}", ip.to_bits())
            .chars()
            .rev()
            .flat_map(|c| [c, '.'])
            .chain("ip6.arpa".chars())
            .collect(),
    }
}

/// A line of a Corefile with the block that it opens.
#[derive(Default)]
struct Directive<'a> {
    line: usize,
    words: Vec<&'a str>,
    block: Vec<Directive<'a>>,
}

/// Splits a Corefile into words with their line numbers. An empty word ends each line.
fn tokens(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines()).flat_map(|(number, line)| {
        let words = line.split('#').next().unwrap_or("").split_whitespace();
        words.map(|word| word.trim_matches('"')).chain([""]).map(move |word| (number, word))
    })
}

fn directives<'a>(
    tokens: &mut dyn Iterator<Item = (usize, &'a str)>,
    depth: usize,
) -> Result<Vec<Directive<'a>>, String> {
    let mut parsed = Vec::new();
    let mut current = Directive::default();
    while let Some((line, word)) = tokens.next() {
        match word {
            "{" if depth < MAX_DEPTH && !current.words.is_empty() => {
                current.block = directives(tokens, depth + 1)?;
            }
            "}" if depth > 0 => {}
            "{" | "}" => return Err(format!("unexpected {word:?} in line {line}")),
            "" => {}
            _ => {
                current.line = line;
                current.words.push(word);
                continue;
            }
        }
        parsed.extend(Some(std::mem::take(&mut current)).filter(|done| !done.words.is_empty()));
        if word == "}" {
            return Ok(parsed);
        }
    }
    if depth == 0 { Ok(parsed) } else { Err("a \"}\" is missing".into()) }
}

struct Parser<'a> {
    files: &'a Files,
    warnings: Vec<String>,
}

impl Parser<'_> {
    fn report(&mut self, directive: &Directive, result: Result<(), String>) {
        if let Err(cause) = result {
            let Directive { line, words, .. } = directive;
            self.warnings.push(format!("line {line}: {:?} is ignored: {cause}", words.join(" ")));
        }
    }

    fn server(&mut self, block: &Directive, custom: &mut Custom) {
        let zone = |word: &&str| {
            let word = word.trim_end_matches(',').trim_start_matches("dns://");
            let zone = normalize(word.trim_end_matches(":53"));
            zone.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b)).then_some(zone)
        };
        let zones: Option<Vec<_>> = block.words.iter().map(zone).collect();
        let zones = match zones {
            Some(zones) if !block.block.is_empty() => zones,
            _ => {
                let expected = "expected a server block for domain names on port 53";
                return self.report(block, Err(expected.into()));
            }
        };
        for zone in zones {
            let server = if zone.is_empty() {
                &mut custom.default
            } else {
                custom.servers.entry(zone).or_default()
            };
            self.plugins(&block.block, server);
        }
    }

    fn plugins(&mut self, directives: &[Directive], server: &mut Server) {
        for directive in directives {
            let result = match &directive.words[..] {
                ["hosts", arguments @ ..] => self.hosts(arguments, &directive.block, server),
                ["rewrite", arguments @ ..] => {
                    let inner = directive.block.iter().flat_map(|line| &line.words);
                    let words: Vec<&str> = arguments.iter().chain(inner).copied().collect();
                    rewrite(&words).map(|rule| server.rewrites.push(rule))
                }
                ["forward", zone, servers @ ..] => {
                    for option in &directive.block {
                        self.report(option, Err("options of forward are not supported".into()));
                    }
                    upstreams(servers).map(|to| server.forwards.push((normalize(zone), to)))
                }
                _ => Err("only hosts, rewrite name and forward are supported".into()),
            };
            self.report(directive, result);
        }
    }

    /// `hosts [FILE [ZONES]] { ADDRESS NAMES; fallthrough [ZONES] }`
    fn hosts(
        &mut self,
        arguments: &[&str],
        block: &[Directive],
        server: &mut Server,
    ) -> Result<(), String> {
        let zones = |words: &[&str]| match words {
            [] => vec![String::new()],
            _ => words.iter().map(|zone| normalize(zone)).collect(),
        };
        server.closed.extend(zones(arguments.get(1..).unwrap_or_default()));
        for line in block {
            match &line.words[..] {
                ["fallthrough", rest @ ..] => server.fallthrough.extend(zones(rest)),
                words => self.report(line, server.add_host(words)),
            }
        }
        let Some(path) = arguments.first() else { return Ok(()) };
        let Some(file) = path.strip_prefix(MOUNT_PATH).and_then(|key| self.files.get(key)) else {
            self.warnings.push(format!(
                "the hosts file {path} is ignored: it is not {MOUNT_PATH}KEY of this ConfigMap"
            ));
            return Ok(());
        };
        for line in directives(&mut tokens(file), 0)? {
            let result = server.add_host(&line.words);
            self.report(&line, result.map_err(|cause| format!("{cause}, in {path}")));
        }
        Ok(())
    }
}

/// `[stop|continue] name [KIND] FROM TO [answer ...]`. Responses always carry the name of the query.
fn rewrite(words: &[&str]) -> Result<Rewrite, String> {
    let is_final = words.first() != Some(&"continue");
    let words =
        words.strip_prefix(&["stop"]).or(words.strip_prefix(&["continue"])).unwrap_or(words);
    let (kind, from, to) = match words.split(|word| *word == "answer").next() {
        Some(["name", from, to]) => ("exact", *from, *to),
        Some(["name", kind, from, to]) => (*kind, *from, *to),
        _ => return Err("only \"rewrite name [KIND] FROM TO\" is supported".into()),
    };
    let whole = regex::escape(&normalize(from));
    let part = regex::escape(&from.to_lowercase());
    let (from, to) = match kind {
        "exact" => (format!(r"^{whole}\.$"), to.to_owned()),
        "prefix" => (format!("^{part}(.*)$"), format!("{to}{{1}}")),
        "suffix" => (format!(r"^(.*){whole}\.$"), format!("{{1}}{to}")),
        "substring" => (format!("^(.*?){part}(.*)$"), format!("{{1}}{to}{{2}}")),
        "regex" => (from.to_owned(), to.to_owned()),
        _ => return Err(format!("unknown kind of match {kind:?}")),
    };
    let from = Regex::new(&from).map_err(|_| "invalid regular expression")?;
    Ok(Rewrite { from, to, is_final })
}

fn upstreams(words: &[&str]) -> Result<Vec<SocketAddr>, String> {
    let address = |word: &&str| {
        let text = word.trim_start_matches("dns://");
        let parsed = text.parse().map(|ip| SocketAddr::new(ip, 53)).or_else(|_| text.parse());
        parsed.map_err(|_| format!("{word} is not the IP address of a server for plain DNS"))
    };
    match words {
        [] => Err("no server is given".into()),
        ["/etc/resolv.conf"] => Ok(Vec::new()),
        _ => words.iter().map(address).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(files: &[(&str, &str)]) -> Custom {
        Custom::parse(&files.iter().map(|(key, text)| ((*key).into(), (*text).into())).collect())
    }

    #[test]
    fn every_kind_of_rewrite_name_applies() {
        let custom = parse(&[(
            "a.override",
            r"rewrite name A.test b.test
            rewrite name prefix old- new-
            rewrite name suffix .lan .home.test answer auto
            rewrite continue name substring -v1 -v2
            rewrite stop {
              name regex (.*)\.apps\.test\.$ {1}.apps.svc.cluster.local
              answer name (.*)\.apps\.svc\.cluster\.local {1}.apps.test
            }",
        )]);
        assert_eq!(custom.warnings, [""; 0]);
        for (name, expected) in [
            ("a.test", "b.test"),
            ("aa.test", "aa.test"),
            ("old-x.lan", "new-x.lan"),
            ("nas.lan", "nas.home.test"),
            ("web-v1.apps.test", "web-v2.apps.svc.cluster.local"),
        ] {
            assert_eq!(custom.route(name).name, expected);
        }
    }

    #[test]
    fn the_closest_server_block_handles_a_name() {
        let custom = parse(&[
            (
                "a.server",
                "test:53 {\n hosts /etc/coredns/custom/list {\n fallthrough\n }\n forward . 192.0.2.1\n}",
            ),
            (
                "b.server",
                "home.test {\n hosts { 192.0.2.9 nas.home.test } # NAS\n forward . 192.0.2.1\n}",
            ),
            ("c.override", "hosts {\n 192.0.2.7 db.example\n}\nforward corp 192.0.2.2:5353"),
            ("list", "fd00::8 six.test"),
        ]);
        assert_eq!(custom.warnings, [""; 0]);
        let address = |ip: &str| [Host::Address(ip.parse().unwrap())];
        assert_eq!(custom.route("nas.home.test").hosts, address("192.0.2.9"));
        assert_eq!(custom.route("six.test").hosts, address("fd00::8"));
        assert_eq!(custom.route("7.2.0.192.in-addr.arpa").hosts, [Host::Name("db.example".into())]);
        let upstream = |name| custom.route(name).upstream.map(|all| format!("{all:?}"));
        assert_eq!(upstream("x.home.test"), None);
        assert_eq!(upstream("myhome.test").unwrap(), "[192.0.2.1:53]");
        assert_eq!(upstream("x.corp").unwrap(), "[192.0.2.2:5353]");
        assert_eq!(upstream("x.example").unwrap(), "[]");
    }

    #[test]
    fn every_ignored_part_has_a_warning() {
        for (key, text, expected) in [
            ("Corefile", "", "must end in .server or .override"),
            ("a.override", "\nlog", "line 2: \"log\" is ignored"),
            ("a.override", "rewrite type ANY A", "only \"rewrite name"),
            ("a.override", "rewrite name regex ( x", "invalid regular expression"),
            ("a.override", "forward . tls://192.0.2.1", "plain DNS"),
            ("a.override", "forward . 192.0.2.1 {\n force_tcp\n}", "\"force_tcp\" is ignored"),
            ("a.override", "hosts {\n ttl 60\n}", "\"ttl 60\" is ignored"),
            ("a.override", "hosts /etc/hosts", "hosts file /etc/hosts"),
            ("a.server", "a.test:5353 {\n log\n}", "on port 53"),
            ("a.server", "a.test {", "is missing"),
            ("a.server", &"a { ".repeat(9999), "unexpected \"{\""),
        ] {
            let warnings = parse(&[(key, text)]).warnings;
            assert!(warnings.len() == 1 && warnings[0].contains(expected), "{text}: {warnings:?}");
        }
    }
}
