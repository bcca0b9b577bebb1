//! Translates Traefik's static configuration.

use super::sources::{FileProvider, Setting};
use crate::model::Protocol;
use crate::model::route::Tls;
use crate::report::Key;
use crate::routes::messages::{OWN_ACME, UNTRANSLATED};
use crate::routes::proxy::{Proxy, Reach, is_any_address};
use crate::routes::rule;
use rkube_api::ingress::is_true;
use std::collections::BTreeMap;

pub const OWN_CERTIFICATES: &str = "ignored: each host gets its own certificate";
pub const VERSION_1: &str = "the configuration of Traefik 1 is not translated; use that of a later version, or describe the route in `x-rkube`";
pub const OWN_TRANSPORT: &str = "ignored: the built-in proxy has its own transport settings";

#[derive(Clone)]
pub struct EntryPoint {
    pub reach: Reach,
    /// The port in the proxy's container, if it is open on all of that container's addresses.
    pub port: Option<(u16, Protocol)>,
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

/// A provider that reads labels.
#[derive(Clone)]
pub struct LabelProvider {
    pub exposes_by_default: bool,
    /// A label that a service must have, and its value.
    pub constraint: Option<(String, String)>,
    /// Whether it reads `deploy.labels` instead of `labels`.
    pub is_swarm: bool,
}

#[derive(Default)]
pub struct Options<'a> {
    pub entry_points: BTreeMap<String, EntryPoint>,
    /// By their names: `docker` and `swarm`.
    pub label_providers: BTreeMap<String, LabelProvider>,
    pub files: FileProvider<'a>,
}

impl EntryPoint {
    fn new(reach: Reach, tls: Option<Tls>) -> Self {
        EntryPoint {
            reach,
            port: None,
            is_for_https: tls.is_some(),
            is_default: false,
            tls,
            redirects: false,
            middlewares: String::new(),
        }
    }

    /// `None` if the option has no translation.
    fn set(&mut self, path: &[&str], value: &str, key: &Key, proxy: &Proxy) -> Option<()> {
        match path {
            // Without a field, the flag only declares the entry point.
            [] | ["http"] | ["observability", ..] => {}
            ["address"] => self.listen(value, proxy)?,
            ["asdefault"] => self.is_default = is_true(value),
            ["http", "redirections", "entrypoint", "to" | "permanent"] => self.redirects = true,
            ["http", "redirections", "entrypoint", "scheme"] if value == "https" => {}
            ["http", "tls"] if !is_enabled(value) => {}
            ["http", "tls", "certresolver"] => self.tls = Some(Tls::Automatic),
            // A definition of options with client certificates is rejected.
            ["http", "tls"] | ["http", "tls", "options"] => {
                _ = self.tls.get_or_insert(Tls::Provided)
            }
            ["http", "tls", field, ..] if field.starts_with("domains") => {
                key.warn(OWN_CERTIFICATES);
                self.tls.get_or_insert(Tls::Provided);
            }
            ["http", "middlewares"] => {
                key.warn("these middlewares apply only to this project's routes; add them to those of other projects");
                self.middlewares += &format!(",{value}");
            }
            ["http", "encodedcharacters", _] if is_true(value) => {}
            ["http", "underscoreheadersstrategy"] if value == "keep" => {}
            ["http", "underscoreheadersstrategy"] if value == "delete" => {
                key.warn("only the headers that the built-in proxy sets are removed if they are spelled with underscores");
            }
            ["forwardedheaders", ..] => {
                key.warn("ignored: list the proxies in `--ingress-trusted-proxies` of each node")
            }
            ["http2" | "http3" | "transport" | "udp", ..] => key.warn(OWN_TRANSPORT),
            _ => return None,
        }
        Some(())
    }

    /// Applies `[HOST]:PORT[/PROTOCOL]`.
    fn listen(&mut self, address: &str, proxy: &Proxy) -> Option<()> {
        let (address, protocol) = match address.strip_suffix("/udp") {
            Some(address) => (address, Protocol::Udp),
            None => (address.trim_end_matches("/tcp"), Protocol::Tcp),
        };
        let (host, port) = address.rsplit_once(':')?;
        let number = port.parse().ok()?;
        self.port = is_any_address(host).then_some((number, protocol));
        if protocol == Protocol::Tcp {
            self.reach = if is_any_address(host) { proxy.reach(number) } else { Reach::Restricted };
            self.is_for_https = port.ends_with("443");
        }
        Some(())
    }
}

impl LabelProvider {
    fn new(name: &str) -> Self {
        LabelProvider { exposes_by_default: true, constraint: None, is_swarm: name == "swarm" }
    }

    /// `None` if the option has no translation.
    fn set(&mut self, path: &[&str], value: &str, key: &Key) -> Option<()> {
        match path {
            [] if is_enabled(value) => {}
            ["exposedbydefault"] => self.exposes_by_default = is_true(value),
            ["swarmmode"] => self.is_swarm = is_true(value),
            ["constraints"] => {
                let (function, arguments) = rule::call(value)?;
                if function != "Label" {
                    return None;
                }
                let [name, value] = arguments[..] else { return None };
                self.constraint = Some((name.into(), value.into()));
            }
            ["defaultrule"] => key.warn("ignored: a service without a rule is not published"),
            // These concern only how Traefik finds the containers.
            ["network" | "watch" | "endpoint" | "usebindportip" | "allowemptyservices"]
            | ["httpclienttimeout" | "refreshseconds" | "swarmmoderefreshseconds"] => {}
            _ => return None,
        }
        Some(())
    }
}

impl<'a> Options<'a> {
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
        let docker = LabelProvider { exposes_by_default: false, ..LabelProvider::new("docker") };
        let label_providers = [("docker".into(), docker)].into();
        Options { entry_points, label_providers, files: FileProvider::default() }
    }

    pub fn of(proxy: &Proxy, settings: Vec<Setting<'a>>) -> Self {
        let mut options = Options::default();
        for setting in settings {
            let key = setting.key.clone();
            if options.set(setting, proxy).is_none() {
                key.reject(UNTRANSLATED);
            }
        }
        if options.entry_points.is_empty() {
            options.entry_points.insert("http".into(), EntryPoint::new(proxy.reach(80), None));
        }
        let has_files = options.files.directory.is_some() || options.files.filename.is_some();
        if options.label_providers.is_empty() && !has_files {
            options.label_providers.insert("docker".into(), LabelProvider::new("docker"));
        }
        options
    }

    /// `None` if the option has no translation.
    fn set(&mut self, setting: Setting<'a>, proxy: &Proxy) -> Option<()> {
        let Setting { key, value, .. } = &setting;
        match Vec::from_iter(setting.name.to_ascii_lowercase().split('.'))[..] {
            ["entrypoints", name, ref rest @ ..] => {
                let new = EntryPoint::new(Reach::Unpublished, None);
                self.entry_points.entry(name.into()).or_insert(new).set(rest, value, key, proxy)?;
            }
            ["providers", name @ ("docker" | "swarm"), ref rest @ ..] => {
                let new = LabelProvider::new(name);
                self.label_providers.entry(name.into()).or_insert(new).set(rest, value, key)?;
            }
            ["providers", "file", "directory"] => self.files.directory = Some(setting),
            ["providers", "file", "filename"] => self.files.filename = Some(setting),
            ["providers", "file"] | ["providers", "file", "watch"] => {}
            ["providers", "providersthrottleduration"] => {}
            ["certificatesresolvers", _, "acme", "dnschallenge" | "caserver", ..] => {
                key.warn(OWN_ACME)
            }
            ["serverstransport", "insecureskipverify"] => {}
            ["serverstransport", "forwardingtimeouts" | "maxidleconnsperhost", ..] => {
                key.warn(OWN_TRANSPORT)
            }
            // A plugin acts only as a middleware, which is rejected.
            ["experimental", "plugins" | "localplugins" | "http3" | "fastproxy", ..] => {}
            // The rules that are translated mean the same in both.
            ["core", "defaultrulesyntax"] => {}
            ["certificatesresolvers" | "log" | "accesslog" | "api" | "ping", ..]
            | ["metrics" | "tracing" | "global", ..] => {}
            ["acme" | "docker" | "defaultentrypoints", ..] => key.reject(VERSION_1),
            // The section is empty.
            [_] if value.is_empty() => {}
            _ => return None,
        }
        Some(())
    }
}

/// Whether the value of a section turns it on. An empty mapping in a file does.
pub fn is_enabled(value: &str) -> bool {
    value.is_empty() || is_true(value)
}
