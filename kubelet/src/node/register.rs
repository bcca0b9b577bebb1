//! Registers the node and keeps its status current.
//!
//! The status is sent when it changes and otherwise every five minutes; the Lease is the heartbeat in between. While
//! the node is not Ready the runtime is polled every few milliseconds, so that Ready is reported without delay;
//! afterwards every ten seconds. If another writer changes the kubelet's conditions, they are restored.
//!
//! The free capacity for local volumes is sent with the status. It triggers an update only when it has changed enough
//! to matter to the scheduler, or when a volume was created or removed.

use super::lease;
use super::machine::Machine;
use super::status::{
    POD_START_STALLED, View, allocatable_changes, is_equivalent, node_status, not_ready,
};
use crate::config::KubeletConfig;
use crate::context::{Context, ShutdownState};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeSpec, NodeStatus};
use kube::api::{Api, ObjectMeta, Patch, PatchParams, PostParams};
use kube::{Client, ResourceExt};
use rkube_api::claims::LOCAL_FREE;
use rkube_api::extensions::standby;
use rkube_runtime::EventType;
use rkube_runtime::list_watch::{Event, ListWatch};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The poll interval while the node is not Ready.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Fast polling ends this long after startup.
const FAST_POLL_DURATION: Duration = Duration::from_secs(30);
/// The poll interval when the node is still not Ready after that, or the runtime is disrupted.
const SLOW_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The poll interval while the node is Ready.
const READY_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// An unchanged status is sent this often.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Builds the Node object that this kubelet registers.
pub fn node_object(config: &KubeletConfig, machine: &Machine, status: NodeStatus) -> Node {
    Node {
        metadata: ObjectMeta {
            name: Some(config.node_name.clone()),
            labels: Some(labels(config, machine)),
            ..ObjectMeta::default()
        },
        spec: Some(NodeSpec::default()),
        status: Some(status),
    }
}

fn labels(config: &KubeletConfig, machine: &Machine) -> BTreeMap<String, String> {
    let own = [
        ("kubernetes.io/hostname", config.node_name.as_str()),
        ("kubernetes.io/os", "linux"),
        ("kubernetes.io/arch", &machine.architecture),
        ("beta.kubernetes.io/os", "linux"),
        ("beta.kubernetes.io/arch", &machine.architecture),
    ];
    let own = own.map(|(key, value)| (key.to_owned(), value.to_owned()));
    own.into_iter().chain(config.node_labels.iter().cloned()).collect()
}

/// Creates the Node, or adopts the existing one of this name. Retries until that succeeds.
pub async fn register(client: &Client, config: &KubeletConfig, view: &View) -> Node {
    loop {
        match try_register(client, config, view).await {
            Ok(node) => return node,
            Err(error) => {
                tracing::warn!(%error, node = config.node_name, "failed to register node, will retry")
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn try_register(client: &Client, config: &KubeletConfig, view: &View) -> kube::Result<Node> {
    let api: Api<Node> = Api::all(client.clone());
    let status = node_status(config, view, None, Timestamp::now());
    let node = node_object(config, &view.machine, status);
    match api.create(&PostParams::default(), &node).await {
        Err(kube::Error::Api(status)) if status.code == 409 => {
            let patch = json!({"metadata": {"labels": labels(config, &view.machine)}});
            api.patch(&config.node_name, &PatchParams::default(), &Patch::Merge(patch)).await
        }
        other => other,
    }
}

/// Registers the node, then keeps its lease and status up to date until the future is dropped.
pub async fn run(context: Arc<Context>, machine: Machine) {
    let client = &context.client;
    let config = &context.config;
    let images = context.images.reported();
    let mut volumes = context.volumes.changes();
    let mut pressures = context.pressures.subscribe();
    let mut disk_warning = context.disk_warning.subscribe();
    let mut in_use = context.csi.in_use();
    let mut devices = context.devices.changes();
    let mut shutdown = context.shutdown.subscribe();
    let mut view = View { machine, ..View::default() };
    let node = register(client, config, &view).await;
    let starting = "Starting kubelet.";
    context.recorder.node(&config.node_name, EventType::Normal, "Starting", starting);
    let uid = node.uid().unwrap_or_default();
    context.csi.on_node(&uid);
    let lease_client = client.clone();
    let settings = config.clone();
    let _renewing = context
        .tasks
        .spawn("lease", move || lease::run(lease_client.clone(), settings.clone(), uid.clone()));
    let mut changes = ListWatch::new(Api::all(client.clone()))
        .fields(&format!("metadata.name={}", config.node_name));
    view.pod_cidr = node.spec.as_ref().and_then(|spec| spec.pod_cidr.clone());
    let mut reporter = Reporter {
        sent: None,
        reported_free_bytes: None,
        reported_btrfs: false,
        sent_at: Instant::now(),
        revision: 0,
        known: node.status,
        unreconciled: None,
        gone: false,
        began: Instant::now(),
    };
    loop {
        refresh_view(&context, &mut view).await;
        view.images.clone_from(&images.borrow());
        view.pressures.clone_from(&pressures.borrow_and_update());
        view.disk_warning.clone_from(&disk_warning.borrow_and_update());
        view.volumes_in_use.clone_from(&in_use.borrow_and_update());
        view.devices = context.devices.counts();
        view.is_shutting_down = *shutdown.borrow_and_update() != ShutdownState::Running;
        reporter.report(&context, &view).await;
        let delay = reporter.poll_interval(&view);
        tokio::select! {
            change = changes.next() => reporter.on_node(&context, change, &mut view),
            Ok(()) = volumes.changed() => reporter.reported_free_bytes = None,
            Ok(()) = pressures.changed() => {}
            Ok(()) = disk_warning.changed() => {}
            Ok(()) = in_use.changed() => {}
            Ok(()) = devices.changed() => {}
            Ok(()) = shutdown.changed() => {}
            () = tokio::time::sleep(delay) => {}
        }
    }
}

async fn refresh_view(context: &Context, view: &mut View) {
    let runtime = &context.runtime;
    // The runtime may have been upgraded.
    if let Ok(version) = runtime.version().await {
        view.version = Some(version);
    }
    let response = runtime.status().await.map_err(|error| error.to_string());
    view.on_runtime(response, Instant::now());
    view.host_error = context.network.host_error();
    view.network_error = context.network.setup_error();
    let stall = context.starts.stall(Instant::now());
    if let Some(why) = stall.as_ref()
        && stall != view.start_stall
    {
        tracing::error!(why, "failed to start pods");
        let node = &context.config.node_name;
        context.recorder.node(node, EventType::Warning, POD_START_STALLED, why);
    }
    view.start_stall = stall;
    let volumes = context.volumes.clone();
    let measure = move || (volumes.free_bytes(), crate::storage::local::check_btrfs().is_ok());
    if let Ok(measured) = tokio::task::spawn_blocking(measure).await {
        (view.volume_free_bytes, view.has_btrfs) = measured;
    }
}

/// Whether the free volume capacity differs enough from the reported value to matter to the scheduler.
fn is_significant_change(reported: Option<u64>, bytes: u64, disk_size: u64) -> bool {
    reported.is_none_or(|previous| previous.abs_diff(bytes) > disk_size / 100)
}

struct Reporter {
    sent: Option<NodeStatus>,
    /// The free volume capacity that was last reported.
    reported_free_bytes: Option<u64>,
    reported_btrfs: bool,
    sent_at: Instant,
    /// The Node's revision after the last update.
    revision: u64,
    /// The status that the API server had before; it supplies the transition times.
    known: Option<NodeStatus>,
    /// The status from the last watch event, until its `allocatable` has been corrected.
    unreconciled: Option<NodeStatus>,
    gone: bool,
    began: Instant,
}

impl Reporter {
    async fn report(&mut self, context: &Context, view: &View) {
        let client = &context.client;
        let config = &context.config;
        if self.gone {
            let node = register(client, config, view).await;
            context.csi.on_node(&node.uid().unwrap_or_default());
            self.gone = false;
            self.sent = None;
        }
        let before = self.sent.as_ref().or(self.known.as_ref());
        let status = node_status(config, view, before, Timestamp::now());
        let is_unchanged = self.sent.as_ref().is_some_and(|sent| is_equivalent(sent, &status));
        let is_capacity_current = !is_significant_change(
            self.reported_free_bytes,
            view.volume_free_bytes,
            view.machine.storage.unsigned_abs(),
        ) && self.reported_btrfs == view.has_btrfs;
        let changes = self.unreconciled.as_ref().map(|s| allocatable_changes(s, &view.devices));
        let changes = changes.unwrap_or_default();
        let is_current = is_unchanged && is_capacity_current && changes.is_empty();
        if is_current && self.sent_at.elapsed() < HEARTBEAT_INTERVAL {
            return;
        }
        let api: Api<Node> = Api::all(client.clone());
        let annotations = json!({(LOCAL_FREE): view.volume_free_bytes.to_string()});
        let labels = json!({(standby::NODE_LABEL): view.has_btrfs.then_some("true")});
        let metadata = json!({"annotations": annotations, "labels": labels});
        let mut patch = json!({"metadata": metadata, "status": status});
        for (name, amount) in changes {
            patch["status"]["allocatable"][name] = json!(amount);
        }
        if let Some(fields) = patch["status"].as_object_mut() {
            if self.sent.as_ref().is_some_and(|sent| sent.images == status.images) {
                // Omit the unchanged image list, which is the largest part of the status.
                fields.remove("images");
            }
            // Clears a stale value that the previous agent process may have left.
            fields.entry("volumesInUse").or_insert(Value::Null);
        }
        // A strategic merge keys addresses by type, which both addresses of a dual-stack node share.
        if let Some(addresses) = patch["status"]["addresses"].as_array_mut()
            && config.node_ips().count() > 1
        {
            addresses.push(json!({"$patch": "replace"}));
        }
        match api
            .patch_status(&config.node_name, &PatchParams::default(), &Patch::Strategic(patch))
            .await
        {
            Ok(node) => {
                self.revision = revision(&node).unwrap_or(0);
                self.sent = Some(status);
                self.unreconciled = None;
                context.csi.on_reported(view.volumes_in_use.clone());
                if view.is_shutting_down {
                    context.shutdown.send_replace(ShutdownState::Reported);
                }
                self.reported_free_bytes = Some(view.volume_free_bytes);
                self.reported_btrfs = view.has_btrfs;
                self.sent_at = Instant::now();
            }
            Err(kube::Error::Api(status)) if status.code == 404 => self.gone = true,
            Err(error) => {
                tracing::warn!(%error, "failed to update node status, will retry");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    fn poll_interval(&self, view: &View) -> Duration {
        match not_ready(view) {
            None if view.is_disrupted => SLOW_POLL_INTERVAL,
            None => READY_POLL_INTERVAL,
            Some(_) if self.began.elapsed() < FAST_POLL_DURATION => FAST_POLL_INTERVAL,
            Some(_) => SLOW_POLL_INTERVAL,
        }
    }

    fn on_node(&mut self, context: &Context, change: Event<Node>, view: &mut View) {
        let node = match change {
            Event::Applied(node) => node,
            Event::Undecodable(_) => return,
            Event::Listed { skipped, .. } if !skipped.0.is_empty() => return,
            Event::Listed { mut items, .. } => match items.pop() {
                Some(node) => {
                    // Reset, because the API server may have been restored to an earlier state.
                    self.revision = 0;
                    node
                }
                None => return self.gone = true,
            },
            Event::Deleted(_) => return self.gone = true,
            Event::Failed(error) => {
                return tracing::warn!(%error, node = context.config.node_name, "failed to watch node");
            }
        };
        let attached = node.status.iter().flat_map(|s| s.volumes_attached.iter().flatten());
        context.csi.on_attached(attached.map(|volume| volume.name.clone()).collect());
        let is_newer = revision(&node).is_none_or(|revision| revision > self.revision);
        view.pod_cidr = node.spec.and_then(|spec| spec.pod_cidr).filter(|cidr| !cidr.is_empty());
        self.unreconciled.clone_from(&node.status);
        // For example, the node controller marked the node Unknown: report the status again.
        let is_changed = |sent: &NodeStatus| !agrees(node.status.as_ref(), sent);
        if is_newer && self.sent.as_ref().is_some_and(is_changed) {
            self.sent = None;
            self.known = node.status;
        }
    }
}

/// The Node's resource version, if it is numeric.
fn revision(node: &Node) -> Option<u64> {
    node.resource_version()?.parse().ok()
}

/// Whether the stored status has every condition as it was sent.
fn agrees(known: Option<&NodeStatus>, sent: &NodeStatus) -> bool {
    let known: Vec<_> =
        known.iter().flat_map(|status| status.conditions.iter().flatten()).collect();
    let mut ours = sent.conditions.iter().flatten();
    ours.all(|our| known.iter().any(|c| c.type_ == our.type_ && c.status == our.status))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_change_above_one_percent_of_the_disk_is_reported() {
        assert!(is_significant_change(None, 500, 1000));
        assert!(
            !is_significant_change(Some(500), 510, 1000)
                && !is_significant_change(Some(500), 490, 1000)
        );
        assert!(
            is_significant_change(Some(500), 511, 1000)
                && is_significant_change(Some(500), 489, 1000)
        );
    }
}
