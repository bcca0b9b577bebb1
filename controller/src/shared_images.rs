//! The shared image controller: keeps two copies of each built or loaded image, and drops an image from the catalog
//! once it has had neither a name nor a workload for an hour. The agents then delete their copies.
//!
//! It also removes the names of expired builds, and the catalog of a namespace that is deleted.

use crate::context::Context;
use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{
    ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet,
};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{
    ConfigMap, Namespace, Node, ObjectReference, PodSpec, PodTemplateSpec, ReplicationController,
};
use kube::api::{ObjectMeta, Patch};
use rkube_api::extensions::compose::releases::{self, Summary};
use rkube_api::extensions::images::{
    Budget, CONFIG_MAP, Catalog, Catalogs, Entry, UsedImages, copy_path,
};
use rkube_api::object::typed::{annotation, is_node_ready};
use rkube_api::quantity::Quantity;
use rkube_runtime::{
    ActError, Cached, Caches, Change, Controller, EventType, ObjectKey, Plan, Pod, Reconcile,
    Recorder, Store, WorkQueue,
};
use serde::Deserialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const NAME: &str = "shared-image-controller";
/// How long an image without a name or a workload is kept.
const UNUSED_LIFETIME: SignedDuration = SignedDuration::from_hours(1);
/// How often workloads are searched while an image can expire. Their events are too frequent to be triggers.
const USAGE_INTERVAL: Duration = Duration::from_secs(60);
/// How long a node may take to copy an image.
const COPY_TIMEOUT: Duration = Duration::from_secs(3600);
/// Superseded builds may occupy this fraction of the smallest node's disk.
const DISK_DIVISOR: u64 = 10;
/// How many superseded builds one catalog, and all together, may have. The catalogs share one ConfigMap.
const MAX_BUILDS_OF_CATALOG: usize = 100;
const MAX_BUILDS: usize = 500;
const WORKERS: usize = 3;

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
enum Key {
    Usage,
    /// The copies of an image in the catalog of a namespace, or else in that of the cluster.
    Copies {
        namespace: Option<String>,
        digest: String,
    },
}

/// The images that workloads name.
#[derive(Default)]
struct Usage {
    everywhere: UsedImages,
    by_namespace: BTreeMap<String, UsedImages>,
}

enum View {
    Usage {
        map: Arc<ConfigMap>,
        catalogs: Catalogs,
        /// The namespaces that have a catalog, and are terminating or gone.
        deleted: Vec<String>,
        /// `None` until all workloads are listed.
        used: Option<Usage>,
        /// The size of the smallest node's disk, if a node reports one.
        disk_bytes: Option<u64>,
    },
    Copies {
        entry: Entry,
        nodes: Vec<Arc<Node>>,
    },
}

#[derive(Debug, PartialEq)]
enum Action {
    /// Replace the catalogs of the view.
    Write(Catalogs),
    /// Record an event about a name that has expired in the catalog of a namespace, or else in that of the cluster.
    ReportExpiry { namespace: Option<String>, name: String },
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
            View::Usage { catalogs, deleted, used, disk_bytes, .. } => {
                let mut pruned = catalogs.clone();
                pruned.namespaces.retain(|name, _| !deleted.contains(name));
                if let Some(used) = used {
                    let budget = budget(catalogs, *disk_bytes);
                    pruned.cluster = prune(&pruned.cluster, &used.everywhere, budget, now);
                    for (name, catalog) in &mut pruned.namespaces {
                        let none = UsedImages::default();
                        *catalog = prune(
                            catalog,
                            used.by_namespace.get(name).unwrap_or(&none),
                            budget,
                            now,
                        );
                    }
                }
                if pruned != *catalogs {
                    let reports = expiries(catalogs, &pruned);
                    plan.push(Action::Write(pruned));
                    plan.actions.extend(reports);
                }
                plan.recheck_after = can_expire(catalogs).then_some(USAGE_INTERVAL);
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

/// Whether an image has no name, or may lose it.
fn can_expire(catalogs: &Catalogs) -> bool {
    catalogs.iter().any(|(_, catalog)| {
        let has_unnamed = BTreeSet::from_iter(catalog.names.values()).len() < catalog.images.len();
        has_unnamed || !catalog.superseded_names().is_empty()
    })
}

/// The equal share of each catalog that has superseded builds, so that no namespace can displace those of another.
fn budget(catalogs: &Catalogs, disk_bytes: Option<u64>) -> Budget {
    let claimants = catalogs.iter().filter(|(_, catalog)| !catalog.superseded_names().is_empty());
    let shares = claimants.count().max(1);
    Budget {
        bytes: disk_bytes.map_or(u64::MAX, |bytes| bytes / DISK_DIVISOR / shares as u64),
        builds: MAX_BUILDS_OF_CATALOG.min(MAX_BUILDS / shares),
    }
}

fn disk_bytes(node: &Node) -> Option<u64> {
    let capacity = node.status.as_ref()?.capacity.as_ref()?.get("ephemeral-storage")?;
    Quantity::parse(&capacity.0).ok()?.value().try_into().ok()
}

/// Reports the names that the remaining catalogs have lost.
fn expiries(before: &Catalogs, after: &Catalogs) -> Vec<Action> {
    let mut reports = Vec::new();
    for (namespace, left) in after.iter() {
        let old = namespace.map_or(&before.cluster, |name| &before.namespaces[name]);
        for name in old.names.keys().filter(|name| !left.names.contains_key(*name)) {
            let namespace = namespace.map(String::from);
            reports.push(Action::ReportExpiry { namespace, name: name.clone() });
        }
    }
    reports
}

/// Removes expired names, records which builds are used and since when each image is not, and drops those that have expired.
fn prune(catalog: &Catalog, used: &UsedImages, budget: Budget, now: Timestamp) -> Catalog {
    let expired = catalog.expired_names(used, budget, now);
    let unused_builds = catalog.unused_builds(used);
    let mut pruned = catalog.clone();
    pruned.names.retain(|name, _| !expired.contains(name));
    let named = BTreeSet::from_iter(pruned.names.values());
    pruned.images.retain(|digest, entry| {
        entry.was_used |= entry.built.is_some() && !unused_builds.contains(digest);
        let is_unused = !named.contains(digest) && !used.contains(digest);
        entry.unused_since = is_unused.then(|| entry.unused_since.unwrap_or(now));
        entry.unused_since.is_none_or(|since| now.duration_since(since) < UNUSED_LIFETIME)
    });
    pruned
}

impl Usage {
    /// Adds the images of an object's pod spec.
    fn add(&mut self, object: &ObjectMeta, spec: Option<&PodSpec>) {
        let Some(spec) = spec else { return };
        let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let volumes = spec.volumes.iter().flatten().filter_map(|volume| volume.image.as_ref());
        let images = containers.map(|c| &c.image).chain(volumes.map(|volume| &volume.reference));
        self.add_images(object, images.flatten());
    }

    fn add_images<'a>(&mut self, object: &ObjectMeta, images: impl Iterator<Item = &'a String>) {
        let namespace = object.namespace.clone().unwrap_or_default();
        let in_namespace = self.by_namespace.entry(namespace).or_default();
        for image in images {
            in_namespace.add(image);
            self.everywhere.add(image);
        }
    }
}

/// The images that pods and templates name, including the revisions and the Compose releases for a rollback. `None` until all are listed.
fn usage(caches: &Caches) -> Option<Usage> {
    fn listed<K: Cached>(caches: &Caches) -> Option<Vec<Arc<K>>> {
        let store = caches.store::<K>();
        store.is_synced().then(|| store.list())
    }
    let mut used = Usage::default();
    for pod in listed::<Pod>(caches)? {
        used.add(&pod.metadata, pod.spec.as_deref());
    }
    let mut add = |object: &ObjectMeta, template: Option<&PodTemplateSpec>| {
        used.add(object, template.and_then(|template| template.spec.as_ref()));
    };
    for one in listed::<Deployment>(caches)? {
        add(&one.metadata, Some(&one.spec.template));
    }
    for one in listed::<ReplicaSet>(caches)? {
        add(&one.metadata, one.spec.template.as_ref());
    }
    for one in listed::<ReplicationController>(caches)? {
        add(&one.metadata, one.spec.as_ref().and_then(|spec| spec.template.as_ref()));
    }
    for one in listed::<StatefulSet>(caches)? {
        add(&one.metadata, Some(&one.spec.template));
    }
    for one in listed::<DaemonSet>(caches)? {
        add(&one.metadata, Some(&one.spec.template));
    }
    for one in listed::<Job>(caches)? {
        add(&one.metadata, one.spec.as_ref().map(|spec| &spec.template));
    }
    for one in listed::<CronJob>(caches)? {
        add(&one.metadata, one.spec.job_template.spec.as_ref().map(|spec| &spec.template));
    }
    for one in listed::<ControllerRevision>(caches)? {
        let template = &one.data.0["spec"]["template"];
        add(&one.metadata, PodTemplateSpec::deserialize(template).ok().as_ref());
    }
    let releases = caches.labeled::<ConfigMap>(releases::LABEL);
    for one in releases.is_synced().then(|| releases.list())? {
        // Any user can create such a ConfigMap, so a malformed one must not keep the builds of others.
        if let Ok(summary) =
            serde_json::from_str::<Summary>(annotation(&one.metadata, releases::SUMMARY))
        {
            used.add_images(&one.metadata, summary.images.iter());
        }
    }
    Some(used)
}

struct SharedImages {
    ctx: Context,
    maps: Store<ConfigMap>,
    nodes: Store<Node>,
    namespaces: Store<Namespace>,
    events: Recorder,
}

/// Runs the controller until the future is dropped.
pub(crate) async fn start(ctx: Context) {
    let queue = WorkQueue::new(NAME, &ctx.metrics);
    let maps = ctx.caches.selected::<ConfigMap>(&format!("metadata.name={}", CONFIG_MAP.1));
    let nodes = ctx.caches.store::<Node>();
    let namespaces = ctx.caches.store::<Namespace>();
    maps.wait_synced().await;
    namespaces.wait_synced().await;
    nodes.wait_synced().await;
    let stored = maps.clone();
    let all_keys = move || {
        let mut keys = vec![Key::Usage];
        let catalogs = read(&stored).map(|(_, catalogs)| catalogs).unwrap_or_default();
        for (namespace, catalog) in catalogs.iter() {
            let key = |digest| Key::Copies { namespace: namespace.map(str::to_owned), digest };
            keys.extend(catalog.images.keys().cloned().map(key));
        }
        keys
    };
    let on_change = all_keys.clone();
    queue.feed(&maps, move |_: &Change<ConfigMap>| on_change());
    queue.feed(&nodes, move |change: &Change<Node>| {
        let [was, is] = [&change.old, &change.new].map(|n| n.as_deref().is_some_and(is_node_ready));
        if was == is { Vec::new() } else { all_keys() }
    });
    queue.feed(&namespaces, |_: &Change<Namespace>| vec![Key::Usage]);
    let events = ctx.recorder(NAME);
    ctx.run(SharedImages { ctx: ctx.clone(), maps, nodes, namespaces, events }, queue, WORKERS)
        .await;
}

fn read(maps: &Store<ConfigMap>) -> Option<(Arc<ConfigMap>, Catalogs)> {
    let map = maps.named(CONFIG_MAP.0, CONFIG_MAP.1)?;
    let catalogs = Catalogs::read(&map).ok()?;
    Some((map, catalogs))
}

impl SharedImages {
    /// Changes the catalogs, provided that `map` is their latest version.
    async fn edit(
        &self,
        map: &ConfigMap,
        change: impl FnOnce(&mut Catalogs),
    ) -> Result<(), ActError> {
        let Some(new) = Catalogs::edit(Some(map), change)? else { return Ok(()) };
        let version = &map.metadata.resource_version;
        let patch = json!({"metadata": {"resourceVersion": version}, "data": new.data});
        let key = ObjectKey::new(CONFIG_MAP.0, CONFIG_MAP.1);
        self.ctx.client.patch::<ConfigMap>(&key, Patch::Merge(patch)).await?;
        Ok(())
    }

    /// The cache may lack a namespace that has just been created.
    async fn confirm_deletion(&self, name: &str) -> Result<(), ActError> {
        let live = self.ctx.client.get_live::<Namespace>(&ObjectKey::new("", name)).await?;
        if live.is_some_and(|namespace| namespace.metadata.deletion_timestamp.is_none()) {
            return Err(format!("the cache is behind for the namespace {name}").into());
        }
        Ok(())
    }

    async fn copy(&self, digest: &str, entry: &Entry, node: &str) -> Result<(), ActError> {
        let request =
            http::Request::put(copy_path(node, digest)).body(serde_json::to_vec(entry)?)?;
        tokio::time::timeout(COPY_TIMEOUT, self.ctx.client.kube().request_text(request)).await??;
        Ok(())
    }

    /// Records a new copy, and forgets those of deleted nodes.
    async fn record(
        &self,
        namespace: Option<&str>,
        digest: &str,
        node: String,
    ) -> Result<(), ActError> {
        let key = ObjectKey::new(CONFIG_MAP.0, CONFIG_MAP.1);
        let Some(map) = self.ctx.client.get_live::<ConfigMap>(&key).await? else { return Ok(()) };
        self.edit(&map, |catalogs| {
            let catalog = catalogs.get_mut(namespace);
            if let Some(entry) = catalog.and_then(|catalog| catalog.images.get_mut(digest)) {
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
        let (map, mut catalogs) = read(&self.maps)?;
        Some(match key {
            Key::Usage => {
                let used = can_expire(&catalogs).then(|| usage(&self.ctx.caches)).flatten();
                let is_deleted = |name: &&String| {
                    let namespace = self.namespaces.named("", name);
                    namespace.is_none_or(|found| found.metadata.deletion_timestamp.is_some())
                };
                let deleted = catalogs.namespaces.keys().filter(is_deleted).cloned().collect();
                let disk_bytes = self.nodes.list().iter().filter_map(|node| disk_bytes(node)).min();
                View::Usage { map, catalogs, deleted, used, disk_bytes }
            }
            Key::Copies { namespace, digest } => {
                let catalog = catalogs.get_mut(namespace.as_deref())?;
                View::Copies { entry: catalog.images.remove(digest)?, nodes: self.nodes.list() }
            }
        })
    }

    async fn act(&self, key: &Key, view: &View, action: Action) -> Result<(), ActError> {
        match (key, view, action) {
            (_, View::Usage { map, deleted, .. }, Action::Write(new)) => {
                for name in deleted {
                    self.confirm_deletion(name).await?;
                }
                self.edit(map, |old| *old = new).await
            }
            (
                Key::Copies { namespace, digest },
                View::Copies { entry, .. },
                Action::Copy(candidates),
            ) => {
                let mut failures = Vec::new();
                for node in candidates {
                    match self.copy(digest, entry, &node).await {
                        Ok(()) => return self.record(namespace.as_deref(), digest, node).await,
                        Err(error) => failures.push(format!("{node}: {error}")),
                    }
                }
                Err(format!("failed to copy the image: {}", failures.join("; ")).into())
            }
            (_, _, Action::ReportExpiry { namespace, name }) => {
                let namespace = namespace.unwrap_or_else(|| CONFIG_MAP.0.into());
                let involved = ObjectReference {
                    api_version: Some("v1".into()),
                    kind: Some("Namespace".into()),
                    namespace: Some(namespace.clone()),
                    name: Some(namespace),
                    ..ObjectReference::default()
                };
                let message =
                    format!("Removed the tag {name}, because unused builds exceed their budget");
                self.events.event_about(involved, EventType::Normal, "BuildExpired", &message);
                Ok(())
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

    const NO_BUDGET: Budget = Budget { bytes: 0, builds: 0 };

    fn using(digests: &[&str]) -> UsedImages {
        let mut used = UsedImages::default();
        digests.iter().for_each(|digest| used.add(&format!("app@{digest}")));
        used
    }

    #[test]
    fn catalog_of_a_namespace_depends_only_on_that_namespace() {
        let entry = Entry { unused_since: Some(at(0)), ..Entry::default() };
        let catalog = Catalog { images: [("old".into(), entry)].into(), ..Catalog::default() };
        let namespaces = ["deleted", "idle", "using"].map(|name| (name.into(), catalog.clone()));
        let catalogs = Catalogs { namespaces: namespaces.into(), ..Catalogs::default() };
        let by_namespace = ["deleted", "using"].map(|name| (name.into(), using(&["old"]))).into();
        let used = Some(Usage { everywhere: using(&["old"]), by_namespace });
        let view = View::Usage {
            map: Arc::default(),
            catalogs,
            deleted: vec!["deleted".into()],
            used,
            disk_bytes: None,
        };
        let actions = Reconciler.reconcile(&view, at(9999)).actions;
        let [Action::Write(pruned)] = &actions[..] else { panic!("{actions:?}") };
        let counts = pruned.namespaces.iter().map(|(name, left)| (&**name, left.images.len()));
        assert_eq!(Vec::from_iter(counts), [("idle", 0), ("using", 1)]);
    }

    #[test]
    fn image_is_dropped_an_hour_after_its_last_name_and_workload() {
        let mut catalog = Catalog::default();
        for digest in ["used", "superseded", "named"] {
            catalog.publish(digest, &Entry::default(), &["app".to_owned()]);
        }
        let used = using(&["used"]);
        let marked = prune(&catalog, &used, NO_BUDGET, at(0));
        assert_eq!(prune(&marked, &used, NO_BUDGET, at(3599)), marked);
        let expired = prune(&marked, &used, NO_BUDGET, at(3600));
        assert_eq!(Vec::from_iter(expired.images.keys()), ["named", "used"]);
        let used_again = using(&["used", "superseded"]);
        assert_eq!(prune(&marked, &used_again, NO_BUDGET, at(3600)), catalog);
    }

    #[test]
    fn tags_stay_until_their_builds_fill_a_tenth_of_the_smallest_disk() {
        let mut catalogs = Catalogs::default();
        for number in 0..12 {
            let entry = Entry { built: Some(at(number)), layer_bytes: 100, ..Entry::default() };
            catalogs.cluster.publish(&format!("d{number}"), &entry, &[format!("app:{number}")]);
        }
        let actions = |disk_bytes| {
            let view = View::Usage {
                map: Arc::default(),
                catalogs: catalogs.clone(),
                deleted: Vec::new(),
                used: Some(Usage::default()),
                disk_bytes: Some(disk_bytes),
            };
            Reconciler.reconcile(&view, at(9999)).actions
        };
        assert_eq!(actions(2000), []);
        assert_eq!(
            actions(1999)[1..],
            [Action::ReportExpiry { namespace: None, name: "app:0".into() }]
        );
    }

    #[test]
    fn nothing_is_dropped_before_all_workloads_are_listed() {
        let entry = Entry { unused_since: Some(at(0)), ..Entry::default() };
        let catalog = Catalog { images: [("old".into(), entry)].into(), ..Catalog::default() };
        let catalogs = Catalogs { cluster: catalog, ..Catalogs::default() };
        let view = View::Usage {
            map: Arc::default(),
            catalogs,
            deleted: Vec::new(),
            used: None,
            disk_bytes: None,
        };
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
        assert_eq!(usage(&caches).unwrap().everywhere, using(&["earlier", "stopped"]));
    }
}
