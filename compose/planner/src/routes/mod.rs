//! Publishes services through the built-in proxy: those with `x-rkube`, and those with the labels of a proxy that
//! would need Docker's socket.
//!
//! Labels yield [`Router`]s, which overlap and have priorities. [`resolve`] reduces them to one [`Route`] for each
//! host and path, because an Ingress has one rule for HTTP and HTTPS, and the longest path wins. Whatever might restrict
//! access and has no translation is rejected.

mod annotations;
mod caddy;
mod caddy_site;
mod extension;
mod mounted;
mod objects;
mod rule;
mod traefik;

pub use objects::has_exact_path;
pub(crate) use objects::service_ports;

use crate::Model;
use crate::model::route::{Dialect, Paths, Protocol, Route, Target, Tls};
use crate::model::{NetworkMode, Service, is_engine_socket};
use crate::report::Key;
use rkube_api::extensions::acme::is_local;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The variable that enables the translation of labels whose proxy is in another project.
pub const PROXY_LABELS: &str = "RKUBE_PROXY_LABELS";

const UNTRANSLATED: &str = "the built-in proxy has no equivalent; remove it if no access depends on it, or describe the route in `x-rkube`";
const OWN_CONFIGURATION: &str = "the proxy's own configuration is not translated, and may restrict access; use flags and labels, or `x-rkube`";
const OWN_ACME: &str = "ignored: the ConfigMap kube-system/acme selects the CA and the challenge";
const OWN_TLS: &str = "ignored: the built-in proxy accepts TLS 1.2 and 1.3, with its own ciphers";
const SWARM_LABELS: &str =
    "the labels of a proxy for Swarm publish nothing; move them to the service's `labels`";
const NOT_PUBLIC: &str = "the built-in proxy would expose this on ports 80 and 443 of all addresses; use those, or remove it";

/// A rule for either HTTP or HTTPS.
#[derive(Clone)]
struct Router<'a> {
    key: Key<'a>,
    dialect: Dialect,
    host: String,
    paths: Paths,
    priority: i64,
    tls: Option<Tls>,
    /// `None` redirects to HTTPS.
    target: Option<Target>,
}

/// A label of a service, or the same setting in a file of Traefik.
struct Label<'a> {
    key: Key<'a>,
    /// The name of the service, or the absolute path of the file.
    service: String,
    name: String,
    value: String,
}

/// The labels for one kind of proxy, in the order of their services.
#[derive(Default)]
struct Labels<'a> {
    of_containers: Vec<Label<'a>>,
    /// Those of `deploy.labels`.
    for_swarm: Vec<Label<'a>>,
}

/// The service that the built-in proxy replaces.
struct Proxy<'a> {
    key: Key<'a>,
    service: Service,
}

/// Who can connect to a port of a proxy.
#[derive(Clone, Copy, PartialEq)]
enum Reach {
    Public,
    /// It is published on one address or an unusual port, which may be how access is restricted.
    Restricted,
    Unpublished,
}

impl Proxy<'_> {
    fn reach(&self, port: u16) -> Reach {
        let is_usual = |port: &str| ["80", "443"].contains(&port);
        let entries = self.service.ports.iter().filter(|entry| entry.target == port);
        let mut bindings = Vec::from_iter(
            entries.map(|entry| (entry.host_ip.as_deref(), entry.published.as_deref())),
        );
        bindings.extend((self.service.network_mode() == NetworkMode::Host).then_some((None, None)));
        let is_public = bindings.iter().any(|(address, published)| {
            address.is_none_or(is_any_address)
                && (is_usual(&port.to_string()) || published.is_some_and(is_usual))
        });
        match bindings[..] {
            [] => Reach::Unpublished,
            _ if is_public => Reach::Public,
            _ => Reach::Restricted,
        }
    }
}

/// Directs a target to the server of a URL. `None` unless that is a service of the project.
fn set_server(model: &Model, target: &mut Target, url: &str) -> Option<()> {
    let url = rule::Url::parse(url).filter(|url| ["", "/"].contains(&url.rest))?;
    target.service = model.service_at(url.host)?.into();
    target.port = Some(url.port);
    target.protocol = if url.scheme == "https" { Protocol::Https } else { Protocol::Http };
    Some(())
}

fn is_any_address(text: &str) -> bool {
    text.is_empty()
        || text.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
}

type Translate = for<'a> fn(&mut Model, Option<&Proxy<'a>>, &Labels<'a>) -> Vec<Router<'a>>;

/// Each proxy's image, the first word of its labels, and their translation.
const DIALECTS: [(&str, &str, Translate); 2] =
    [("traefik", "traefik", traefik::translate), ("caddy-docker-proxy", "caddy", caddy::translate)];

/// Sets the model's routes, and removes the proxies and the labels that they replace.
pub(crate) fn read(model: &mut Model, has_external_proxy: bool, root: &Key) {
    let services = root.at("services");
    let mut routers = Vec::new();
    let mut proxies = Vec::new();
    for (image, word, translate) in DIALECTS {
        let is_own = |label: &str| {
            label.split(['.', '_']).next().is_some_and(|first| first.eq_ignore_ascii_case(word))
        };
        let mut labels = Labels::default();
        for (name, service) in &model.services {
            let key = services.at(name);
            for (all, key, own) in [
                (&service.labels, key.at("labels"), &mut labels.of_containers),
                (&service.deploy.labels, key.at("deploy").at("labels"), &mut labels.for_swarm),
            ] {
                own.extend(all.iter().filter(|(label, _)| is_own(label)).map(|(label, value)| {
                    Label {
                        key: key.at(label),
                        service: name.clone(),
                        name: label.clone(),
                        value: value.trim().into(),
                    }
                }));
            }
        }
        let proxy = take_proxy(model, image, &services);
        if proxy.is_some() || has_external_proxy {
            routers.extend(translate(model, proxy.as_ref(), &labels));
            for service in model.services.values_mut() {
                service.labels.retain(|label, _| !is_own(label));
                service.deploy.labels.retain(|label, _| !is_own(label));
            }
        } else {
            if let Some(label) = labels.of_containers.first() {
                label.key.warn(format!("the labels of {image} publish nothing; to translate them, use `compose --proxy-labels`"));
            }
            labels.for_swarm.iter().for_each(|label| label.key.warn(SWARM_LABELS));
        }
        proxies.extend(proxy);
    }
    model.routes = merge(model, routers, &services);
    for proxy in &proxies {
        warn_about_aliases(proxy, &model.routes);
    }
}

/// Combines the routers of labels with the routes of `x-rkube`.
///
/// A domain with nothing but a port is a router of the lowest priority. Any other route of `x-rkube` cannot share its host
/// with labels, because one side's guard could lose against the other.
fn merge<'a>(model: &Model, mut routers: Vec<Router<'a>>, services: &Key<'a>) -> Vec<Route> {
    let labeled_hosts = BTreeSet::from_iter(
        routers.iter().filter(|router| router.target.is_some()).map(|router| router.host.clone()),
    );
    let mut own = Vec::new();
    for (name, service) in &model.services {
        for (key, route) in
            extension::routes(name, &service.extension, &services.at(name).at("x-rkube"))
        {
            let plain =
                Target { service: name.clone(), port: route.target.port, ..Target::default() };
            if route.paths == Paths::default() && route.tls.is_some() && route.target == plain {
                let Route { dialect, host, paths, tls, .. } = route;
                routers.push(Router {
                    key,
                    dialect,
                    host,
                    paths,
                    priority: 0,
                    tls,
                    target: Some(plain),
                });
            } else if labeled_hosts.contains(&route.host) || labeled_hosts.contains("") {
                key.reject(format!(
                    "the labels of a proxy also route {}; describe it in only one way",
                    route.host
                ));
            } else {
                own.push((key, route));
            }
        }
    }
    let mut routes = resolve(&routers);
    for (key, route) in own {
        if routes.iter().any(|other| (&other.host, &other.paths) == (&route.host, &route.paths)) {
            key.reject(format!("{}{} has another route; remove one", route.host, route.paths));
        }
        routes.push(route);
    }
    routes
}

/// Containers resolve the hosts with automatic certificates. No other name of a proxy that is left out remains.
fn warn_about_aliases(proxy: &Proxy, routes: &[Route]) {
    let resolves = |alias: &str| {
        let is_trusted = |route: &&Route| {
            route.tls.is_some_and(|tls| tls == Tls::Automatic || is_local(&route.host))
        };
        routes.iter().filter(is_trusted).any(|route| route.host.eq_ignore_ascii_case(alias))
    };
    for (network, attachment) in &proxy.service.networks {
        let aliases = attachment.iter().flat_map(|attachment| &attachment.aliases);
        for alias in aliases.filter(|alias| !resolves(alias)) {
            let key = proxy.key.at("networks").at(network).at("aliases");
            key.warn(format!("ignored: {alias:?} does not lead to the built-in proxy, because it has no automatic certificate"));
        }
    }
}

/// Removes the first service that runs `image` with Docker's socket. A second one is rejected for that mount.
fn take_proxy<'a>(model: &mut Model, image: &str, services: &Key<'a>) -> Option<Proxy<'a>> {
    let is_proxy = |service: &Service| {
        service.runs_image(image)
            && service
                .volumes
                .iter()
                .flat_map(|mount| &mount.source)
                .any(|path| is_engine_socket(path))
    };
    let name = model.services.iter().find(|(_, service)| is_proxy(service))?.0.clone();
    let key = services.at(&name);
    let service = model.services.remove(&name)?;
    model.services.values_mut().for_each(|other| _ = other.depends_on.remove(&name));
    // Its fixed addresses no longer matter. Any other key that is rejected might configure it.
    key.at("networks").withdraw();
    key.warn("left out: the built-in proxy serves its routes on ports 80 and 443, and obtains the certificates");
    let custom = [
        ("build", service.build.is_some()),
        ("entrypoint", service.entrypoint.is_some()),
        ("volumes_from", !service.volumes_from.is_empty()),
    ];
    for (name, _) in custom.iter().filter(|(_, is_set)| *is_set) {
        key.at(name).reject(OWN_CONFIGURATION);
    }
    Some(Proxy { key, service })
}

fn resolve(routers: &[Router]) -> Vec<Route> {
    let mut routes = Vec::new();
    for host in BTreeSet::from_iter(routers.iter().map(|router| &router.host)) {
        let matching =
            routers.iter().filter(|router| router.host == *host || router.host.is_empty());
        for paths in BTreeSet::from_iter(matching.clone().map(|router| &router.paths)) {
            let [plain, secure] = [false, true].map(|has_tls| {
                winner(
                    matching
                        .clone()
                        .filter(|r| r.tls.is_some() == has_tls && r.paths.includes(paths)),
                )
            });
            let Some(chosen) = secure.or(plain) else { continue };
            let Some(target) = chosen.target.clone() else {
                let problem =
                    format!("{host}{paths} is redirected to HTTPS, for which it has no route");
                // Without the redirect, another route of the host could get the requests.
                let is_host_served = matching.clone().any(|router| router.target.is_some());
                match (host.is_empty() && paths.prefix.is_empty(), is_host_served) {
                    (true, _) => {}
                    (false, true) => chosen.key.reject(problem),
                    (false, false) => chosen.key.warn(format!("ignored: {problem}")),
                }
                continue;
            };
            let redirects = plain.is_none_or(|plain| plain.target != chosen.target);
            if let Some(plain) = plain.filter(|plain| redirects && plain.target.is_some()) {
                plain.key.warn(format!(
                    "{host}{paths} is redirected to HTTPS, because its route for HTTP differs"
                ));
            }
            routes.push(Route {
                dialect: chosen.dialect,
                host: host.clone(),
                paths: paths.clone(),
                target,
                tls: chosen.tls,
                redirects,
            });
        }
    }
    routes
}

/// The router with the highest priority.
fn winner<'r, 'a>(
    mut routers: impl Iterator<Item = &'r Router<'a>> + Clone,
) -> Option<&'r Router<'a>> {
    let best = routers.clone().max_by_key(|router| router.priority)?;
    if routers.any(|other| other.priority == best.priority && other.target != best.target) {
        best.key.reject(format!(
            "{}{} has another route of the same priority; remove one",
            best.host, best.paths
        ));
    }
    Some(best)
}
