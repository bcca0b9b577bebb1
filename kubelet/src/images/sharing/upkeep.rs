//! Keeps the node's copies and tags in line with the catalog.

use super::Result;
use crate::context::Context;
use crate::images::gc::uses_image;
use crate::pod::volumes;
use rkube_api::extensions::images::{
    COPY_REPOSITORY, Catalog, copy_name, digest_of, is_digest, repository,
};
use rkube_cri::oci::Descriptor;
use rkube_cri::store::ImageRecord;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// How often failed actions are repeated and lost copies are noticed.
const INTERVAL: Duration = Duration::from_secs(60);
/// How long a client has to add a new image to the catalog.
const UNPUBLISHED_LIFETIME: Duration = Duration::from_secs(3600);

#[derive(Debug, PartialEq)]
enum Action {
    /// Point a name to a copy.
    Tag(String, Descriptor),
    /// Delete a name that has moved from the copy with this digest to an image that the node lacks, or has expired.
    Untag(String, String),
    /// Delete the copy with this digest, unless a container uses it.
    Release(String),
    /// Download a copy that the catalog records for this node.
    Restore(String),
}

/// The catalog and the node's images.
struct View<'a> {
    node: &'a str,
    catalog: &'a Catalog,
    /// The catalog of the previous run.
    previous: &'a Catalog,
    records: &'a [ImageRecord],
}

fn plan(view: &View<'_>, now: SystemTime) -> Vec<Action> {
    let copies = view.records.iter().filter(|record| repository(&record.name) == COPY_REPOSITORY);
    let copies = BTreeMap::from_iter(copies.map(|copy| (&copy.target.digest, copy)));
    let tags = BTreeMap::from_iter(view.records.iter().map(|r| (&r.name, &r.target.digest)));
    let mut actions = Vec::new();
    for (name, digest) in &view.catalog.names {
        match (tags.get(name), copies.get(digest)) {
            (Some(current), _) if *current == digest => {}
            (_, Some(copy)) => actions.push(Action::Tag(name.clone(), copy.target.clone())),
            (Some(old), None) if copies.contains_key(old) => {
                actions.push(Action::Untag(name.clone(), (*old).clone()))
            }
            _ => {}
        }
    }
    // A tag would keep a build on the node forever, like an image that was loaded only there.
    for (&name, &digest) in &tags {
        let entry = view.catalog.images.get(digest).or(view.previous.images.get(digest));
        let is_built = entry.is_some_and(|entry| entry.built.is_some());
        let is_tag = digest_of(name).is_none() && !is_digest(name);
        if is_built && is_tag && !view.catalog.names.contains_key(name) {
            actions.push(Action::Untag(name.clone(), digest.clone()));
        }
    }
    for (&digest, copy) in &copies {
        let is_old = now.duration_since(copy.updated).is_ok_and(|age| age > UNPUBLISHED_LIFETIME);
        let was_listed = view.previous.images.contains_key(digest);
        if !view.catalog.images.contains_key(digest) && (was_listed || is_old) {
            actions.push(Action::Release(digest.clone()));
        }
    }
    for (digest, entry) in &view.catalog.images {
        if entry.nodes.contains(view.node)
            && entry.unused_since.is_none()
            && !copies.contains_key(digest)
        {
            actions.push(Action::Restore(digest.clone()));
        }
    }
    actions
}

/// Watches the catalog until dropped.
pub async fn watch(context: Arc<Context>) {
    context.images.sharing.catalog.run().await;
}

/// Follows the catalog until dropped. A cluster that has never shared an image causes no calls.
pub async fn run(context: Arc<Context>) {
    let follower = &context.images.sharing.catalog;
    let mut changes = follower.changes();
    let mut previous = Catalog::default();
    let mut is_in_use = false;
    loop {
        is_in_use |=
            changes.borrow_and_update().as_ref().is_some_and(|c| !c.merged().images.is_empty());
        if is_in_use && let Err(error) = synchronize(&context, &mut previous).await {
            tracing::warn!(%error, "failed to synchronize the shared images, will retry");
        }
        let _ = tokio::time::timeout(INTERVAL, changes.changed()).await;
    }
}

async fn synchronize(context: &Context, previous: &mut Catalog) -> Result<()> {
    let sharing = &context.images.sharing;
    // The catalog is read last, so that it is at least as new as the tags that pods have set.
    let records = sharing.store.images(&[]).await?;
    // A deleted catalog is not a request to delete every image.
    let Some(catalogs) = sharing.catalog.read().await? else { return Ok(()) };
    let catalog = catalogs.merged();
    let view = View { node: &sharing.node, catalog: &catalog, previous, records: &records };
    for action in plan(&view, SystemTime::now()) {
        if let Err(error) = execute(context, &catalog, &action).await {
            tracing::warn!(%error, ?action, "failed to update a shared image, will retry");
        }
        context.images.mark_changed();
    }
    *previous = catalog;
    Ok(())
}

async fn execute(context: &Context, catalog: &Catalog, action: &Action) -> Result<()> {
    let sharing = &context.images.sharing;
    match action {
        Action::Tag(name, target) => {
            let _guard = sharing.locks.acquire(name).await;
            sharing.set_name(name, target).await
        }
        Action::Untag(name, old) => {
            let _guard = sharing.locks.acquire(name).await;
            // A pod or an import may have moved the name meanwhile.
            if sharing.store.image(name).await?.is_some_and(|now| now.target.digest == *old) {
                sharing.store.delete_image(name).await?;
            }
            Ok(())
        }
        Action::Release(digest) => release(context, digest).await,
        Action::Restore(digest) => {
            let target = sharing.hold(digest, &catalog.images[digest]).await?;
            for (name, _) in Vec::from_iter(catalog.names.iter().filter(|name| name.1 == digest)) {
                let _guard = sharing.locks.acquire(name).await;
                sharing.set_name(name, &target).await?;
            }
            Ok(())
        }
    }
}

/// Deletes the names that contain a digest, and the image if it has no others. A tag keeps it as a loaded image.
async fn release(context: &Context, digest: &str) -> Result<()> {
    let sharing = &context.images.sharing;
    let runtime = &context.runtime;
    let _guard = sharing.locks.acquire(digest).await;
    let has_digest = |name: &String| digest_of(name) == Some(digest);
    if let Some(image) = runtime.image_status(&copy_name(digest)).await? {
        if runtime.list_containers().await?.iter().any(|container| uses_image(container, &image))
            || volumes::image::in_use(&context.config.pods_dir())
                .map_err(anyhow::Error::from)?
                .contains(&image.id)
        {
            return Ok(());
        }
        if image.tags.is_empty() && image.digests.iter().all(has_digest) {
            runtime.remove_image(&image.id).await?;
        }
    }
    for record in sharing.store.images(&[format!("target.digest=={digest}")]).await? {
        if has_digest(&record.name) {
            sharing.store.delete_image(&record.name).await?;
        }
    }
    tracing::info!(image = digest, "released an image that is no longer shared");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_api::extensions::images::Entry;

    const NOW: SystemTime = SystemTime::UNIX_EPOCH;

    fn record(name: &str, digest: &str) -> ImageRecord {
        let target = Descriptor::new("", digest.to_owned(), 1);
        ImageRecord { name: name.to_owned(), target, labels: BTreeMap::new(), updated: NOW }
    }

    fn copy(digest: &str) -> ImageRecord {
        record(&copy_name(digest), digest)
    }

    /// The digests `old` and `new`, which are on `holder`, and the name `app` for `new`.
    fn catalog(holder: &str) -> Catalog {
        let entry = Entry { nodes: [holder.to_owned()].into(), ..Entry::default() };
        let mut catalog = Catalog::default();
        for digest in ["old", "new"] {
            catalog.publish(digest, &entry, &["app".to_owned()]);
        }
        catalog
    }

    fn actions(catalog: &Catalog, records: &[ImageRecord]) -> Vec<Action> {
        plan(&View { node: "n", catalog, previous: catalog, records }, NOW)
    }

    #[test]
    fn tag_follows_the_catalog_or_is_deleted() {
        let catalog = catalog("other");
        let stale = record("app", "old");
        let moved = Action::Tag("app".into(), copy("new").target);
        assert_eq!(actions(&catalog, &[stale.clone(), copy("old"), copy("new")]), [moved]);
        assert_eq!(
            actions(&catalog, &[stale, copy("old")]),
            [Action::Untag("app".into(), "old".into())]
        );
        assert_eq!(actions(&catalog, &[record("app", "new"), copy("new")]), []);
        assert_eq!(actions(&catalog, &[record("app", "pulled")]), []);
    }

    #[test]
    fn tag_that_the_catalog_lacks_is_deleted_only_from_a_build() {
        let mut catalog = catalog("other");
        let records = [record("expired", "old"), copy("old")];
        assert_eq!(actions(&catalog, &records), []);
        catalog.images.get_mut("old").unwrap().built = Some(jiff::Timestamp::UNIX_EPOCH);
        assert_eq!(actions(&catalog, &records), [Action::Untag("expired".into(), "old".into())]);
    }

    #[test]
    fn recorded_copy_is_restored_unless_the_image_is_unused() {
        let mut catalog = catalog("n");
        catalog.images.get_mut("old").unwrap().unused_since = Some(jiff::Timestamp::UNIX_EPOCH);
        assert_eq!(actions(&catalog, &[]), [Action::Restore("new".into())]);
    }

    #[test]
    fn copy_is_released_only_after_the_catalog_dropped_it_or_never_listed_it() {
        let listed = catalog("other");
        let empty = Catalog::default();
        let records = [copy("old")];
        let plan = |catalog, previous, now| {
            plan(&View { node: "n", catalog, previous, records: &records }, now)
        };
        let released = [Action::Release("old".into())];
        let later = NOW + 2 * UNPUBLISHED_LIFETIME;
        assert_eq!(plan(&listed, &listed, later), []);
        assert_eq!(plan(&empty, &listed, NOW), released);
        assert_eq!(plan(&empty, &empty, NOW), []);
        assert_eq!(plan(&empty, &empty, later), released);
    }
}
