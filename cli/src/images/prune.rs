//! Removes the builds that nothing uses.

use super::Namespaces;
use super::catalog::{edit, read, stored_catalogs};
use crate::client::{Http, query};
use crate::context::Context;
use crate::error::Result;
use crate::scope::Scope;
use rkube_api::extensions::compose::releases::{self, Summary};
use rkube_api::extensions::images::{Catalog, Catalogs, UsedImages};
use rkube_api::meta::ACCEPT_METADATA;
use rkube_api::object::{containers, list, text};
use std::collections::BTreeSet;

/// The API prefix and the resource of everything that has a pod spec, with the place of that spec.
const POD_SPECS: [(&str, &str, &str); 9] = [
    ("api/v1", "pods", "/spec"),
    ("api/v1", "replicationcontrollers", "/spec/template/spec"),
    ("apis/apps/v1", "controllerrevisions", "/data/spec/template/spec"),
    ("apis/apps/v1", "daemonsets", "/spec/template/spec"),
    ("apis/apps/v1", "deployments", "/spec/template/spec"),
    ("apis/apps/v1", "replicasets", "/spec/template/spec"),
    ("apis/apps/v1", "statefulsets", "/spec/template/spec"),
    ("apis/batch/v1", "cronjobs", "/spec/jobTemplate/spec/template/spec"),
    ("apis/batch/v1", "jobs", "/spec/template/spec"),
];

/// Removes the builds that no pod, workload, rollout revision or Compose release names. Returns their names, or else their digests.
pub async fn prune(
    ctx: &Context,
    is_selected: impl Fn(UnusedBuild) -> bool,
) -> Result<Vec<String>> {
    let stored = read(ctx).await?;
    let before = stored_catalogs(stored.as_ref())?;
    let used = used_images(ctx.http().await?, &Scope::of(ctx).await?).await?;
    let trusted = Namespaces::of(ctx).await?.trusted();
    let mut unused = Vec::new();
    for (owner, catalog) in before.iter() {
        if owner.is_none_or(|owner| {
            trusted.preferred.iter().chain(&trusted.lenders).any(|name| name == owner)
        }) {
            unused.extend(
                catalog
                    .unused_builds(&used)
                    .into_iter()
                    .filter(|digest| is_selected(UnusedBuild::of(catalog, digest)))
                    .map(|digest| (owner, digest, labels(catalog, digest))),
            );
        }
    }
    let remove = |catalogs: &mut Catalogs| {
        for (owner, digest, old_labels) in &unused {
            let catalog = catalogs.entry(*owner);
            // An image that was built or named again meanwhile is about to be used.
            if labels(catalog, digest) == *old_labels {
                catalog.remove(digest);
            }
        }
    };
    edit(ctx, stored, remove).await?;
    let mut after = stored_catalogs(read(ctx).await?.as_ref())?;
    unused.retain(|(owner, digest, _)| !after.entry(*owner).images.contains_key(*digest));
    let removed = BTreeSet::from_iter(unused.into_iter().flat_map(|(.., labels)| labels));
    Ok(removed.into_iter().cloned().collect())
}

/// What [`prune`] knows about a build that it could remove.
pub struct UnusedBuild {
    pub has_name: bool,
    pub built: Option<jiff::Timestamp>,
}

impl UnusedBuild {
    fn of(catalog: &Catalog, digest: &str) -> Self {
        let has_name = catalog.names.values().any(|named| named == digest);
        UnusedBuild { has_name, built: catalog.images.get(digest).and_then(|entry| entry.built) }
    }
}

/// The names of an image, or else its digest.
fn labels<'a>(catalog: &'a Catalog, digest: &'a String) -> Vec<&'a String> {
    let names = catalog.names.iter().filter(|(_, named)| *named == digest);
    let names = Vec::from_iter(names.map(|(name, _)| name));
    if names.is_empty() { vec![digest] } else { names }
}

async fn used_images(http: &Http, scope: &Scope) -> Result<UsedImages> {
    let namespace = scope.namespace().map(|name| format!("namespaces/{name}/")).unwrap_or_default();
    let mut used = UsedImages::default();
    for (api, resource, pointer) in POD_SPECS {
        let objects = http.get(&format!("/{api}/{namespace}{resource}")).await?;
        for spec in list(&objects["items"]).iter().filter_map(|object| object.pointer(pointer)) {
            containers(spec).for_each(|container| used.add(text(&container["image"])));
            let volumes = list(&spec["volumes"]).iter();
            volumes
                .filter_map(|volume| volume["image"]["reference"].as_str())
                .for_each(|image| used.add(image));
        }
    }
    let releases = query(&[("labelSelector", releases::LABEL.to_owned())]);
    let releases =
        http.get_as(&format!("/api/v1/{namespace}configmaps{releases}"), ACCEPT_METADATA).await?;
    // Any user can create such a ConfigMap, so a malformed one must not stop the commands of others.
    for summary in list(&releases["items"]).iter().filter_map(Summary::of).flatten() {
        summary.images.iter().for_each(|image| used.add(image));
    }
    Ok(used)
}
