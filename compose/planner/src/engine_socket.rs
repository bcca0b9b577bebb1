//! Advice for a service that mounts Docker's socket, which no node has.

use crate::model::Service;

const CONSOLE: &str = "remove the service, and use `rkubectl console`";
const UPDATES: &str =
    "remove the service, and update images with `rkubectl compose up --pull always`";
const PROXY: &str = "remove the service, and publish the others with `x-rkube: {domains, port}`";
const GENERAL: &str = "remove the mount if the program works without it, and otherwise the service";

/// By the last part of an image's repository.
const REMEDIES: [(&[&str], &str); 3] = [
    (&["portainer", "portainer-ce", "portainer-ee", "dozzle", "dockge"], CONSOLE),
    (&["watchtower"], UPDATES),
    (&["traefik", "caddy-docker-proxy", "nginx-proxy", "acme-companion", "docker-gen"], PROXY),
];

pub(crate) fn rejection(service: &Service) -> String {
    let is_known = |names: &[&str]| names.iter().any(|name| service.runs_image(name));
    let known = REMEDIES.iter().find(|(names, _)| is_known(names));
    let remedy = known.map_or(GENERAL, |(_, remedy)| remedy);
    format!("there is no Docker daemon whose socket could be mounted; {remedy}")
}
