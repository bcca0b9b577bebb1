//! Orders the builds of services whose images are made of each other. Pure.

use rkube_api::extensions::images::qualified;
use rkube_cli::error::{Error, Result};
use rkube_compose_planner::Model;
use std::collections::{BTreeMap, BTreeSet};

/// The services whose images a service's build has in its `additional_contexts`.
fn context_services<'a>(
    model: &'a Model,
    service: &str,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let contexts = model.services.get(service).and_then(|service| service.build.as_ref());
    let contexts = contexts.into_iter().flat_map(|build| build.additional_contexts.values());
    contexts.filter_map(|context| context.strip_prefix("service:"))
}

/// Adds the services whose images are the contexts of their builds.
pub fn with_contexts(model: &Model, mut services: BTreeSet<String>) -> BTreeSet<String> {
    let mut unvisited = Vec::from_iter(services.iter().cloned());
    while let Some(service) = unvisited.pop() {
        for base in context_services(model, &service) {
            let is_new = services.insert(base.to_owned());
            if is_new {
                unvisited.push(base.to_owned());
            }
        }
    }
    services
}

/// Groups builds so that each group needs only earlier ones. `base_images` has the images that each service's Dockerfile
/// reads. Dockerfiles that read each other's results get the images that exist already.
pub fn groups(
    model: &Model,
    base_images: &BTreeMap<String, Vec<String>>,
) -> Result<Vec<Vec<String>>> {
    let mut waiting = BTreeSet::from_iter(base_images.keys().map(String::as_str));
    let mut groups = Vec::new();
    while !waiting.is_empty() {
        let has_contexts =
            |service: &&str| !context_services(model, service).any(|base| waiting.contains(base));
        let possible = Vec::from_iter(waiting.iter().copied().filter(has_contexts));
        if possible.is_empty() {
            let services = Vec::from_iter(waiting).join(", ");
            return Err(Error::msg(format!(
                "the additional_contexts of these services form a cycle: {services}"
            )));
        }
        let image_of = |service: &str| qualified(&model.image_name(service));
        let unbuilt = BTreeSet::from_iter(waiting.iter().copied().map(image_of));
        let has_bases = |service: &&str| {
            let mut bases = base_images[*service].iter().map(|image| qualified(image));
            bases.all(|base| base == image_of(service) || !unbuilt.contains(&base))
        };
        let ready = Vec::from_iter(possible.iter().copied().filter(has_bases));
        let group = if ready.is_empty() { possible } else { ready };
        for service in &group {
            waiting.remove(service);
        }
        groups.push(group.into_iter().map(String::from).collect());
    }
    Ok(groups)
}
