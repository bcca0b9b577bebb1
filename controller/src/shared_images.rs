//! The shared image controller: keeps two copies of each built or loaded image, and drops an image from the catalog
//! once it has had neither a name nor a workload for an hour. The agents then delete their copies.

use crate::context::Context;
use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{
    ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet,
};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{
    ConfigMap, Node, PodSpec, PodTemplateSpec, ReplicationController,
};
use kube::api::Patch;
use rkube_api::extensions::images::{CONFIG_MAP, Catalog, Entry, copy_path, digest_of};
use rkube_api::object::typed::is_node_ready;
use rkube_runtime::{
    ActError, Cached, Caches, Change, Controller, ObjectKey, Plan, Pod, Reconcile, Store, WorkQueue,
};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const NAME: &str = "shared-image-controller";
/// How long an image without a name or a workload is kept.
const UNUSED_LIFETIME: SignedDuration = SignedDuration::from_hours(1);
/// How often workloads are searched while an image has no name. Their events are too frequent to be triggers.
const USAGE_INTERVAL: Duration = Duration::from_secs(60);
/// How long a node may take to copy an image.
const COPY_TIMEOUT: Duration = Duration::from_secs(3600);
const WORKERS: usize = 3;

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
enum Key {
    Usage,
    /// The copies of the image with this digest.
    Copies(String),
}

enum View {
    /// The catalog, its ConfigMap, and the digests that workloads name; `None` until all are listed.
    Usage {
        map: Arc<ConfigMap>,
        catalog: Catalog,
        used: Option<BTreeSet<String>>,
    },
    Copies {
        entry: Entry,
        nodes: Vec<Arc<Node>>,
    },
}

#[derive(Debug, PartialEq)]
enum Action {
    /// Replace the catalog of the view.
    Write(Catalog),
    /// Copy the image to the first of these nodes that accepts it, and record that node.
    Copy(Vec<String>),
}

struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, now: Timestamp) -> Plan<Action> {
        let mut plan = Plan::none();
        match view {
            View::Usage { catalog, used, .. } => {
                let pruned = used.as_ref().map(|used| prune(catalog, used, now));
                plan.actions.extend(pruned.filter(|new| new != catalog).map(Action::Write));
                plan.recheck_after = has_unnamed(catalog).then_some(USAGE_INTERVAL);
            }
            View::Copies { entry, .. } if entry.unused_since.is_some() => {}
            View::Copies { entry, nodes } => {
                let placement = entry.placement(nodes.iter().map(Arc::as_ref));
                if placement.missing > 0 {
                    plan.push(Action::Copy(placement.candidates));
                }
            }
        }
        plan
    }
}

fn has_unnamed(catalog: &Catalog) -> bool {
    BTreeSet::from_iter(catalog.names.values()).len() < catalog.images.len()
}

/// Records since when each image is unused, and drops those that have expired.
fn prune(catalog: &Catalog, used: &BTreeSet<String>, now: Timestamp) -> Catalog {
    let named = BTreeSet::from_iter(catalog.names.values());
    let mut pruned = catalog.clone();
    pruned.images.retain(|digest, entry| {
        let is_unused = !named.contains(digest) && !used.contains(digest);
        entry.unused_since = is_unused.then(|| entry.unused_since.unwrap_or(now));
        entry.unused_since.is_none_or(|since| now.duration_since(since) < UNUSED_LIFETIME)
    });
    pruned
}

/// The digests in a pod's image names.
fn digests(spec: &PodSpec) -> impl Iterator<Item = String> {
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let volumes = spec.volumes.iter().flatten().filter_map(|volume| volume.image.as_ref());
    let images = containers.map(|c| &c.image).chain(volumes.map(|volume| &volume.reference));
    images.flatten().filter_map(|image| digest_of(image)).map(str::to_owned)
}

/// The digests that pods and templates name, including the revisions for a rollback. `None` until all are listed.
fn used_digests(caches: &Caches) -> Option<BTreeSet<String>> {
    fn listed<K: Cached>(caches: &Caches) -> Option<Vec<Arc<K>>> {
        let store = caches.store::<K>();
        store.is_synced().then(|| store.list())
    }
    let mut used = BTreeSet::new();
    for pod in listed::<Pod>(caches)? {
        used.extend(pod.spec.iter().flat_map(|spec| digests(spec)));
    }
    let mut add = |template: Option<&PodTemplateSpec>| {
        used.extend(template.iter().flat_map(|template| &template.spec).flat_map(digests));
    };
    for one in listed::<Deployment>(caches)? {
        add(Some(&one.spec.template));
    }
    for one in listed::<ReplicaSet>(caches)? {
        add(one.spec.template.as_ref());
    }
    for one in listed::<ReplicationController>(caches)? {
        add(one.spec.as_ref().and_then(|spec| spec.template.as_ref()));
    }
    for one in listed::<StatefulSet>(caches)? {
        add(Some(&one.spec.template));
    }
    for one in listed::<DaemonSet>(caches)? {
        add(Some(&one.spec.template));
    }
    for one in listed::<Job>(caches)? {
        add(one.spec.as_ref().map(|spec| &spec.template));
    }
    for one in listed::<CronJob>(caches)? {
        add(one.spec.job_template.spec.as_ref().map(|spec| &spec.template));
    }
    for one in listed::<ControllerRevision>(caches)? {
        let template = &one.data.0["spec"]["template"];
        add(PodTemplateSpec::deserialize(template).ok().as_ref());
    }
    Some(used)
}

struct SharedImages {
    ctx: Context,
    maps: Store<ConfigMap>,
    nodes: Store<Node>,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new(NAME, &ctx.metrics);
    let maps = ctx.caches.selected::<ConfigMap>(&format!("metadata.name={}", CONFIG_MAP.1));
    let nodes = ctx.caches.store::<Node>();
    maps.wait_synced().await;
    nodes.wait_synced().await;
    let stored = maps.clone();
    let all_keys = move || {
        let images = read(&stored).into_iter().flat_map(|(_, catalog)| catalog.images.into_keys());
        Vec::from_iter(images.map(Key::Copies).chain([Key::Usage]))
    };
    let on_change = all_keys.clone();
    queue.feed(&maps, move |_: &Change<ConfigMap>| on_change());
    queue.feed(&nodes, move |change: &Change<Node>| {
        let [was, is] = [&change.old, &change.new].map(|n| n.as_deref().is_some_and(is_node_ready));
        if was == is { Vec::new() } else { all_keys() }
    });
    ctx.run(SharedImages { ctx: ctx.clone(), maps, nodes }, queue, WORKERS).await;
}

fn read(maps: &Store<ConfigMap>) -> Option<(Arc<ConfigMap>, Catalog)> {
    let map = maps.named(CONFIG_MAP.0, CONFIG_MAP.1)?;
    let catalog = Catalog::read(&map).ok()?;
    Some((map, catalog))
}

impl SharedImages {
    /// Changes the catalog, provided that `map` is its latest version.
    async fn edit(
        &self,
        map: &ConfigMap,
        change: impl FnOnce(&mut Catalog),
    ) -> Result<(), ActError> {
        let Some(new) = Catalog::edit(Some(map), change)? else { return Ok(()) };
        let version = &map.metadata.resource_version;
        let patch = json!({"metadata": {"resourceVersion": version}, "data": new.data});
        let key = ObjectKey::new(CONFIG_MAP.0, CONFIG_MAP.1);
        self.ctx.client.patch::<ConfigMap>(&key, Patch::Merge(patch)).await?;
        Ok(())
    }

    async fn copy(&self, digest: &str, entry: &Entry, node: &str) -> Result<(), ActError> {
        let request =
            http::Request::put(copy_path(node, digest)).body(serde_json::to_vec(entry)?)?;
        tokio::time::timeout(COPY_TIMEOUT, self.ctx.client.kube().request_text(request)).await??;
        Ok(())
    }

    /// Records a new copy, and forgets those of deleted nodes.
    async fn record(&self, digest: &str, node: String) -> Result<(), ActError> {
        let key = ObjectKey::new(CONFIG_MAP.0, CONFIG_MAP.1);
        let Some(map) = self.ctx.client.get_live::<ConfigMap>(&key).await? else { return Ok(()) };
        self.edit(&map, |catalog| {
            if let Some(entry) = catalog.images.get_mut(digest) {
                entry.nodes.retain(|name| self.nodes.named("", name).is_some());
                entry.nodes.insert(node);
            }
        })
        .await
    }
}

#[async_trait]
impl Controller for SharedImages {
    type Key = Key;
    type Reconciler = Reconciler;

    fn name(&self) -> &'static str {
        NAME
    }

    fn reconciler(&self) -> &Reconciler {
        &Reconciler
    }

    fn view(&self, key: &Key) -> Option<View> {
        let (map, mut catalog) = read(&self.maps)?;
        Some(match key {
            Key::Usage => {
                let used = has_unnamed(&catalog).then(|| used_digests(&self.ctx.caches)).flatten();
                View::Usage { map, catalog, used }
            }
            Key::Copies(digest) => {
                View::Copies { entry: catalog.images.remove(digest)?, nodes: self.nodes.list() }
            }
        })
    }

    async fn act(&self, key: &Key, view: &View, action: Action) -> Result<(), ActError> {
        match (key, view, action) {
            (_, View::Usage { map, .. }, Action::Write(new)) => {
                self.edit(map, |old| *old = new).await
            }
            (Key::Copies(digest), View::Copies { entry, .. }, Action::Copy(candidates)) => {
                let mut failures = Vec::new();
                for node in candidates {
                    match self.copy(digest, entry, &node).await {
                        Ok(()) => return self.record(digest, node).await,
                        Err(error) => failures.push(format!("{node}: {error}")),
                    }
                }
                Err(format!("failed to copy the image: {}", failures.join("; ")).into())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;
    use serde_json::from_value;

    #[test]
    fn image_is_dropped_an_hour_after_its_last_name_and_workload() {
        let mut catalog = Catalog::default();
        for digest in ["used", "superseded", "named"] {
            catalog.publish(digest, &Entry::default(), &["app".to_owned()]);
        }
        let used = BTreeSet::from(["used".to_owned()]);
        let marked = prune(&catalog, &used, at(0));
        assert_eq!(prune(&marked, &used, at(3599)), marked);
        let expired = prune(&marked, &used, at(3600));
        assert_eq!(Vec::from_iter(expired.images.keys()), ["named", "used"]);
        let used_again = BTreeSet::from(["used", "superseded"].map(str::to_owned));
        assert_eq!(prune(&marked, &used_again, at(3600)), catalog);
    }

    #[test]
    fn nothing_is_dropped_before_all_workloads_are_listed() {
        let entry = Entry { unused_since: Some(at(0)), ..Entry::default() };
        let catalog = Catalog { images: [("old".into(), entry)].into(), ..Catalog::default() };
        let view = View::Usage { map: Arc::default(), catalog, used: None };
        let plan = Reconciler.reconcile(&view, at(9999));
        assert_eq!(plan, Plan { actions: Vec::new(), recheck_after: Some(USAGE_INTERVAL) });
    }

    #[test]
    fn templates_and_revisions_use_their_digests() {
        let template = |digest: &str| {
            let containers = [json!({"name": "c", "image": format!("rkube.local/app@{digest}")})];
            json!({"spec": {"containers": containers}})
        };
        let caches = Caches::offline();
        let spec = json!({"replicas": 0, "selector": {}, "template": template("stopped")});
        let set = json!({"metadata": {"name": "a"}, "spec": spec});
        caches.store::<ReplicaSet>().apply(from_value(set).unwrap());
        let data = json!({"spec": {"template": template("earlier")}});
        let revision = json!({"metadata": {"name": "a"}, "revision": 1, "data": data});
        caches.store::<ControllerRevision>().apply(from_value(revision).unwrap());
        assert_eq!(Vec::from_iter(used_digests(&caches).unwrap()), ["earlier", "stopped"]);
    }
}
