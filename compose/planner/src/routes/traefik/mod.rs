//! Translates the configuration of Traefik 2 and 3: its labels, flags, variables and files.
//!
//! `sources` finds the static configuration and `options` translates it. That selects the labels and the files, which
//! `definitions` groups by name. `routers` turns those for HTTP into [`Router`]s, and `ports` the others into published ports.

mod backend;
mod definitions;
mod headers;
mod middlewares;
mod options;
mod ports;
mod routers;
mod sources;

use super::messages::SWARM_LABELS;
use super::mounted::Mounted;
use super::proxy::{Label, Labels, Proxy};
use super::router::Router;
use crate::Model;
use crate::model::Protocol;
use definitions::{Definitions, Origin};
use options::Options;
use ports::PortRouters;
use routers::HttpRouters;
use sources::Static;

/// Also adds the ports of TCP and UDP routers to the model's services.
pub fn translate<'a>(
    model: &mut Model,
    proxy: Option<&Proxy<'a>>,
    labels: &Labels<'a>,
) -> Vec<Router<'a>> {
    let mounted = proxy.map(|proxy| Mounted::of(model, proxy));
    let (options, of_files) = match proxy.zip(mounted.as_ref()) {
        Some((proxy, mounted)) => {
            let Static { settings, file } = sources::find_static(proxy, mounted);
            let options = Options::of(proxy, settings);
            let of_files = options.files.labels(proxy, mounted, file.as_ref());
            (options, of_files)
        }
        None => (Options::assumed(), Vec::new()),
    };
    // Without the whole configuration, the routers would report entry points and middlewares as unknown.
    let has_unread_file = |proxy: &Proxy| {
        ["volumes", "configs", "secrets"].iter().any(|list| proxy.key.at(list).is_rejected())
    };
    if proxy.is_some_and(has_unread_file) {
        return Vec::new();
    }
    let mut definitions = of_labels(model, proxy, labels, &options);
    of_files.iter().for_each(|label| definitions.add(label, Origin::Files));

    for (section, protocol) in
        [(&definitions.tcp, Protocol::Tcp), (&definitions.udp, Protocol::Udp)]
    {
        let ports = PortRouters { model, proxy, options: &options, section, protocol }.translate();
        for (name, port) in ports {
            if let Some(service) = model.services.get_mut(&name) {
                service.ports.push(port);
            }
        }
    }
    let mounted = mounted.as_ref();
    HttpRouters { model, options: &options, definitions: &definitions, mounted }.translate()
}

/// The definitions in the labels that the proxy's providers read.
fn of_labels<'l, 'a>(
    model: &Model,
    proxy: Option<&Proxy>,
    labels: &'l Labels<'a>,
    options: &Options,
) -> Definitions<'l, 'a> {
    let mut definitions = Definitions::default();
    for (labels, is_swarm) in [(&labels.of_containers, false), (&labels.for_swarm, true)] {
        let provider = options.label_providers.values().find(|p| p.is_swarm == is_swarm);
        for of_service in labels.chunk_by(|a, b| a.service == b.service) {
            let Label { key, service, .. } = &of_service[0];
            let service = model.services.get(service).or(proxy.map(|proxy| &proxy.service));
            match (provider, service) {
                (Some(provider), Some(service)) => {
                    let all = if is_swarm { &service.deploy.labels } else { &service.labels };
                    definitions.add_service(of_service, all, provider);
                }
                _ if proxy.is_none() => key.warn(SWARM_LABELS),
                _ => {
                    key.warn("ignored, as in Traefik: no provider of the proxy reads these labels")
                }
            }
        }
    }
    definitions
}
