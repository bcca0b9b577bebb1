//! Traefik's static configuration, from its flags or variables.

use super::{Proxy, Reach, UNTRANSLATED, is_any_address, rule};
use crate::model::route::Tls;
use crate::report::Key;
use rkube_api::ingress::is_true;
use std::collections::BTreeMap;

#[derive(Clone)]
pub struct EntryPoint {
    pub reach: Reach,
    /// Whether clients connect with TLS, so that a router without it gets no requests.
    pub is_for_https: bool,
    /// If any entry point has this, routers that name none use only those.
    pub is_default: bool,
    /// The default of the routers.
    pub tls: Option<Tls>,
    /// Whether all requests are redirected to HTTPS.
    pub redirects: bool,
    pub middlewares: String,
}

pub struct Options {
    pub entry_points: BTreeMap<String, EntryPoint>,
    pub exposes_by_default: bool,
    /// A label that a service must have, and its value.
    pub constraint: Option<(String, String)>,
}

impl EntryPoint {
    fn new(reach: Reach, tls: Option<Tls>) -> Self {
        EntryPoint {
            reach,
            is_for_https: tls.is_some(),
            is_default: false,
            tls,
            redirects: false,
            middlewares: String::new(),
        }
    }
}

impl Options {
    /// The usual configuration, for a proxy in another project.
    pub fn assumed() -> Self {
        let tls = Some(Tls::Provided);
        let defaults = [
            ("web", None),
            ("http", None),
            ("websecure", tls),
            ("web-secure", tls),
            ("https", tls),
        ];
        let entry_points =
            defaults.map(|(name, tls)| (name.into(), EntryPoint::new(Reach::Public, tls))).into();
        Options { entry_points, exposes_by_default: false, constraint: None }
    }

    pub fn of(proxy: &Proxy) -> Self {
        let mut options =
            Options { entry_points: BTreeMap::new(), exposes_by_default: true, constraint: None };
        for (key, name, value) in settings(proxy) {
            if options
                .set(&Vec::from_iter(name.to_ascii_lowercase().split('.')), &value, &key, proxy)
                .is_none()
            {
                key.reject(format!("{name:?}: {UNTRANSLATED}"));
            }
        }
        if options.entry_points.is_empty() {
            options.entry_points.insert("http".into(), EntryPoint::new(proxy.reach(80), None));
        }
        options
    }

    /// `None` if the option has no translation.
    fn set(&mut self, path: &[&str], value: &str, key: &Key, proxy: &Proxy) -> Option<()> {
        match path {
            ["providers", "docker", "exposedbydefault"] => self.exposes_by_default = is_true(value),
            ["providers", "docker", "constraints"] => {
                let (function, arguments) = rule::call(value)?;
                let ("Label", &[name, value]) = (function, &arguments[..]) else { return None };
                self.constraint = Some((name.into(), value.into()));
            }
            ["certificatesresolvers", _, "acme", "dnschallenge" | "caserver", ..] => {
                key.warn(
                    "ignored: the ConfigMap kube-system/acme selects the CA and the challenge",
                );
            }
            ["providers", "docker"] if is_true(value) => {}
            ["providers", "docker", "network" | "watch" | "endpoint"]
            | [
                "certificatesresolvers"
                | "log"
                | "accesslog"
                | "api"
                | "ping"
                | "metrics"
                | "tracing"
                | "global",
                ..,
            ]
            | ["serverstransport", "insecureskipverify"] => {}
            ["entrypoints", name, rest @ ..] => {
                let entry = self
                    .entry_points
                    .entry((*name).into())
                    .or_insert(EntryPoint::new(Reach::Unpublished, None));
                match rest {
                    // Without a field, the flag only declares the entry point.
                    [] => {}
                    ["address"] if value.ends_with("/udp") => {}
                    ["address"] => {
                        let (address, port) = value.trim_end_matches("/tcp").rsplit_once(':')?;
                        entry.reach = if is_any_address(address) {
                            proxy.reach(port.parse().ok()?)
                        } else {
                            Reach::Restricted
                        };
                        entry.is_for_https = port.ends_with("443");
                    }
                    ["asdefault"] => entry.is_default = is_true(value),
                    ["http", "redirections", "entrypoint", "to" | "permanent"] => {
                        entry.redirects = true
                    }
                    ["http", "redirections", "entrypoint", "scheme"] if value == "https" => {}
                    ["http", "tls"] => {
                        entry.tls = entry.tls.or(is_true(value).then_some(Tls::Provided))
                    }
                    ["http", "tls", "certresolver"] => entry.tls = Some(Tls::Automatic),
                    ["http", "middlewares"] => entry.middlewares += &format!(",{value}"),
                    ["http3" | "transport", ..] => {
                        key.warn("ignored: the built-in proxy has its own transport settings")
                    }
                    _ => return None,
                }
            }
            _ => return None,
        }
        Some(())
    }
}

/// The names and values of the flags. Traefik reads its variables only if it has none.
fn settings<'a>(proxy: &Proxy<'a>) -> Vec<(Key<'a>, String, String)> {
    let words = proxy.key.items("command", proxy.service.command.as_deref().unwrap_or_default());
    let mut words = words.into_iter().skip_while(|(_, word)| *word == "traefik").peekable();
    let mut from_flags = Vec::new();
    while let Some((key, word)) = words.next() {
        let flag = word.trim_start_matches('-');
        let (name, value) = flag.split_once('=').unwrap_or_else(|| {
            (
                flag,
                words.next_if(|(_, next)| !next.starts_with('-')).map_or("true", |(_, next)| next),
            )
        });
        from_flags.push((key, name.to_owned(), value.to_owned()));
    }
    let variables = proxy.service.environment.iter().filter_map(|(name, value)| {
        Some((
            proxy.key.at("environment").at(name),
            name.strip_prefix("TRAEFIK_")?.replace('_', "."),
            value.clone()?,
        ))
    });
    if from_flags.is_empty() { variables.collect() } else { from_flags }
}
