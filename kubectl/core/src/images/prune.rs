//! Removes the builds that nothing uses.

use super::catalog::{edit, read, stored_catalog};
use crate::client::Http;
use crate::context::Context;
use crate::error::Result;
use crate::scope::Scope;
use rkube_api::extensions::images::{Catalog, UsedImages};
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

/// Removes the builds that no pod, workload or rollout revision names. Returns their names, or else their digests.
pub async fn prune(ctx: &Context) -> Result<Vec<String>> {
    let stored = read(ctx).await?;
    let before = stored_catalog(stored.as_ref())?;
    let used = used_images(ctx.http().await?, &Scope::of(ctx).await?).await?;
    let unused = before.unused_builds(&used);
    let remove = |catalog: &mut Catalog| {
        for &digest in &unused {
            // An image that was built or named again meanwhile is about to be used.
            if labels(catalog, digest) == labels(&before, digest) {
                catalog.remove(digest);
            }
        }
    };
    edit(ctx, stored, remove).await?;
    let after = stored_catalog(read(ctx).await?.as_ref())?;
    let removed = unused.into_iter().filter(|digest| !after.images.contains_key(*digest));
    let removed = BTreeSet::from_iter(removed.flat_map(|digest| labels(&before, digest)));
    Ok(removed.into_iter().cloned().collect())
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
    Ok(used)
}
