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
mod messages;
mod mounted;
mod objects;
mod proxy;
mod router;
mod rule;
mod traefik;

pub use objects::has_exact_path;
pub(crate) use objects::service_ports;

use crate::Model;
use crate::model::route::{Paths, Route, Target, Tls};
use crate::model::{Service, is_engine_socket};
use crate::report::Key;
use messages::{OWN_CONFIGURATION, SWARM_LABELS};
use proxy::{Label, Labels, Proxy};
use rkube_api::extensions::acme::is_local;
use router::{Router, resolve};
use std::collections::BTreeSet;

/// The variable that enables the translation of labels whose proxy is in another project.
pub const PROXY_LABELS: &str = "RKUBE_PROXY_LABELS";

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
    key.warn(
        "left out: the built-in proxy serves its routes on ports 80 and 443, and obtains the certificates; \
         a change of its files, such as a removed user, applies only at the next `up`",
    );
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
